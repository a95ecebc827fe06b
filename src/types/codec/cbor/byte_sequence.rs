//! Recognizes a `Vec<u8>`, which serde presents as a sequence of numbers.

use core::any::type_name;

use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde::ser::{Serialize, SerializeSeq as _, Serializer};

use crate::types::codec::limits::Fault;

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

/// One byte of a byte string, which reads as the element of an array would.
pub(super) struct Byte(pub(super) u8);

impl<'de> Deserializer<'de> for Byte {
    type Error = Fault;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_u8(self.0)
    }

    /// Passes on serde's own deserializer, so that a recursive type cannot descend without end.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_some(self.0.into_deserializer())
    }

    fn deserialize_newtype_struct<V>(self, _: &'static str, visitor: V) -> Result<V::Value, Fault>
    where
        V: Visitor<'de>,
    {
        visitor.visit_newtype_struct(self.0.into_deserializer())
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl IntoDeserializer<'_, Fault> for Byte {
    type Deserializer = Self;

    #[inline]
    fn into_deserializer(self) -> Self {
        self
    }
}
