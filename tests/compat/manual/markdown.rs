//! Finds the commands in a page of the manual, and the output that the page shows for them.
//!
//! Blocks of code that are marked `sh` are commands. Each line of a block marked `text` must be in
//! the output of the commands before it; `...` stands for anything.

const WILDCARD: &str = "...";

/// Some commands, and lines that they must print.
#[derive(Default)]
pub(super) struct Example {
    pub(super) commands: String,
    pub(super) expected: Vec<String>,
}

/// The kinds of blocks of code.
#[derive(Clone, Copy)]
enum Block {
    Commands,
    Output,
    Other,
}

impl Example {
    /// The first expected line that this output does not have.
    pub(super) fn missing_line(&self, output: &str) -> Option<&String> {
        self.expected.iter().find(|pattern| !output.lines().any(|line| matches(line, pattern)))
    }
}

pub(super) fn examples(page: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut block = None;

    for line in page.lines() {
        match (block, line) {
            (None, "```sh") => {
                examples.push(Example::default());
                block = Some(Block::Commands);
            }
            (None, "```text") => block = Some(Block::Output),
            (None, _) if line.starts_with("```") => block = Some(Block::Other),
            (Some(_), "```") => block = None,
            (Some(Block::Commands), _) => {
                let example = examples.last_mut().expect("it was just begun");
                example.commands += &format!("{line}\n");
            }
            (Some(Block::Output), _) => {
                let example = examples.last_mut().expect("commands come before their output");
                example.expected.push(line.to_string());
            }
            (None | Some(Block::Other), _) => {}
        }
    }
    examples
}

/// Whether a line has all parts of the pattern, in this order, and nothing before or after them.
fn matches(line: &str, pattern: &str) -> bool {
    let mut rest = line.trim_end();
    for (index, part) in pattern.split(WILDCARD).enumerate() {
        let Some(offset) = rest.find(part) else { return false };
        if index == 0 && offset > 0 {
            return false;
        }
        rest = &rest[offset + part.len()..];
    }
    pattern.ends_with(WILDCARD) || rest.is_empty()
}
