//! Distinguishes DER from the more lenient BER, which AWS-LC's X.509 parser also accepts.
//!
//! In BER, a string can be split into segments. When Go parses a certificate request, it skips such
//! a string, so a CA could sign a name that it has not seen.

use crate::tls::x509::read_der_value;
use aws_lc_sys as ffi;

const CONSTRUCTED: u32 = ffi::CBS_ASN1_CONSTRUCTED as u32;
const CLASS_MASK: u32 = ffi::CBS_ASN1_CLASS_MASK as u32;
const BOOLEAN: u32 = ffi::CBS_ASN1_BOOLEAN as u32;
const NULL: u32 = ffi::CBS_ASN1_NULL as u32;
const CONTAINERS: [u32; 2] = [ffi::CBS_ASN1_SEQUENCE as u32, ffi::CBS_ASN1_SET as u32];

/// Whether the tags, lengths and booleans in a series of values follow DER, at any depth. The
/// contents of strings, which include the values of extensions, are not examined.
pub(super) fn is_der(encoded: &[u8]) -> bool {
    let mut pending = vec![encoded];
    while let Some(values) = pending.pop() {
        if values.is_empty() {
            continue;
        }
        let Some((tag, contents, rest)) = read_der_value(values) else { return false };
        pending.push(rest);

        // Of the universal types, sequences and sets are always constructed, and no others are.
        let is_universal = tag & CLASS_MASK == 0;
        let is_constructed = tag & CONSTRUCTED != 0;
        if is_universal && is_constructed != CONTAINERS.contains(&(tag | CONSTRUCTED)) {
            return false;
        }
        if tag == BOOLEAN && !matches!(contents, [0 | 0xff]) {
            return false;
        }

        if is_constructed {
            pending.push(contents);
        }
    }
    true
}

/// Whether two series of DER values are equal if a NULL at the end of any sequence is ignored. The
/// recursion is no deeper than the shallower of the two, so only one may be untrusted.
pub(super) fn is_equal_except_for_nulls(one: &[u8], other: &[u8]) -> bool {
    let is_end =
        |values: &[u8]| values.is_empty() || matches!(read_der_value(values), Some((NULL, [], [])));
    if is_end(one) || is_end(other) {
        return is_end(one) && is_end(other);
    }

    let Some((tag, contents, rest)) = read_der_value(one) else { return false };
    let Some((other_tag, other_contents, other_rest)) = read_der_value(other) else { return false };
    let has_equal_contents = if tag & CONSTRUCTED == 0 {
        contents == other_contents
    } else {
        is_equal_except_for_nulls(contents, other_contents)
    };
    tag == other_tag && has_equal_contents && is_equal_except_for_nulls(rest, other_rest)
}
