//! Shows a protobuf message of an unknown type as text: numbers of fields with their values.

/// The fields of a message, or the bytes as text if they are no message.
pub(crate) fn text(bytes: &[u8]) -> String {
    message(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned())
}

/// The fields of a message, one a line; nothing if the bytes are no message.
fn message(mut bytes: &[u8]) -> Option<String> {
    let mut lines = String::new();
    while !bytes.is_empty() {
        let tag = number(&mut bytes)?;
        let (field, kind) = (tag >> 3, tag & 7);
        let value = match kind {
            0 => number(&mut bytes)?.to_string(),
            2 => {
                let length = usize::try_from(number(&mut bytes)?).ok()?;
                let (value, rest) = bytes.split_at_checked(length)?;
                bytes = rest;
                match std::str::from_utf8(value) {
                    Ok(text) if !text.contains(char::is_control) => format!("{text:?}"),
                    _ => format!("{{\n{}}}", message(value)?),
                }
            }
            _ => return None,
        };
        if field == 0 || field > 1000 {
            return None;
        }
        lines.push_str(&format!("{field}: {value}\n"));
    }
    Some(lines)
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}
