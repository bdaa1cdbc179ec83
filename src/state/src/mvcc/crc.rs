//! The CRC-32C of two pieces together, from the checksum of each.
//!
//! A checksum is a polynomial over the field of two elements, modulo a fixed one. To append `n`
//! bytes means to multiply by x^(8n), and then to add the checksum of these bytes. The crate
//! `crc32c` can do the same, but computes its tables anew for each call, which takes too long for a
//! million values.

/// The polynomial of CRC-32C. In it and in all checksums the lowest power is the highest bit.
const POLYNOMIAL: u32 = 0x82F6_3B78;
/// x^0.
const ONE: u32 = 1 << 31;

/// x^(2^n) for each n. After the last one they repeat: x^(2^31) is x.
const POWERS: [u32; 31] = {
    let mut powers = [ONE >> 1; 31];
    let mut n = 1;
    while n < powers.len() {
        powers[n] = multiply(powers[n - 1], powers[n - 1]);
        n += 1;
    }
    powers
};

/// The product of two polynomials modulo `POLYNOMIAL`, by shifting and adding.
const fn multiply(left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    let mut bit = ONE;
    while bit != 0 {
        if left & bit != 0 {
            product ^= right;
        }
        // Multiply `right` by x.
        right = if right & 1 == 1 { right >> 1 ^ POLYNOMIAL } else { right >> 1 };
        bit >>= 1;
    }
    product
}

/// The checksum of some bytes with checksum `first`, followed by `len` bytes with checksum `next`.
pub(super) fn append_crc(first: u32, next: u32, len: u64) -> u32 {
    // Multiply by x^(8 * len), with one factor for each bit that is set in `len`.
    let mut shifted = first;
    for n in 0..u64::BITS - len.leading_zeros() {
        if len >> n & 1 == 1 {
            // A byte has 2^3 bits.
            shifted = multiply(POWERS[(n as usize + 3) % POWERS.len()], shifted);
        }
    }
    shifted ^ next
}

#[cfg(test)]
mod tests {
    use super::append_crc;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_is_the_checksum_of_both_pieces(first: Vec<u8>, next: Vec<u8>) {
            let both = crc32c::crc32c(&[&first[..], &next].concat());
            let (first, crc) = (crc32c::crc32c(&first), crc32c::crc32c(&next));
            prop_assert_eq!(append_crc(first, crc, next.len() as u64), both);
        }

        #[test]
        fn it_agrees_with_the_crate_for_any_length(first: u32, next: u32, len: u32) {
            let expected = crc32c::crc32c_combine(first, next, len as usize);
            prop_assert_eq!(append_crc(first, next, u64::from(len)), expected);
        }
    }
}
