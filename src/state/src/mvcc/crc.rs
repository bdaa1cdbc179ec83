//! Combines two CRC-32C checksums into the checksum of the concatenated data.
//!
//! A checksum is a polynomial over GF(2), modulo the generator polynomial. Appending `n` bytes
//! multiplies it by x^(8n) and adds their checksum. The `crc32c` crate supports this too, but
//! rebuilds its tables on every call, which is too slow for a million values.

/// The CRC-32C polynomial. Like the checksums, it stores the lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82F6_3B78;
/// x^0.
const ONE: u32 = 1 << 31;

/// The factors for appending bytes: `SHIFTS[place][digit]` is x^(8 * digit * 256^place). A length
/// has four digits in base 256, so it needs at most four multiplications.
static SHIFTS: [[u32; 256]; 4] = {
    let mut shifts = [[ONE; 256]; 4];
    // The factor for the digit 1 at the current place. For one byte it is x^8.
    let mut unit = ONE >> 8;

    let mut place = 0;
    while place < shifts.len() {
        let mut digit = 1;
        while digit < 256 {
            shifts[place][digit] = multiply(shifts[place][digit - 1], unit);
            digit += 1;
        }
        unit = multiply(shifts[place][255], unit);
        place += 1;
    }
    shifts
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
pub(super) fn append_crc(first: u32, next: u32, len: u32) -> u32 {
    let mut shifted = first;
    for (shifts, digit) in SHIFTS.iter().zip(len.to_le_bytes()) {
        if digit != 0 {
            shifted = multiply(shifts[usize::from(digit)], shifted);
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
        fn combined_crc_equals_crc_of_concatenation(first: Vec<u8>, next: Vec<u8>) {
            let both = crc32c::crc32c(&[&first[..], &next].concat());
            let first = crc32c::crc32c(&first);
            let crc = crc32c::crc32c(&next);
            prop_assert_eq!(append_crc(first, crc, next.len() as u32), both);
        }

        #[test]
        fn matches_the_crc32c_crate_for_any_length(first: u32, next: u32, len: u32) {
            let expected = crc32c::crc32c_combine(first, next, len as usize);
            prop_assert_eq!(append_crc(first, next, len), expected);
        }
    }
}
