//! Reads passwords from the terminal or from a redirected stdin.

use crate::detcdctl::failure::cause::BadArgument;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::input::{Lines, Stdin};
use detcd_env::escape::printable;
use std::io::{self, BufReader, ErrorKind, IsTerminal};

/// The size limit of the input. bcrypt accepts passwords of up to 72 bytes.
const INPUT_BYTES_MAX: u64 = 64 << 10;
/// How many lines after a new password are checked. The output of `yes PASSWORD` never ends.
const EXTRA_LINES_MAX: usize = 100;

/// Asks for the password of a login. As in etcdctl, redirected input is trimmed.
pub(crate) fn ask_password(prompt: &str) -> io::Result<String> {
    let password = ask(prompt)?;
    Ok(if io::stdin().is_terminal() { password } else { password.trim().to_string() })
}

/// Asks for a new password twice.
pub(crate) async fn ask_new_password(user: &str) -> Result<String> {
    let user = printable(user);
    let password = ask(&format!("Password of {user}: ")).map_err(cannot_ask)?;
    check_new_password(&password)?;
    if password.trim() != password && !io::stdin().is_terminal() {
        return Err(Failure::usage("the password starts or ends with whitespace"));
    }

    let prompt = format!("Type password of {user} again for confirmation: ");
    if password != ask(&prompt).map_err(cannot_ask)? {
        return Err(Failure::usage("given passwords are different"));
    }

    if has_other_input(stdin_lines()?, password.clone()).await? {
        return Err(Failure::usage("stdin has more lines than the password and its confirmation"));
    }
    Ok(password)
}

/// Reads a new password without a prompt, for `--interactive=false`.
///
/// etcdctl uses only the first word of the input. Anything more is rejected, because using all of
/// it would make the two tools set different passwords.
pub(crate) async fn read_new_password() -> Result<String> {
    let mut lines = stdin_lines()?;
    let password = to_text(lines.read()?)?;
    if password.contains(char::is_whitespace) {
        let text = "the password contains whitespace, which --interactive=false does not support";
        return Err(Failure::usage(text).with_bad_argument(BadArgument::PasswordWithWhitespace));
    }
    check_new_password(&password)?;

    // Scripts that were written for the prompts send the password twice.
    if has_other_input(lines, password.clone()).await? {
        return Err(Failure::usage("stdin has more than one line, but must be only the password"));
    }
    Ok(password)
}

/// Whether a redirected stdin continues with anything but repetitions of `password`.
async fn has_other_input(lines: Lines<BufReader<Stdin>>, password: String) -> io::Result<bool> {
    if io::stdin().is_terminal() {
        return Ok(false);
    }
    let is_repetition = move |line: &[u8]| line == password.as_bytes();
    Ok(lines.leftover_unless_idle(EXTRA_LINES_MAX, is_repetition).await?.is_some())
}

/// Rejects a password that suggests an unset variable, or a file in an unknown encoding.
pub(crate) fn check_new_password(password: &str) -> Result<()> {
    if password.is_empty() {
        return Err(Failure::usage("empty password").with_bad_argument(BadArgument::EmptyPassword));
    }
    if password.contains('\0') {
        return Err(Failure::usage("the password contains a control character (NUL)"));
    }
    Ok(())
}

fn cannot_ask(error: io::Error) -> Failure {
    Failure::usage(format!("failed to ask password: {error}"))
        .with_bad_argument(BadArgument::NoTerminalForNewPassword)
}

/// Reads a password from the terminal without echo or, as etcdctl does, from the next line of a
/// redirected stdin. Fails if stdin is at its end.
fn ask(prompt: &str) -> io::Result<String> {
    if io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt);
    }
    println!("{prompt}");

    let line = stdin_lines()?.read()?;
    if line.is_empty() {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    to_text(line)
}

fn stdin_lines() -> io::Result<Lines<BufReader<Stdin>>> {
    let stdin = if io::stdin().is_terminal() { Stdin::raw()? } else { Stdin::text()? };
    Ok(stdin.lines(INPUT_BYTES_MAX))
}

/// Removes the line ending.
fn to_text(line: Vec<u8>) -> io::Result<String> {
    let Ok(line) = String::from_utf8(line) else {
        return Err(io::Error::new(ErrorKind::InvalidData, "the password is not valid UTF-8"));
    };
    Ok(line.trim_end_matches(['\r', '\n']).to_string())
}
