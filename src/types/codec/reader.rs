//! Decodes postcard within [`Limits`].
//!
//! Postcard decodes every primitive. This module only adds the recursion, which postcard does not
//! bound, and accepts the same bytes: <https://postcard.rs/wire/1.1/>.

use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use serde::de::value::U32Deserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Visitor};

use super::limits::{Fault, Guard, Limits};
use super::shape::{named_field, numbered_field};

/// Decodes all of `bytes`. Also returns the hash of the fields read, which is comparable with
/// [`super::shape::Shape::fields`].
#[inline]
pub(super) fn read<'de, T>(bytes: &'de [u8], limits: Limits) -> Result<(T, u64), Fault>
where
    T: Deserialize<'de>,
{
    let mut reader = Reader { rest: bytes, guard: Guard::new(limits), fields: 0 };
    let value = T::deserialize(&mut reader);
    reader.guard.finish()?;
    let value = value?;
    require_end(reader.rest)?;
    Ok((value, reader.fields))
}

/// Decodes all of `bytes`, however deeply they nest.
pub(super) fn read_unlimited<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Fault> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|error| explain(&error))?;
    require_end(rest)?;
    Ok(value)
}

const SAME_TYPE: &str = "writer and reader must use the same type, without `skip_serializing`, \
                         `skip_serializing_if` or `skip_deserializing`";

const SELF_DESCRIBING: &str = "needs a self-describing format, which postcard is not (`tag`, \
                               `untagged`, `flatten`, `serde_json::Value`); use a plain enum or \
                               struct, carry the value as a string, or use another codec";

#[inline]
fn require_end(rest: &[u8]) -> Result<(), Fault> {
    if rest.is_empty() {
        return Ok(());
    }
    Err(Fault::new(format_args!("{} bytes follow the end of the value; {SAME_TYPE}", rest.len())))
}

#[cold]
fn explain(error: &DeserializerError<UnexpectedEnd, !>) -> Fault {
    use DeserializerError::{
        Custom, Decode, UnsupportedDeserAny, UnsupportedDeserIdent, UnsupportedDeserIgnoredAny,
    };

    if matches!(error, UnsupportedDeserAny | UnsupportedDeserIdent | UnsupportedDeserIgnoredAny) {
        Fault::new(format_args!("the type {SELF_DESCRIBING}"))
    } else if matches!(error, Decode(DecodeError::Pop(_))) {
        ends_early()
    } else if matches!(error, Custom(_)) {
        Fault::new(format_args!("unknown variant or invalid value; {SAME_TYPE}"))
    } else {
        Fault::new(format_args!("the bytes do not fit the type ({error}); {SAME_TYPE}"))
    }
}

#[cold]
fn ends_early() -> Fault {
    Fault::new(format_args!("the bytes end before the value does; {SAME_TYPE}"))
}

struct Reader<'de> {
    rest: &'de [u8],
    guard: Guard,
    fields: u64,
}

impl<'de> Reader<'de> {
    #[inline]
    fn take<T: Deserialize<'de>>(&mut self) -> Result<T, Fault> {
        let (value, rest) = postcard::take_from_bytes(self.rest).map_err(|e| explain(&e))?;
        self.rest = rest;
        Ok(value)
    }

    /// Like `take::<u8>`, but fast enough for a large `Vec<u8>` in a debug build.
    #[inline]
    fn take_byte(&mut self) -> Result<u8, Fault> {
        let [byte, rest @ ..] = self.rest else {
            return Err(ends_early());
        };
        self.rest = rest;
        Ok(*byte)
    }

    fn fields<V: Visitor<'de>>(&mut self, kind: Kind, visitor: V) -> Result<V::Value, Fault> {
        self.guard.enter()?;
        let value = visitor.visit_seq(Fields { reader: self, kind, next: 0 });
        self.guard.leave();
        value
    }
}

macro_rules! primitives {
    ($($method:ident => $visit:ident),* $(,)?) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
            visitor.$visit(self.take()?)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Reader<'de> {
    type Error = Fault;

    primitives! {
        deserialize_bool => visit_bool, deserialize_char => visit_char,
        deserialize_i8 => visit_i8, deserialize_i16 => visit_i16, deserialize_i32 => visit_i32,
        deserialize_i64 => visit_i64, deserialize_i128 => visit_i128,
        deserialize_u16 => visit_u16, deserialize_u32 => visit_u32,
        deserialize_u64 => visit_u64, deserialize_u128 => visit_u128,
        deserialize_f32 => visit_f32, deserialize_f64 => visit_f64,
        deserialize_str => visit_borrowed_str, deserialize_string => visit_str,
        deserialize_bytes => visit_borrowed_bytes, deserialize_byte_buf => visit_bytes,
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let expected: &dyn de::Expected = &visitor;
        Err(Fault::new(format_args!("reading \"{expected}\" {SELF_DESCRIBING}")))
    }

    serde::forward_to_deserialize_any! { identifier ignored_any }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_u8(self.take_byte()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        if self.take::<Option<()>>()?.is_none() {
            return visitor.visit_none();
        }
        self.guard.enter()?;
        let value = visitor.visit_some(&mut *self);
        self.guard.leave();
        value
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V>(self, _: &'static str, visitor: V) -> Result<V::Value, Fault>
    where
        V: Visitor<'de>,
    {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V>(self, _: &'static str, visitor: V) -> Result<V::Value, Fault>
    where
        V: Visitor<'de>,
    {
        self.guard.enter()?;
        let value = visitor.visit_newtype_struct(&mut *self);
        self.guard.leave();
        value
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let value = visitor.visit_seq(Elements::begin(self)?);
        self.guard.leave();
        value
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let value = visitor.visit_map(Elements::begin(self)?);
        self.guard.leave();
        value
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Fault> {
        self.fields(Kind::Tuple(len), visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.fields(Kind::Numbered(len), visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.fields(Kind::Named(names), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        visitor.visit_enum(self)
    }
}

impl<'de> de::EnumAccess<'de> for &mut Reader<'de> {
    type Error = Fault;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Fault> {
        let index = self.take()?;
        match seed.deserialize(U32Deserializer::<Fault>::new(index)) {
            Ok(variant) => Ok((variant, self)),
            Err(fault) => Err(Fault::new(format_args!(
                "unknown enum variant ({fault}); writer and reader must know the same variants, \
                 and variants marked `skip` must come last"
            ))),
        }
    }
}

impl<'de> de::VariantAccess<'de> for &mut Reader<'de> {
    type Error = Fault;

    #[inline]
    fn unit_variant(self) -> Result<(), Fault> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Fault> {
        self.guard.enter()?;
        let value = seed.deserialize(&mut *self);
        self.guard.leave();
        value
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Fault> {
        self.fields(Kind::Numbered(len), visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.fields(Kind::Named(names), visitor)
    }
}

/// The fields that a type declares.
#[derive(Clone, Copy)]
enum Kind {
    /// A tuple or array, which cannot skip any.
    Tuple(usize),
    Numbered(usize),
    Named(&'static [&'static str]),
}

/// The fields of a tuple or struct.
struct Fields<'a, 'de> {
    reader: &'a mut Reader<'de>,
    kind: Kind,
    next: usize,
}

impl Fields<'_, '_> {
    #[inline]
    fn left(&self) -> usize {
        match self.kind {
            Kind::Tuple(len) | Kind::Numbered(len) => len - self.next,
            Kind::Named(names) => names.len() - self.next,
        }
    }

    /// Moves to the next field, if there is one.
    #[inline]
    fn advance(&mut self) -> bool {
        if self.left() == 0 {
            return false;
        }

        let hash = match self.kind {
            Kind::Tuple(_) => 0,
            Kind::Numbered(_) => numbered_field(self.next),
            Kind::Named(names) => named_field(names[self.next]),
        };
        self.reader.fields = self.reader.fields.wrapping_add(hash);
        self.next += 1;
        true
    }
}

impl<'de> de::SeqAccess<'de> for Fields<'_, 'de> {
    type Error = Fault;

    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Fault>
    where
        S: DeserializeSeed<'de>,
    {
        if self.advance() { seed.deserialize(&mut *self.reader).map(Some) } else { Ok(None) }
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.left())
    }
}

/// The elements of a sequence or map, whose number the input claims.
struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
    /// How many bytes were unread at the start of the previous element.
    unread: usize,
}

impl<'a, 'de> Elements<'a, 'de> {
    /// Reads the length and descends one level.
    #[inline]
    fn begin(reader: &'a mut Reader<'de>) -> Result<Self, Fault> {
        let left = reader.take()?;
        reader.guard.enter()?;
        Ok(Self { reader, left, unread: usize::MAX })
    }

    /// Moves to the next element, if there is one.
    #[inline]
    fn advance(&mut self) -> Result<bool, Fault> {
        if self.unread == self.reader.rest.len() {
            self.reader.guard.count_empty_element()?;
        }

        self.unread = self.reader.rest.len();
        if self.left == 0 {
            return Ok(false);
        }

        self.left -= 1;
        Ok(true)
    }

    /// Collections reserve this much, so it is given only if the input could hold it.
    #[inline]
    fn credible_len(&self) -> Option<usize> {
        (self.left <= self.reader.rest.len()).then_some(self.left)
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Fault;

    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Fault>
    where
        S: DeserializeSeed<'de>,
    {
        if self.advance()? { seed.deserialize(&mut *self.reader).map(Some) } else { Ok(None) }
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.credible_len()
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = Fault;

    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Fault>
    where
        S: DeserializeSeed<'de>,
    {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Fault> {
        seed.deserialize(&mut *self.reader)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.credible_len()
    }
}
