//! HPACK header compression (RFC 7541).

use super::huffman;
use hyper::header::{HeaderName, HeaderValue};
use std::borrow::Cow;
use std::collections::VecDeque;

/// The maximum dynamic table size that a client may use.
const TABLE_BYTES_MAX: usize = 4096;
/// The per-field overhead added to the name and value lengths (section 4.1).
const FIELD_BYTES: usize = 32;

/// The names in the static table, from index 1 on (appendix A).
#[rustfmt::skip]
const STATIC_NAMES: [&str; 61] = [
    ":authority", ":method", ":method", ":path", ":path", ":scheme", ":scheme", ":status",
    ":status", ":status", ":status", ":status", ":status", ":status", "accept-charset",
    "accept-encoding", "accept-language", "accept-ranges", "accept", "access-control-allow-origin",
    "age", "allow", "authorization", "cache-control", "content-disposition", "content-encoding",
    "content-language", "content-length", "content-location", "content-range", "content-type",
    "cookie", "date", "etag", "expect", "expires", "from", "host", "if-match", "if-modified-since",
    "if-none-match", "if-range", "if-unmodified-since", "last-modified", "link", "location",
    "max-forwards", "proxy-authenticate", "proxy-authorization", "range", "referer", "refresh",
    "retry-after", "server", "set-cookie", "strict-transport-security", "transfer-encoding",
    "user-agent", "vary", "via", "www-authenticate",
];
/// The values of the first entries in the static table. All later entries have empty values.
#[rustfmt::skip]
const STATIC_VALUES: [&str; 16] = [
    "", "GET", "POST", "/", "/index.html", "http", "https", "200", "204", "206", "304", "400",
    "404", "500", "", "gzip, deflate",
];

/// The instruction that sets the size of the receiver's dynamic table to 0 (section 6.3). Our
/// encoder never uses that table, and after this it can ignore `SETTINGS_HEADER_TABLE_SIZE`.
pub(crate) const NO_TABLE: u8 = 0x20;

/// A header field name.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Name {
    Method,
    Scheme,
    Authority,
    Path,
    Header(HeaderName),
    /// A name that is not allowed in a request.
    Invalid,
}

/// A header field. Invalid fields are also added to the dynamic table, to keep it in sync with the
/// client's.
#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub(crate) name: Name,
    /// `None` if the value contains invalid bytes.
    pub(crate) value: Option<HeaderValue>,
    name_bytes: usize,
    /// The field's size as counted against limits.
    pub(crate) bytes: usize,
}

impl Field {
    fn new(name: Name, name_bytes: usize, value: &[u8]) -> Field {
        let bytes = name_bytes + value.len() + FIELD_BYTES;
        Field { name, value: HeaderValue::from_bytes(value).ok(), name_bytes, bytes }
    }
}

/// Parses a name, distinguishing request pseudo-headers from regular headers.
fn parse_name(text: &[u8]) -> Name {
    match text {
        b":method" => Name::Method,
        b":scheme" => Name::Scheme,
        b":authority" => Name::Authority,
        b":path" => Name::Path,
        _ => HeaderName::from_lowercase(text).map_or(Name::Invalid, Name::Header),
    }
}

/// Decodes a connection's header blocks, which must be passed in order.
///
/// Invariant: `bytes` is the total size of the fields in `table`, and at most `bytes_max`.
pub(crate) struct Decoder {
    /// The dynamic table, with the newest field first.
    table: VecDeque<Field>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder { table: VecDeque::new(), bytes: 0, bytes_max: TABLE_BYTES_MAX }
    }
}

impl Decoder {
    /// Passes each field in a block to `take`. Returns `None` if the block is invalid, after which
    /// the decoder must not be used.
    pub(crate) fn decode(
        &mut self,
        mut block: &[u8],
        mut take: impl FnMut(Cow<'_, Field>),
    ) -> Option<()> {
        let rest = &mut block;

        // A block may start with table size updates (section 6.3).
        while let Some(0x20..0x40) = rest.first() {
            self.bytes_max = integer(rest, 5).filter(|bytes| *bytes <= TABLE_BYTES_MAX)?;
            self.evict();
        }

        // The leading bits determine the field's representation (section 6).
        while let Some(first) = rest.first() {
            match first {
                // An index into the tables.
                0x80.. => take(self.indexed(integer(rest, 7)?)?),
                // A literal that is added to the dynamic table.
                0x40.. => {
                    let field = self.literal(rest, 6)?;
                    take(Cow::Borrowed(&field));
                    self.bytes += field.bytes;
                    self.table.push_front(field);
                    self.evict();
                }
                // A size update is not allowed after a field.
                0x20.. => return None,
                // A literal that is not added to the table.
                _ => take(Cow::Owned(self.literal(rest, 4)?)),
            }
        }
        Some(())
    }

    /// Drops the oldest fields until the dynamic table fits its size limit.
    fn evict(&mut self) {
        while self.bytes > self.bytes_max {
            self.bytes -= self.table.pop_back().expect("oversized table should have a field").bytes;
        }
        debug_assert_eq!(self.bytes, self.table.iter().map(|field| field.bytes).sum::<usize>());
    }

    /// The field with this index. The static table begins at 1, and the dynamic table follows it.
    fn indexed(&self, index: usize) -> Option<Cow<'_, Field>> {
        let at = index.checked_sub(1)?;
        let Some(text) = STATIC_NAMES.get(at) else {
            return self.table.get(at - STATIC_NAMES.len()).map(Cow::Borrowed);
        };

        let name = parse_name(text.as_bytes());
        let name_bytes = text.len();
        let value = STATIC_VALUES.get(at).copied().unwrap_or("");
        let bytes = name_bytes + value.len() + FIELD_BYTES;
        let value = Some(HeaderValue::from_static(value));
        Some(Cow::Owned(Field { name, value, name_bytes, bytes }))
    }

    /// Reads a field with a literal value. Its name is an index, or a literal too (section 6.2).
    fn literal(&self, rest: &mut &[u8], prefix_bits: u32) -> Option<Field> {
        let name_index = integer(rest, prefix_bits)?;
        if name_index == 0 {
            let name = string(rest)?;
            Some(Field::new(parse_name(&name), name.len(), &string(rest)?))
        } else {
            let known = self.indexed(name_index)?;
            Some(Field::new(known.name.clone(), known.name_bytes, &string(rest)?))
        }
    }
}

/// Reads an integer that begins in the lowest bits of a byte (section 5.1).
fn integer(rest: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let full = (1 << prefix_bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & full;
    if value < full {
        return Some(value);
    }
    // Each continuation byte adds 7 bits. More than four are rejected.
    for shift in [0, 7, 14, 21] {
        let byte = usize::from(*rest.split_off_first()?);
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads a string, which may be Huffman-coded (section 5.2).
fn string<'a>(rest: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let is_coded = *rest.first()? >= 0x80;
    let length = integer(rest, 7)?;
    let text = rest.split_off(..length)?;
    if is_coded { huffman::decode(text).map(Cow::Owned) } else { Some(Cow::Borrowed(text)) }
}

/// Appends a field without any compression.
pub(crate) fn encode(block: &mut Vec<u8>, name: &str, value: &[u8]) {
    block.push(0);
    for text in [name.as_bytes(), value] {
        // The length is an integer with a 7-bit prefix (section 5.1).
        block.push(text.len().min(0x7f) as u8);
        if let Some(mut more) = text.len().checked_sub(0x7f) {
            while more >= 0x80 {
                block.push(more as u8 | 0x80);
                more >>= 7;
            }
            block.push(more as u8);
        }
        block.extend_from_slice(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// An integer whose first byte begins with `high`.
    fn number(high: u8, prefix_bits: u32, value: usize) -> Vec<u8> {
        let full = (1 << prefix_bits) - 1;
        let Some(more) = value.checked_sub(full) else { return vec![high | value as u8] };
        vec![high | full as u8, more as u8 | 0x80, (more >> 7) as u8]
    }

    /// Generates a field in any representation, sometimes with an out-of-range index.
    fn field() -> impl Strategy<Value = Vec<u8>> {
        let index = || prop_oneof![10 => 1..62_usize, 10 => 62..64_usize, 1 => 0..90_usize];
        let text = |bytes: Vec<u8>| [number(0, 7, bytes.len()), bytes].concat();
        let kind = prop::sample::select(&[(0x40, 6), (0x40, 6), (0x10, 4), (0, 4)][..]);
        let value = prop_oneof![vec(any::<u8>(), 0..4), vec(b' '..b'~', 0..900)];
        let literal = (kind, prop_oneof![Just(0), index()], "[a-z]{1,9}|:path|A", value);
        let literal = literal.prop_map(move |((high, bits), index, name, value)| {
            let name = if index == 0 { text(name.into_bytes()) } else { Vec::new() };
            [number(high, bits, index), name, text(value)].concat()
        });
        prop_oneof![1 => index().prop_map(|index| number(0x80, 7, index)), 2 => literal]
    }

    /// Returns whether the block is valid. Both decoders must agree on that, and on its fields.
    fn compare(
        decoder: &mut Decoder,
        reference: &mut loona_hpack::Decoder<'_>,
        block: &[u8],
    ) -> bool {
        let seen = |field: &Field| (field.name.clone(), field.value.clone(), field.bytes);
        let mut found = Vec::new();
        let found = decoder.decode(block, |field| found.push(seen(&field))).map(|()| found);
        let expected = reference.decode(block).ok().map(|fields| {
            fields
                .iter()
                .map(|(text, value)| seen(&Field::new(parse_name(text), text.len(), value)))
                .collect()
        });
        assert_eq!(found, expected, "{block:x?}");
        found.is_some()
    }

    proptest! {
        #[test]
        fn decoded_fields_match_reference_decoder(
            blocks in vec((prop::option::weighted(0.1, 0..4200_usize), vec(field(), 1..6)), 1..30),
        ) {
            let mut decoder = Decoder::default();
            let mut reference = loona_hpack::Decoder::new();
            reference.set_max_allowed_table_size(TABLE_BYTES_MAX);
            assert!(compare(&mut decoder, &mut reference, b"\x40\x01a\x01x\x40\x01b\x01y"));

            for (size, fields) in blocks {
                let size = size.map_or(Vec::new(), |bytes| number(0x20, 5, bytes));
                if !compare(&mut decoder, &mut reference, &[size, fields.concat()].concat()) {
                    break;
                }
            }
        }

        /// The input favors 1 bits, because long Huffman codes and padding consist mostly of them.
        #[test]
        fn huffman_decoding_matches_reference_decoder(
            texts in vec(vec(prop_oneof![any::<u8>(), 0xf0..=0xff_u8, Just(0xff)], 0..9), 20),
        ) {
            for coded in texts {
                let reference = loona_hpack::huffman::HuffmanDecoder::new().decode(&coded).ok();
                prop_assert_eq!(huffman::decode(&coded), reference, "{:x?}", coded);
            }
        }
    }

    /// Decodes a block and returns the values of its valid fields, or `None` if the block is
    /// invalid. In the blocks below, `\x40` adds a literal field to the dynamic table, `\xbe`,
    /// `\xbf` and `\xc0` refer to its three newest fields, and `\x3f` resizes it.
    fn values(decoder: &mut Decoder, block: &[u8]) -> Option<Vec<Vec<u8>>> {
        let mut values = Vec::new();
        let bytes = |value: &HeaderValue| value.as_bytes().to_vec();
        decoder.decode(block, |field| values.extend(field.value.as_ref().map(bytes)))?;
        Some(values)
    }

    #[test]
    fn strings_of_any_length_round_trip() {
        for length in [0, 1, 126, 127, 128, 254, 255, 256, 16_510, 16_511, 70_000] {
            let mut block = Vec::new();
            let value = vec![b'x'; length];
            encode(&mut block, "name", &value);
            assert_eq!(values(&mut Decoder::default(), &block), Some(vec![value]));
        }
    }

    #[test]
    fn invalid_field_is_added_to_dynamic_table() {
        let mut decoder = Decoder::default();
        assert_eq!(values(&mut decoder, b"\x40\x01a\x01x\x40\x01B\x01\n"), Some(vec!["x".into()]));
        assert_eq!(values(&mut decoder, b"\xbf"), Some(vec!["x".into()]), "the older one");
        // A 34-byte table has room for only the newer field.
        assert_eq!(values(&mut decoder, b"\x3f\x03\xbe"), Some(vec![]));
        assert_eq!(values(&mut decoder, b"\xbf"), None);
    }

    #[test]
    fn full_table_evicts_oldest_field() {
        let mut decoder = Decoder::default();
        // A 68-byte table has room for two of these.
        values(&mut decoder, b"\x3f\x25\x40\x01a\x01x\x40\x01a\x01y\x40\x01a\x01z");
        assert_eq!(values(&mut decoder, b"\xbe\xbf"), Some(vec!["z".into(), "y".into()]));
        assert_eq!(values(&mut decoder, b"\xc0"), None);
    }

    #[test]
    fn invalid_blocks_are_rejected() {
        let cases: [(&[u8], &str); 6] = [
            (b"\x80", "index 0"),
            (b"\xbe", "an index beyond the table"),
            (b"\x3f\xe2\x1f", "a table of 4,097 bytes"),
            (b"\x82\x20", "a table size update after a field"),
            (b"\x00\x01a\x02x", "a truncated string"),
            (b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", "an integer overflow"),
        ];
        for (block, detail) in cases {
            assert_eq!(values(&mut Decoder::default(), block), None, "{detail}");
        }
    }
}
