//! Escapes the characters that could take control of a terminal or disguise a line.

use std::fmt::Write;

/// Escapes control characters, line separators and bidirectional overrides, as in `\u001b`.
///
/// Compact JSON stays valid and keeps its meaning, because such characters occur only in its
/// strings. JSON serializers escape just the first 32 control characters.
pub fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_control()
            || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        {
            write!(escaped, "\\u{:04x}", u32::from(letter)).expect("a String should accept text");
        } else {
            escaped.push(letter);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(escape_controls("\u{e9}\\\"\n\x7f\u{9b}"), "\u{e9}\\\"\\u000a\\u007f\\u009b");
    }
}
