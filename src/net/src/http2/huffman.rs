//! HPACK Huffman decoding (RFC 7541, appendix B).

/// The symbols for each code length. The code is canonical: each code is the previous one plus one,
/// padded with zeros to its length. The final code (EOS) must not appear in a string.
const CODES: [(u32, &[u8]); 21] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\x00$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\\\xc3\xd0"),
    (20, b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2"),
    (21, b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6"),
    (
        22,
        b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\
          \xc4\xc6\xe4\xe8\xe9",
    ),
    (
        23,
        b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\
          \xb4\xb6\xb7\xbc\xbf\xc5\xe7\xef",
    ),
    (24, b"\t\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed"),
    (25, b"\xc7\xcf\xea\xeb"),
    (26, b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff"),
    (27, b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe"),
    (
        28,
        b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\
          \x1b\x1c\x1d\x1e\x1f\x7f\xdc\xf9",
    ),
    (30, b"\n\r\x16"),
];

/// Decodes a string, returning `None` if it is invalid.
pub(crate) fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(coded.len() * 8 / 5);
    let mut rest = coded.iter();

    // The highest `bit_count` bits of `bits` are the next input. The others are zero.
    let mut bits = 0_u64;
    let mut bit_count = 0;
    loop {
        while bit_count <= 56
            && let Some(byte) = rest.next()
        {
            bits |= u64::from(*byte) << (56 - bit_count);
            bit_count += 8;
        }

        match first_symbol(bits) {
            Some((byte, length)) if length <= bit_count => {
                text.push(byte);
                bits <<= length;
                bit_count -= length;
            }
            _ => break,
        }
    }

    // Only padding may be left: up to seven bits, all ones.
    let is_padding = bit_count < 8 && bits.leading_ones() == bit_count;
    if is_padding { Some(text) } else { None }
}

/// Returns the symbol whose code is at the start of `bits`, and that code's length.
fn first_symbol(bits: u64) -> Option<(u8, u32)> {
    // The codes of one length are consecutive numbers, beginning with `lowest_code`.
    let mut lowest_code = 0;
    let mut previous_length = 0;
    for &(length, bytes) in &CODES {
        lowest_code <<= length - previous_length;
        let code = bits >> (64 - length);
        if let Some(byte) = bytes.get((code - lowest_code) as usize) {
            return Some((*byte, length));
        }
        lowest_code += bytes.len() as u64;
        previous_length = length;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_table_covers_every_symbol_except_eos() {
        let mut all: Vec<u8> = CODES.iter().flat_map(|(_, bytes)| *bytes).copied().collect();
        all.sort_unstable();
        assert!(all.into_iter().eq(0..=255));
        let used = CODES.iter().map(|(length, bytes)| (bytes.len() as u64) << (30 - length));
        assert_eq!(used.sum::<u64>(), (1 << 30) - 1);
    }

    #[test]
    fn padding_must_be_at_most_seven_one_bits() {
        assert_eq!(decode(b"").as_deref(), Some(&b""[..]));
        assert_eq!(decode(&[0b0001_1111]).as_deref(), Some(&b"a"[..]));
        for coded in [&[0b0001_1110][..], &[0b0001_1111, 0xff], &[0xff; 4], &[0xff; 20]] {
            assert_eq!(decode(coded), None, "{coded:?}");
        }
    }
}
