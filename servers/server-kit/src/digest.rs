//! A hash of a key and its value that is the same in every process, release and machine.
//!
//! Its results must never change, because replicas of different releases compare them. It is not
//! cryptographic: it detects accidental divergence between replicas that trust each other.

/// Odd mixing constants, taken from the golden ratio and from square roots.
const K: [u64; 4] =
    [0x9e37_79b9_7f4a_7c15, 0x6a09_e667_f3bc_c909, 0xbb67_ae85_84ca_a73b, 0x3c6e_f372_fe94_f82b];

/// Hashes one entry. A map's hash is the wrapping sum of its entries' hashes, so it is independent
/// of order and can be updated without reading other entries.
pub fn entry(key: &[u8], value: &[u8]) -> u128 {
    let mut lanes = [K[0] ^ key.len() as u64, K[1] ^ value.len() as u64];
    absorb(&mut lanes, key);
    absorb(&mut lanes, value);
    let [first, second] = lanes;
    u128::from(fold(first ^ K[2], second.rotate_left(32) ^ K[3])) << 64
        | u128::from(fold(second ^ K[0], first.rotate_left(32) ^ K[1]))
}

/// Combines two hashes into one.
pub fn combine(parts: [u128; 2]) -> u128 {
    entry(&parts[0].to_le_bytes(), &parts[1].to_le_bytes())
}

/// Mixes in 16 bytes at a time, padding the last block with zeros. The lengths are mixed in first,
/// so padding cannot be confused with data.
fn absorb(lanes: &mut [u64; 2], bytes: &[u8]) {
    let (pieces, rest) = bytes.as_chunks();
    for piece in pieces {
        absorb_piece(lanes, piece);
    }

    if !rest.is_empty() {
        let mut piece = [0; 16];
        piece[..rest.len()].copy_from_slice(rest);
        absorb_piece(lanes, &piece);
    }
}

fn absorb_piece(lanes: &mut [u64; 2], piece: &[u8; 16]) {
    let both = u128::from_le_bytes(*piece);
    let low = both as u64;
    let high = (both >> 64) as u64;
    lanes[0] = lanes[0].rotate_left(23).wrapping_add(fold(low ^ lanes[1] ^ K[2], high ^ K[3]));
    lanes[1] = lanes[1].rotate_left(29).wrapping_add(fold(high ^ lanes[0] ^ K[0], low ^ K[1]));
}

/// Returns the XOR of the two halves of the 128-bit product.
fn fold(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    (product as u64) ^ ((product >> 64) as u64)
}
