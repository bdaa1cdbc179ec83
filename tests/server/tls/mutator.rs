//! Random mutations of DER that usually keep the enclosing lengths correct.

use crate::tls::issuer::{CONSTRUCTED, OCTET_STRING, OID, SEQUENCE, SET, UTF8, der};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// String types, containers, and the kinds of subject alternative name.
const TAGS: &[u8] = &[1, 2, 4, 12, 18, 19, 20, 22, 26, 28, 30, 0x30, 0x31, 0x81, 0x82, 0x86, 0x87];

/// Contents on which parsers are known to disagree, and the OIDs of names and extensions.
const CONTENTS: &[&[u8]] = &[
    b"",
    b"\0",
    b"\x01",
    b"\xff",
    b"root",
    b"root\0",
    b"root\0alice",
    b" Root ",
    b"r\xc3\xb6\xc3\xb6t",
    b"\xc1\xb2oot",
    b"\0r\0o\0o\0t",
    b"\0r\0o\0o\0t\0\0",
    b"\xfe\xff\0r\0o\0o\0t",
    b"\xd8\x3d\xde\x00",
    b"a.org",
    b".a.org",
    b"X.A.ORG",
    b"x.a.org.",
    b"x.a.org\0.b.org",
    b"x.bad.org",
    b"*",
    b"*.org",
    b"*.a.org",
    b"*.*.org",
    b"x*.a.org",
    b"10.0.0.1",
    b"\x0a\0\0\x02",
    b"\0\0\0\0\0\0\0\0\0\0\xff\xff\x0a\0\0\x01",
    b"spiffe://a.org/root",
    b"spiffe://a.org/root#",
    b"SPIFFE://a.org/%72oot",
    b"spiffe://a.org@bad.org/root",
    b"spiffe://bad.org?.a.org/root",
    b"spiffe://x.bad.org/root",
    b"\x55\x04\x03",
    b"\x55\x04\x80\x03",
    b"\x55\x04\x03\x00",
    b"\x55\x1d\x11",
    b"\x55\x1d\x13",
    b"\x55\x1d\x1e",
    b"\x55\x1d\x25",
];

/// Mutates one randomly chosen value in `encoded`, a series of DER values.
pub(crate) fn mutate(encoded: &[u8], rng: &mut StdRng) -> Vec<u8> {
    let Some(values) = split(encoded) else { return encoded.to_vec() };
    let mut parts: Vec<Vec<u8>> = values.iter().map(|(tag, inner)| der(*tag, inner)).collect();
    let index = rng.random_range(0..parts.len());
    let (tag, contents) = values[index];

    // An extension's value is DER inside an OCTET STRING.
    let is_container = (tag & CONSTRUCTED != 0 || tag == OCTET_STRING) && split(contents).is_some();
    if is_container && rng.random_bool(0.85) {
        parts[index] = der(tag, &mutate(contents, rng));
    } else if rng.random_bool(0.1) {
        parts.swap(index, rng.random_range(0..values.len()));
    } else {
        parts[index] = replacement(tag, contents, rng);
    }
    parts.concat()
}

/// Returns the bytes that replace one value.
fn replacement(tag: u8, contents: &[u8], rng: &mut StdRng) -> Vec<u8> {
    let original = der(tag, contents);
    let other_tag = *TAGS.choose(rng).unwrap();
    let other_contents = *CONTENTS.choose(rng).unwrap();
    let length = u16::try_from(contents.len()).unwrap();
    let root_name = der(SEQUENCE, &[der(OID, &[85, 4, 3]), der(UTF8, b"root")].concat());

    match rng.random_range(0..17) {
        0 => Vec::new(),
        1 => original.repeat(2),
        2 => der(other_tag, contents),
        3..=5 => der(tag, other_contents),
        6 => der(other_tag, other_contents),
        7 => [original, der(tag, other_contents)].concat(),
        8 => [der(tag, &[]), original].concat(),
        9 => [der(SET, &root_name), der(other_tag, &[]), original].concat(),
        // The encodings that BER allows and DER does not: a string in segments, an indefinite
        // length, and a length with leading zeros.
        10 => der(tag | CONSTRUCTED, &der(OCTET_STRING, contents)),
        11 => [&[tag | CONSTRUCTED, 0x80], contents, &[0, 0]].concat(),
        12 => [&[tag, 0x83, 0], &length.to_be_bytes()[..], contents].concat(),
        // A length that is one byte too large or too small.
        13 => {
            let mut longer = der(tag, &[contents, &[0]].concat());
            longer.pop();
            longer
        }
        14 => [original, vec![0]].concat(),
        15 => der(tag ^ CONSTRUCTED, contents),
        _ => {
            let mut flipped = original;
            let index = rng.random_range(0..flipped.len());
            flipped[index] ^= 1 << rng.random_range(0..8);
            flipped
        }
    }
}

/// Splits a series of values into tags and contents. `None` if it is empty or malformed.
fn split(mut encoded: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut values = Vec::new();
    // The first pass always runs, so that empty input yields `None`.
    while values.is_empty() || !encoded.is_empty() {
        let (tag, length, rest) = match encoded {
            [tag, length @ 0..=0x7f, rest @ ..] | [tag, 0x81, length, rest @ ..] => {
                (*tag, u16::from(*length), rest)
            }
            [tag, 0x82, high, low, rest @ ..] => (*tag, u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };

        let (contents, rest) = rest.split_at_checked(length.into())?;
        values.push((tag, contents));
        encoded = rest;
    }
    Some(values)
}
