//! Asks the user for a password.

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Read};
use std::os::fd::AsFd;

/// Reads a password from the terminal without echo or, as etcdctl does, from the next line of a
/// redirected stdin. Fails if stdin is at its end.
pub(crate) fn ask_password(prompt: &str) -> io::Result<String> {
    if io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt);
    }
    println!("{prompt}");

    // The read is unbuffered, because the rest of the input belongs to the command or the script.
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut line = Vec::new();
    let mut byte = [0];
    while !line.ends_with(b"\n") && input.read(&mut byte)? == 1 {
        line.extend(byte);
    }

    if line.is_empty() {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(String::from_utf8_lossy(&line).trim().to_string())
}
