//! Recognizes a `Vec<u8>`, which serde presents as a sequence of numbers.

use core::any::type_name;

use serde::ser::{Serialize, SerializeSeq as _, Serializer};

/// A shorter sequence stays an array, so that default values have one encoding in all releases.
const LEN_MIN: usize = 16;

/// Returns whether `items` is a long sequence of bytes.
pub(super) fn is_long<I: Iterator>(items: &I) -> bool {
    // `TypeId` needs `'static`. If a compiler named the type differently, it would stay an array.
    type_name::<I::Item>() == type_name::<&u8>() && items.size_hint().0 >= LEN_MIN
}

/// Returns the value of an item of a sequence for which [`is_long`] holds.
#[inline]
pub(super) fn byte(item: impl Serialize) -> u8 {
    let mut byte = [0];
    postcard::to_slice(&item, &mut byte).expect("postcard writes a `u8` as itself");
    byte[0]
}

/// Does what serde's default [`Serializer::collect_seq`] does.
pub(super) fn serialize_each<S: Serializer>(
    serializer: S,
    mut items: impl Iterator<Item: Serialize>,
) -> Result<S::Ok, S::Error> {
    let (lower, upper) = items.size_hint();
    let mut sequence = serializer.serialize_seq(upper.filter(|upper| *upper == lower))?;
    items.try_for_each(|item| sequence.serialize_element(&item))?;
    sequence.end()
}
