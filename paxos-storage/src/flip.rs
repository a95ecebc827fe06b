//! Locates a single flipped bit in data protected by CRC-32C.
//!
//! A CRC is linear, so a flipped bit changes it by a value that depends only on the bit's distance
//! from the end. The polynomial has order 2^31 - 1, so that bit is unique in up to 256 MiB. Only
//! reports use this; recovery never does.

/// CRC-32C's polynomial, lowest bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The position of a flipped bit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Bit {
    /// In the bytes that the checksum covers.
    Covered { byte: usize, mask: u8 },
    /// In the checksum itself, little-endian.
    Checksum { byte: usize, mask: u8 },
}

/// Returns the single bit whose flip makes the checksum match. Returns `None` if it already
/// matches, or if no single flip does.
fn find(covered: &[u8], salt: u32, checksum: u32) -> Option<Bit> {
    let difference = crc32c::crc32c_append(salt, covered) ^ checksum;
    if difference == 0 {
        return None;
    }
    if difference.is_power_of_two() {
        let bit = difference.trailing_zeros();
        return Some(Bit::Checksum { byte: bit as usize / 8, mask: 1 << (bit % 8) });
    }

    // The effect on the checksum of flipping the last bit, then the one before it, and so on.
    let mut effect = 1;
    for byte in (0..covered.len()).rev() {
        for bit in (0..8).rev() {
            effect = if effect & 1 == 1 { (effect >> 1) ^ POLYNOMIAL } else { effect >> 1 };
            if effect == difference {
                return Some(Bit::Covered { byte, mask: 1 << bit });
            }
        }
    }
    None
}

/// Like [`find`], for data preceded by its checksum. Returns the byte offset, counted from the
/// checksum, and the bit mask.
pub(crate) fn find_in(covered: &[u8], salt: u32, checksum: u32) -> Option<(usize, u8)> {
    Some(match find(covered, salt, checksum)? {
        Bit::Covered { byte, mask } => (4 + byte, mask),
        Bit::Checksum { byte, mask } => (byte, mask),
    })
}

/// Like [`find`], for data followed by its checksum. Returns the byte offset and the bit mask.
pub(crate) fn find_before_checksum(bytes: &[u8]) -> Option<(usize, u8)> {
    let (covered, checksum) = bytes.split_last_chunk::<4>()?;
    Some(match find(covered, 0, u32::from_le_bytes(*checksum))? {
        Bit::Covered { byte, mask } => (byte, mask),
        Bit::Checksum { byte, mask } => (covered.len() + byte, mask),
    })
}

/// Checks copies of `len` bytes that each end in a checksum, and corrects single-bit errors in
/// place. Returns the start of each damaged copy, with the offset and mask of any corrected bit.
pub(crate) fn mend_copies(bytes: &mut [u8], len: usize) -> Vec<(usize, Option<(usize, u8)>)> {
    let mut damaged = Vec::new();
    for (number, copy) in bytes.chunks_exact_mut(len.max(1)).enumerate() {
        let Some((covered, checksum)) = copy.split_last_chunk::<4>() else {
            continue;
        };
        if crc32c::crc32c(covered) == u32::from_le_bytes(*checksum) {
            continue;
        }

        let flipped = find_before_checksum(copy);
        if let Some((byte, mask)) = flipped {
            copy[byte] ^= mask;
        }

        let begin = number * len;
        damaged.push((begin, flipped.map(|(byte, mask)| (begin + byte, mask))));
    }
    damaged
}

#[cfg(test)]
mod tests {
    use super::{Bit, find, find_before_checksum, mend_copies};

    #[test]
    fn each_copy_is_checked_independently() {
        let mut bytes = b"twice the same".to_vec();
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());

        let len = bytes.len();
        let whole = bytes.repeat(2);
        let mut copies = whole.clone();
        assert_eq!(mend_copies(&mut copies, len), []);

        copies[len + 3] ^= 8;
        assert_eq!(mend_copies(&mut copies, len), [(len, Some((len + 3, 8)))]);
        assert_eq!(copies, whole);
        copies[..8].fill(0);
        assert_eq!(mend_copies(&mut copies, len), [(0, None)]);
    }

    #[test]
    fn locates_every_single_flip_but_no_double_flip() {
        let bytes: Vec<u8> = (0..90_u8).map(|at| at.wrapping_mul(37)).collect();
        let checksum = crc32c::crc32c_append(7, &bytes);
        assert_eq!(find(&bytes, 7, checksum), None);

        for (byte, bit) in (0..bytes.len()).flat_map(|byte| (0..8).map(move |bit| (byte, bit))) {
            let mut flipped = bytes.clone();
            flipped[byte] ^= 1 << bit;
            let found = find(&flipped, 7, checksum);
            assert_eq!(found, Some(Bit::Covered { byte, mask: 1 << bit }));
            flipped[(byte + 9) % bytes.len()] ^= 4;
            assert_eq!(find(&flipped, 7, checksum), None, "{byte} {bit}");
        }

        for bit in 0..32 {
            let found = find(&bytes, 7, checksum ^ (1 << bit));
            assert_eq!(found, Some(Bit::Checksum { byte: bit / 8, mask: 1 << (bit % 8) }));
        }
    }

    #[test]
    fn locates_flip_with_trailing_checksum() {
        let mut bytes = b"whatever it was".to_vec();
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        for at in 0..bytes.len() {
            bytes[at] ^= 0x20;
            assert_eq!(find_before_checksum(&bytes), Some((at, 0x20)));
            bytes[at] ^= 0x20;
        }
        assert_eq!(find_before_checksum(&bytes[..3]), None);
    }
}
