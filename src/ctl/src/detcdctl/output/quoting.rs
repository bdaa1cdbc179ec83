//! Go-style string quoting, and splitting lines into words.

/// Replaces control characters, so that text from a server, such as its name, cannot inject
/// terminal escape sequences.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}

/// Quotes bytes like Go's `%q`.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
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
                letter if letter.is_ascii_control() => {
                    quoted.push_str(&format!("\\x{:02x}", letter as u32));
                }
                letter if letter.is_control() => {
                    quoted.push_str(&format!("\\u{:04x}", letter as u32))
                }
                letter => quoted.push(letter),
            }
        }
        for byte in chunk.invalid() {
            quoted.push_str(&format!("\\x{byte:02x}"));
        }
    }
    quoted.push('"');
    quoted
}

/// Parses a double-quoted string at the start of `line`. Returns its bytes and the rest of the
/// line.
pub(crate) fn unquote(line: &str) -> Option<(Vec<u8>, &str)> {
    let mut rest = line.strip_prefix('"')?;
    let mut bytes = Vec::new();
    loop {
        let letter = rest.chars().next()?;
        rest = &rest[letter.len_utf8()..];
        match letter {
            '"' => return Some((bytes, rest)),
            '\\' => rest = escape(rest, &mut bytes)?,
            letter => bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
}

/// Decodes the escape sequence after a backslash into `bytes`. Returns the text that follows it.
fn escape<'a>(rest: &'a str, bytes: &mut Vec<u8>) -> Option<&'a str> {
    let kind = rest.chars().next()?;
    let after = &rest[kind.len_utf8()..];
    let single = match kind {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' => b'\\',
        '"' => b'"',
        '0'..='7' => {
            bytes.push(u8::from_str_radix(rest.get(..3)?, 8).ok()?);
            return Some(&rest[3..]);
        }
        'x' => {
            bytes.push(u8::from_str_radix(after.get(..2)?, 16).ok()?);
            return Some(&after[2..]);
        }
        'u' | 'U' => {
            let digits = if kind == 'u' { 4 } else { 8 };
            let code = u32::from_str_radix(after.get(..digits)?, 16).ok()?;
            bytes.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes());
            return Some(&after[digits..]);
        }
        _ => return None,
    };
    bytes.push(single);
    Some(after)
}

/// A line that can't be split into words. Holds the rest of the line, starting at the invalid word.
#[derive(Debug, thiserror::Error)]
#[error("unterminated quote or unknown escape sequence: {0}")]
pub(crate) struct QuoteError(String);

/// Splits a line into words. Single-quoted text is literal, and double-quoted text uses Go's
/// escapes.
pub(crate) fn split(line: &str) -> Result<Vec<Vec<u8>>, QuoteError> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let (word, after) = match first {
            '"' => unquote(rest).ok_or_else(|| QuoteError(rest.to_string()))?,
            '\'' => {
                let (word, after) =
                    rest[1..].split_once('\'').ok_or_else(|| QuoteError(rest.to_string()))?;
                (word.as_bytes().to_vec(), after)
            }
            _ => {
                let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
                (rest.as_bytes()[..end].to_vec(), &rest[end..])
            }
        };
        words.push(word);
        rest = after.trim_start();
    }
    Ok(words)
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
            assert_eq!(unquote(&format!("{quoted} rest")), Some((bytes.to_vec(), " rest")));
        }
        assert_eq!(unquote(r#""\u00e9\101\U0001F600""#).map(|(b, _)| b.len()), Some(2 + 1 + 4));
        for wrong in ["", "a", "\"a", r#""\q""#, r#""\x1""#, r#""\ud800""#] {
            assert_eq!(unquote(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn lines_are_split_at_spaces_outside_of_quotes() {
        let words = |line| -> Vec<String> {
            let words = split(line).unwrap();
            words.into_iter().map(|word| String::from_utf8(word).unwrap()).collect()
        };
        assert_eq!(
            words(r#" put  "a b" 'c "d' --lease=12 "#),
            ["put", "a b", "c \"d", "--lease=12"]
        );
        assert_eq!(words(r#"get "" ''"#), ["get", "", ""]);
        assert!(words("").is_empty());
        assert!(split("put \"a").is_err() && split("put 'a").is_err());
    }
}
