//! Deserializes a key.

use ciborium::Value;
use serde::de::{
    self, Deserialize as _, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, Visitor,
};

use super::amount::with_likely_amounts_as_text;
use super::{
    BYTES, END, Error, FALSE, FLOAT, MINUS_ONE, NULL, SEQUENCE, SIGN, SOME, TEXT, TRUE, VARIANT,
    ZERO,
};

use crate::types::codec::cbor::json;

type Name = &'static str;

/// The most levels of sequences in a key that is shown without its type.
const NESTING_MAX: usize = 64;

/// Decodes all of `bytes`.
pub(crate) fn decode<K: DeserializeOwned>(bytes: &[u8]) -> Result<K, Error> {
    let mut reader = Reader(bytes);
    let key = K::deserialize(&mut reader)?;
    if reader.0.is_empty() { Ok(key) } else { Err(other_type()) }
}

/// Decodes a key from the start of `bytes`.
pub(crate) fn decode_start<K: DeserializeOwned>(bytes: &[u8]) -> Result<K, Error> {
    K::deserialize(&mut Reader(bytes))
}

/// Shows a key without its type. The bytes do not tell where a tuple, a struct or a variant ends, so
/// their elements form one list, in which a variant is its position.
pub(crate) fn describe(bytes: &[u8]) -> serde_json::Value {
    let elements = Reader(bytes).untyped_elements(NESTING_MAX);
    elements.map_or_else(|_| json::of_bytes(bytes), |elements| as_json(&elements))
}

/// Like [`describe`], with decimals for what looks like amounts. Returns `None` if nothing does.
pub(crate) fn describe_as_amounts(bytes: &[u8]) -> Option<serde_json::Value> {
    let elements = Reader(bytes).untyped_elements(NESTING_MAX).ok()?;
    let shown = as_json(&with_likely_amounts_as_text(&elements));
    (shown != as_json(&elements)).then_some(shown)
}

fn as_json(elements: &[Value]) -> serde_json::Value {
    match elements {
        [element] => json::of_value(element),
        _ => elements.iter().map(json::of_value).collect(),
    }
}

fn other_type() -> Error {
    Error::custom("it was written as another type")
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn byte(&mut self) -> Result<u8, Error> {
        self.0.split_off_first().copied().ok_or_else(other_type)
    }

    /// Consumes the next byte if it is `tag`.
    fn accept(&mut self, tag: u8) -> bool {
        self.0.strip_prefix(&[tag]).map(|rest| self.0 = rest).is_some()
    }

    /// Reads the last `len` bytes of a number whose others are `fill`.
    fn number<const N: usize>(&mut self, len: u8, fill: u8) -> Result<[u8; N], Error> {
        let mut bytes = [fill; N];
        let start = N.checked_sub(len.into()).ok_or_else(other_type)?;
        bytes[start..].copy_from_slice(self.0.split_off(..N - start).ok_or_else(other_type)?);
        Ok(bytes)
    }

    /// Reads up to the end of the bytes or of the current sequence.
    fn untyped_elements(&mut self, levels: usize) -> Result<Vec<Value>, Error> {
        let mut elements = Vec::new();
        while !self.0.is_empty() && !self.accept(END) {
            if self.accept(SEQUENCE) {
                let levels = levels.checked_sub(1).ok_or_else(other_type)?;
                elements.push(Value::Array(self.untyped_elements(levels)?));
            } else if self.accept(VARIANT) {
                let position = u32::deserialize(&mut *self)?;
                elements.push(Value::Map(vec![("variant".into(), position.into())]));
            } else if !self.accept(SOME) {
                elements.push(Value::deserialize(&mut *self)?);
            }
        }
        Ok(elements)
    }

    fn string(&mut self) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        loop {
            let byte = self.byte()?;
            if byte == END && self.byte()? == END {
                return Ok(bytes);
            }
            bytes.push(byte);
        }
    }
}

impl<'de> Deserializer<'de> for &mut Reader<'_> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.byte()? {
            NULL => visitor.visit_unit(),
            SOME => visitor.visit_some(self),
            tag @ (FALSE | TRUE) => visitor.visit_bool(tag == TRUE),
            TEXT => visitor.visit_string(String::from_utf8(self.string()?).map_err(Error::custom)?),
            BYTES => visitor.visit_byte_buf(self.string()?),
            SEQUENCE => visitor.visit_seq(Elements { reader: self, left: None }),
            VARIANT => visitor.visit_enum(self),
            FLOAT => {
                let bits = u64::from_be_bytes(self.number(8, 0)?);
                visitor.visit_f64(f64::from_bits(if bits & SIGN == 0 {
                    !bits
                } else {
                    bits ^ SIGN
                }))
            }
            tag @ ZERO.. => {
                let number = u128::from_be_bytes(self.number(tag - ZERO, 0)?);
                match u64::try_from(number) {
                    Ok(number) => visitor.visit_u64(number),
                    Err(_) => visitor.visit_u128(number),
                }
            }
            tag => {
                let number = i128::from_be_bytes(self.number(MINUS_ONE - tag, u8::MAX)?);
                match i64::try_from(number) {
                    Ok(number) => visitor.visit_i64(number),
                    Err(_) => visitor.visit_i128(number),
                }
            }
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements { reader: self, left: Some(len) })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: Name,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: Name,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct seq map enum identifier ignored_any
    }
}

struct Elements<'a, 'b> {
    reader: &'a mut Reader<'b>,
    /// `None` in a sequence, which has an end mark.
    left: Option<usize>,
}

impl<'de> de::SeqAccess<'de> for Elements<'_, '_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.left.map_or_else(|| self.reader.accept(END), |left| left == 0) {
            return Ok(None);
        }
        self.left = self.left.map(|left| left - 1);
        seed.deserialize(&mut *self.reader).map(Some)
    }
}

impl<'de> de::EnumAccess<'de> for &mut Reader<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Reader<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::append;
    use super::*;

    #[test]
    fn key_without_its_type_shows_its_elements_in_order() {
        let key = ("a\0", -3, Some(true), vec![(1, None::<u8>)], Err::<(), _>(u128::MAX));
        let mut bytes = Vec::new();
        append(&key, &mut bytes).expect("the key is valid");

        let expected = json!(["a\0", -3, true, [1, null], {"variant": 1}, u128::MAX.to_string()]);
        assert_eq!(describe(&bytes), expected);
        assert!(describe(&[SEQUENCE; 100])["hex"].is_string());
    }
}
