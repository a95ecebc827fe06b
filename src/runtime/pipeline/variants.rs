//! Tells the variants of a command type apart, so that cheap ones do not vouch for slow ones. Rule F6.
//!
//! Only the encoded command is known here. In CBOR, which an `App` uses, a variant with data is a map
//! of one entry, whose key is its name. All other commands count as one variant.

const VARIANTS: usize = 16;
/// The first bytes of a CBOR map of one entry, of an empty text, and of a text of 24 to 255 bytes.
const MAP_OF_ONE: u8 = 0xa1;
const TEXT: u8 = 0x60;
const LONG_TEXT: u8 = 0x78;

/// An index into [`Counts`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Variant(u8);

impl Variant {
    pub(super) fn index(self) -> usize {
        usize::from(self.0) % VARIANTS
    }
}

/// A number of commands for each variant.
pub(super) type Counts = [u32; VARIANTS];

/// Returns the indexes of the variants that have commands.
pub(super) fn used(counts: &Counts) -> impl Iterator<Item = usize> {
    (0..VARIANTS).filter(|index| counts[*index] > 0)
}

pub(super) fn add(sum: &mut Counts, more: &Counts) {
    for (sum, more) in sum.iter_mut().zip(more) {
        *sum = sum.saturating_add(*more);
    }
}

/// The hashes of the first names that were seen. Later ones share an index with one of those.
#[derive(Debug, Default)]
pub(super) struct Variants(Vec<u32>);

impl Variants {
    #[inline]
    pub(super) fn of(&mut self, command: &[u8]) -> Variant {
        let name = match command {
            [MAP_OF_ONE, head @ TEXT..LONG_TEXT, rest @ ..] => rest.get(..usize::from(head - TEXT)),
            [MAP_OF_ONE, LONG_TEXT, len, rest @ ..] => rest.get(..usize::from(*len)),
            _ => None,
        };
        let Some(name) = name else { return Variant::default() };

        let mix = |hash: u32, byte: &u8| hash.wrapping_mul(31).wrapping_add(u32::from(*byte));
        let hash = name.iter().fold(0, mix);
        let known = self.0.iter().position(|known| *known == hash);
        Variant(1 + known.unwrap_or_else(|| self.insert(hash)) as u8)
    }

    fn insert(&mut self, hash: u32) -> usize {
        if self.0.len() == VARIANTS - 1 {
            return hash as usize % self.0.len();
        }
        self.0.push(hash);
        self.0.len() - 1
    }
}

#[cfg(all(test, feature = "service"))]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::types::codec::{Cbor, CommandCodec};

    #[test]
    fn names_get_indexes_of_their_own_until_none_is_left() {
        let mut variants = Variants::default();
        let mut index_of = |len: usize, data: u64| {
            let command = BTreeMap::from([("v".repeat(len), data)]);
            variants.of(&Cbor.encode(&command).expect("it encodes")).index()
        };

        let first: Vec<_> = (15..30).map(|len| index_of(len, 0)).collect();
        assert_eq!(first, (1..VARIANTS).collect::<Vec<_>>());
        assert_eq!((15..30).map(|len| index_of(len, u64::MAX)).collect::<Vec<_>>(), first);

        let later: BTreeSet<_> = (30..256).map(|len| index_of(len, 0)).collect();
        assert!(later.len() > 1 && !later.contains(&0), "{later:?}");
        assert_eq!(variants.of(&[MAP_OF_ONE, TEXT + 5, b'v']), Variant::default());
    }
}
