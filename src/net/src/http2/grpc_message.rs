//! Encodes the `grpc-message` header exactly as etcd does (grpc-go, `encodeGrpcMessage`).
//!
//! tonic also percent-encodes spaces and some punctuation. Both forms are valid, but clients such
//! as eetcd compare the raw header with etcd's error strings.

/// Decodes each escape that stands for a printable ASCII character other than `%`.
pub(super) fn minimally_escaped(mut escaped: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(escaped.len());
    while let Some(&first) = escaped.first() {
        let (byte, length) = match leading_escape(escaped) {
            Some(byte @ b' '..=b'~') if byte != b'%' => (byte, 3),
            _ => (first, 1),
        };
        message.push(byte);
        escaped = &escaped[length..];
    }
    message
}

/// The byte that a leading `%XX` stands for.
fn leading_escape(text: &[u8]) -> Option<u8> {
    let digits = text.strip_prefix(b"%")?.get(..2)?;
    u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_percent_signs_and_unprintable_bytes_stay_escaped() {
        let response = tonic::Status::unknown("a \"{b}\" %20\n\u{e9}").into_http::<()>();
        let message = minimally_escaped(response.headers()["grpc-message"].as_bytes());
        assert_eq!(message, b"a \"{b}\" %2520%0A%C3%A9");
    }
}
