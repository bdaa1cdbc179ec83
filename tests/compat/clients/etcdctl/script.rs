//! Reads scripts of etcdctl commands.
//!
//! A line is a command, quoted as in a shell. Lines with `| text` after it are its input. A command
//! may begin with one of these marks:
//! - `~`: its output is compared with numbers masked and lines sorted.
//! - `*`: like `~`, with ids masked too, and with the words of each line sorted.
//! - `= NAME`: the new id in its output becomes `$NAME`. One of the marks above may come first.
//! - `@ NAME FIELD`: the same for this field of its output with `-w fields`.
//! - `& NAME`: it runs in the background until `stop NAME LINES`, which waits for this many lines,
//!   and for the end of those that come at the same time.
//!
//! `#` begins a comment. `RUN` is replaced by a word that only this run uses, for keys that no
//! other run has touched.

use super::mask::Mask;
use anyhow::{Context, Result};

/// One command of a script.
pub(super) struct Line {
    /// The line as the script has it.
    pub(super) text: String,
    pub(super) action: Action,
    /// The arguments for etcdctl, without the marks.
    pub(super) arguments: Vec<String>,
    pub(super) input: String,
}

pub(super) enum Action {
    /// Records the output. `id_name` is the variable for the new id in it.
    Record { mask: Option<Mask>, id_name: Option<String> },
    /// Keeps a field of the output in a variable, and records nothing.
    KeepField { name: String, field: String },
    /// Starts the command in the background.
    Start { name: String },
    /// Records the output of a command in the background, and ends it.
    Stop { name: String, line_count: usize },
}

/// Reads `testdata/NAME.txt`, with `run_word` in the place of `RUN`.
pub(super) fn read(name: &str, run_word: &str) -> Result<Vec<Line>> {
    let path = format!("{}/tests/compat/testdata/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let script = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;

    let mut lines: Vec<Line> = Vec::new();
    for text in script.replace("RUN", run_word).lines() {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }

        if let Some(input) = text.strip_prefix('|') {
            let line = lines.last_mut().context("a command comes before its input")?;
            line.input.push_str(input.strip_prefix(' ').unwrap_or(input));
            line.input.push('\n');
        } else {
            lines.push(parse_line(text)?);
        }
    }
    Ok(lines)
}

fn parse_line(text: &str) -> Result<Line> {
    let words = split_words(text);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();

    let (mask, words) = match words.as_slice() {
        ["~", rest @ ..] => (Some(Mask::Numbers), rest),
        ["*", rest @ ..] => (Some(Mask::NumbersAndIds), rest),
        all => (None, all),
    };

    let (action, arguments) = match words {
        ["=", name, rest @ ..] => (Action::Record { mask, id_name: Some(name.to_string()) }, rest),
        ["@", name, field, rest @ ..] => {
            (Action::KeepField { name: name.to_string(), field: field.to_string() }, rest)
        }
        ["&", name, rest @ ..] => (Action::Start { name: name.to_string() }, rest),
        ["stop", name, count] => {
            let line_count = count.parse().with_context(|| format!("{text}: no number"))?;
            (Action::Stop { name: name.to_string(), line_count }, &[][..])
        }
        all => (Action::Record { mask, id_name: None }, all),
    };

    let arguments = arguments.iter().map(|word| word.to_string()).collect();
    Ok(Line { text: text.to_string(), action, arguments, input: String::new() })
}

/// Splits a line into words like a shell: at spaces, except within quotes.
fn split_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    // None between words. `""` is a word, although it has no letters.
    let mut word: Option<String> = None;
    let mut is_quoted = false;

    for letter in line.chars() {
        match letter {
            '"' => {
                is_quoted = !is_quoted;
                word.get_or_insert_default();
            }
            ' ' if !is_quoted => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }

    words.extend(word);
    words
}
