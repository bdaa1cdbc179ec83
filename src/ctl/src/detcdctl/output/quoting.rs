//! Go-style string quoting, and splitting lines into words.

use detcd_env::escape::is_unprintable;

/// The limit for [`split`]. Parsing a word as an argument takes far more memory than its text.
const WORDS_MAX: usize = 1000;

/// Quotes bytes like Go's `%q`.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        loop {
            // Most text needs no escaping, and is copied in runs.
            let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
            let (plain, other) = rest.split_at(rest.bytes().take_while(is_plain).count());
            quoted.push_str(plain);

            let mut letters = other.chars();
            let Some(letter) = letters.next() else { break };
            push_quoted(&mut quoted, letter);
            rest = letters.as_str();
        }
        for byte in chunk.invalid() {
            quoted.extend(hex_escape(*byte).map(char::from));
        }
    }
    quoted.push('"');
    quoted
}

fn push_quoted(quoted: &mut String, letter: char) {
    match letter {
        '"' => quoted.push_str("\\\""),
        '\\' => quoted.push_str("\\\\"),
        '\x07' => quoted.push_str("\\a"),
        '\x08' => quoted.push_str("\\b"),
        '\x0c' => quoted.push_str("\\f"),
        '\n' => quoted.push_str("\\n"),
        '\r' => quoted.push_str("\\r"),
        '\t' => quoted.push_str("\\t"),
        '\x0b' => quoted.push_str("\\v"),
        _ if letter.is_ascii_control() => quoted.extend(hex_escape(letter as u8).map(char::from)),
        _ if is_unprintable(letter) || (letter.is_whitespace() && letter != ' ') => {
            quoted.push_str(&format!("\\u{:04x}", letter as u32))
        }
        _ => quoted.push(letter),
    }
}

/// Escapes a byte like `\x7f`. `format!` is too slow to call for each byte of a value.
pub(crate) fn hex_escape(byte: u8) -> [u8; 4] {
    let digits = b"0123456789abcdef";
    [b'\\', b'x', digits[usize::from(byte >> 4)], digits[usize::from(byte & 0xf)]]
}

/// Returns a key as it is if that is unambiguous and safe to print, and [quoted](quote) otherwise.
pub(crate) fn quote_if_needed(key: &[u8]) -> String {
    match str::from_utf8(key) {
        Ok(text) if !text.starts_with('"') && !text.contains(is_unprintable) => text.to_string(),
        _ => quote(key),
    }
}

/// Parses a double-quoted string at the start of `line`. Returns its bytes and the rest of the
/// line.
pub(crate) fn unquote(line: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut rest = line.strip_prefix(b"\"")?;
    let mut bytes = Vec::new();
    loop {
        let (&byte, after) = rest.split_first()?;
        rest = after;
        match byte {
            b'"' => return Some((bytes, rest)),
            b'\\' => rest = escape(rest, &mut bytes)?,
            byte => bytes.push(byte),
        }
    }
}

/// Decodes the escape sequence after a backslash into `bytes`. Returns the text that follows it.
fn escape<'a>(rest: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (&kind, after) = rest.split_first()?;
    let single = match kind {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        b'\\' | b'"' => kind,
        b'0'..=b'7' => {
            bytes.push(number(rest.get(..3)?, 8)?.try_into().ok()?);
            return Some(&rest[3..]);
        }
        b'x' => {
            bytes.push(number(after.get(..2)?, 16)?.try_into().ok()?);
            return Some(&after[2..]);
        }
        b'u' | b'U' => {
            let digits = if kind == b'u' { 4 } else { 8 };
            let code = number(after.get(..digits)?, 16)?;
            bytes.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes());
            return Some(&after[digits..]);
        }
        _ => return None,
    };
    bytes.push(single);
    Some(after)
}

fn number(digits: &[u8], radix: u32) -> Option<u32> {
    u32::from_str_radix(str::from_utf8(digits).ok()?, radix).ok()
}

/// Splits `text` before the first byte that matches, or at its end.
pub(crate) fn split_before(text: &[u8], matches: impl Fn(&u8) -> bool) -> (&[u8], &[u8]) {
    text.split_at(text.iter().position(matches).unwrap_or(text.len()))
}

/// A line that can't be split into words.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SplitError {
    /// Holds the rest of the line, starting at the invalid word.
    #[error("unterminated quote, unknown escape sequence or text after a closing quote: {0}")]
    Quoting(String),
    #[error("a line exceeds the limit of {WORDS_MAX} words; quote text that contains spaces")]
    TooManyWords,
}

/// Splits a line into words, like etcdctl's `Argify`. Only ASCII whitespace separates words, so a
/// key may contain U+00A0 or U+3000. Single-quoted text is literal, and double-quoted text uses
/// Go's escapes.
pub(crate) fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, SplitError> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        if words.len() == WORDS_MAX {
            return Err(SplitError::TooManyWords);
        }
        let (word, after) = first_word(rest)
            .ok_or_else(|| SplitError::Quoting(String::from_utf8_lossy(rest).into()))?;
        words.push(word);
        rest = after;
    }
    Ok(words)
}

/// The text before the first unquoted `#` that is a word of its own, if there is one.
pub(crate) fn before_comment(line: &[u8]) -> Option<&[u8]> {
    let mut rest = line.trim_ascii_start();
    while split_before(rest, u8::is_ascii_whitespace).0 != b"#" {
        rest = first_word(rest)?.1;
    }
    Some(&line[..line.len() - rest.len()])
}

/// Returns the word at the start of `text`, and the text from the next word on. `None` if `text` is
/// empty or the word is badly quoted.
fn first_word(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (word, after) = match text.first()? {
        b'"' => unquote(text)?,
        b'\'' => {
            let (word, after) = split_before(&text[1..], |byte| *byte == b'\'');
            (word.to_vec(), after.strip_prefix(b"'")?)
        }
        _ => {
            let (word, after) = split_before(text, u8::is_ascii_whitespace);
            (word.to_vec(), after)
        }
    };

    // A shell reads `"a"z` as one word. As two, it would make `del` delete a range.
    after.first().is_none_or(u8::is_ascii_whitespace).then(|| (word, after.trim_ascii_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_round_trips() {
        for (bytes, quoted) in [
            (&b"plain"[..], r#""plain""#),
            (b"a\"b\\c\n\t\x01\x7f", r#""a\"b\\c\n\t\x01\x7f""#),
            ("\u{e9}\u{85}".as_bytes(), "\"\u{e9}\\u0085\""),
            (b"\xff\x00z", r#""\xff\x00z""#),
        ] {
            assert_eq!(quote(bytes), quoted);
            let line = format!("{quoted} rest");
            assert_eq!(unquote(line.as_bytes()), Some((bytes.to_vec(), &b" rest"[..])));
        }
        assert_eq!(unquote(br#""\u00e9\101\U0001F600""#).map(|(b, _)| b.len()), Some(2 + 1 + 4));
        for wrong in ["", "a", "\"a", r#""\q""#, r#""\x1""#, r#""\ud800""#] {
            assert_eq!(unquote(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn lines_are_split_at_spaces_outside_of_quotes() {
        let words = |line: &str| -> Vec<String> {
            let words = split(line.as_bytes()).unwrap();
            words.into_iter().map(|word| String::from_utf8(word).unwrap()).collect()
        };
        assert_eq!(
            words(r#" put  "a b" 'c "d' --lease=12 "#),
            ["put", "a b", "c \"d", "--lease=12"]
        );
        assert_eq!(words(r#"get "" ''"#), ["get", "", ""]);
        assert!(words("").is_empty());
        assert!(split(b"put \"a").is_err() && split(b"put 'a").is_err());
    }
}
