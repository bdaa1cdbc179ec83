//! Keeps keys, names and paths from being interpreted by a terminal or a shell.

/// Whether a terminal may act on this character instead of showing it. Besides the control
/// characters, this covers Unicode's line separators and text direction overrides.
pub fn is_unprintable(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes all unprintable characters, so that `text` also stays on one line.
pub fn printable(text: &str) -> String {
    escape_except(text, &[])
}

/// Like [`printable`], but keeps newlines and tabs.
pub fn printable_lines(text: &str) -> String {
    escape_except(text, &['\n', '\t'])
}

/// Escapes in JSON's `\u001b` notation, so that a JSON document keeps its meaning.
fn escape_except(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~');
    let mut rest = text;
    loop {
        // Copy printable ASCII in runs, because a JSON document can have hundreds of megabytes.
        let (plain, other) = rest.split_at(rest.bytes().take_while(is_plain).count());
        escaped.push_str(plain);

        let mut letters = other.chars();
        let Some(letter) = letters.next() else { break };
        if is_unprintable(letter) && !kept.contains(&letter) {
            escaped += &format!("\\u{:04x}", u32::from(letter));
        } else {
            escaped.push(letter);
        }
        rest = letters.as_str();
    }
    escaped
}

/// Quotes a word, if necessary, for a command that the user will paste into a shell.
pub fn shell_word(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-,:=".contains(letter);
    if word.starts_with(|first| first != '=') && word.chars().all(is_plain) {
        word.to_string()
    } else if word.contains(is_unprintable) {
        // Only this form of quoting, from POSIX.1-2024, has escape sequences.
        format!("$'{}'", word.as_bytes().escape_ascii())
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(printable("\u{e9}\\\"\n\x7f\u{9b}"), "\u{e9}\\\"\\u000a\\u007f\\u009b");
    }
}
