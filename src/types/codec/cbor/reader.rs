//! Decodes CBOR within a nesting limit.
//!
//! `ciborium_ll` parses each item's header, and this module drives serde from them.
//! docs/adr/requests.md explains why ciborium's own deserializer is not used.
//!
//! # Invariants
//!
//! - A length is believed only if the remaining input could hold it.
//! - Every item is consumed whole, so a changed type never shifts the items after it.

use std::collections::BTreeMap;

use ciborium_ll::{Decoder, Header, simple, tag};
use serde::de::value::{BorrowedStrDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, Deserialize, DeserializeSeed, IgnoredAny, Unexpected, Visitor};

use super::byte_sequence::Byte;
use super::item::{Item, pull_common};
use super::outline::{fits_f32, text_weight};
use super::{SOME_TAG, check_nesting};
use crate::types::codec::limits::{Fault, Guard, Limits};

/// The levels that an array or map counts for when its type is not known. Serde buffers such
/// values, and then recurses over the buffer out of the guard's sight.
const UNTYPED_LEVELS: usize = 8;

/// Decodes all of `bytes`.
pub(super) fn read<'de, T>(bytes: &'de [u8], nesting_max: usize) -> Result<T, Fault>
where
    T: Deserialize<'de>,
{
    read_with_fidelity(bytes, nesting_max).map(|(value, _)| value)
}

/// Signs that a decoded value lacks something that its bytes had.
#[derive(Clone, Copy, Default)]
pub(super) struct Fidelity {
    /// Whether a field was skipped, a variant was unknown or a float was rounded.
    pub(super) has_loss: bool,
    /// Whether serde may have buffered a map, and skipped its fields unnoticed.
    pub(super) is_buffered: bool,
    /// Whether a byte string was read without its type, so that it cannot stand for a sequence.
    pub(super) has_untyped_bytes: bool,
    /// The sum of [`text_weight`] over all text strings.
    pub(super) text_sum: u64,
}

/// Like [`read`], and also returns the signs of loss.
pub(super) fn read_with_fidelity<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
    nesting_max: usize,
) -> Result<(T, Fidelity), Fault> {
    let mut reader = Reader::new(bytes, nesting_max);
    let value = T::deserialize(&mut reader);
    check_nesting(reader.guard, nesting_max)?;

    let value =
        value.map_err(|fault| Item(bytes).locate(fault, bytes.len() - reader.rest.len()))?;
    match reader.rest.len() {
        0 => Ok((value, reader.fidelity)),
        extra => Err(Fault::new(format_args!("{extra} bytes follow the end of the value"))),
    }
}

/// Returns how many bytes are read before decoding ends or fails.
pub(super) fn bytes_read<'de, T: Deserialize<'de>>(bytes: &'de [u8], nesting_max: usize) -> usize {
    let mut reader = Reader::new(bytes, nesting_max);
    drop(T::deserialize(&mut reader));
    bytes.len() - reader.rest.len()
}

#[cold]
fn truncated() -> Fault {
    Fault::new("the bytes end before the value does")
}

struct Reader<'de> {
    rest: &'de [u8],
    guard: Guard,
    fidelity: Fidelity,
}

impl<'de> Reader<'de> {
    #[inline]
    fn new(bytes: &'de [u8], nesting_max: usize) -> Self {
        let guard = Guard::new(Limits::request(nesting_max));
        Self { rest: bytes, guard, fidelity: Fidelity::default() }
    }

    /// Reads a header. The common ones of one byte take a shortcut.
    #[inline]
    fn header(&mut self) -> Result<Header, Fault> {
        let (&first, rest) = self.rest.split_first().ok_or_else(truncated)?;
        let argument = first & 0x1f;
        let header = match first {
            0x00..0x18 => Header::Positive(argument.into()),
            0x60..0x78 => Header::Text(Some(argument.into())),
            0x80..0x98 => Header::Array(Some(argument.into())),
            0xa0..0xb8 => Header::Map(Some(argument.into())),
            _ => return self.any_header(),
        };

        self.rest = rest;
        Ok(header)
    }

    fn any_header(&mut self) -> Result<Header, Fault> {
        if let Some(header) = pull_common(&mut self.rest) {
            return Ok(header);
        }
        Decoder::from(&mut self.rest).pull().map_err(|error| match error {
            ciborium_ll::Error::Io(_) => truncated(),
            ciborium_ll::Error::Syntax(_) => Fault::new("the bytes are not valid CBOR"),
        })
    }

    /// Consumes the next header if it is `expected`.
    #[inline]
    fn accept(&mut self, expected: Header) -> Result<bool, Fault> {
        let before = self.rest;
        let found = self.header()? == expected;
        if !found {
            self.rest = before;
        }
        Ok(found)
    }

    #[inline]
    fn bytes(&mut self, len: usize) -> Result<&'de [u8], Fault> {
        self.rest.split_off(..len).ok_or_else(truncated)
    }

    #[inline]
    fn text(&mut self, len: usize) -> Result<&'de str, Fault> {
        let text = str::from_utf8(self.bytes(len)?).map_err(Fault::new)?;
        self.fidelity.text_sum += text_weight(text);
        Ok(text)
    }

    /// Reads the content of a bignum tag.
    fn bignum(&mut self) -> Result<u128, Fault> {
        let Header::Bytes(Some(len @ ..=16)) = self.header()? else {
            return Err(Fault::new("an integer does not fit in 128 bits"));
        };
        Ok(self.bytes(len)?.iter().fold(0, |number, byte| number << 8 | u128::from(*byte)))
    }

    /// Runs `read` this many levels down.
    #[inline]
    fn nested<T>(
        &mut self,
        levels: usize,
        read: impl FnOnce(&mut Self) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        (0..levels).try_for_each(|_| self.guard.enter())?;
        let value = read(self);
        (0..levels).for_each(|_| self.guard.leave());
        value
    }

    /// Reads the next item. An array or map counts for `levels`.
    fn item<V: Visitor<'de>>(&mut self, levels: usize, visitor: V) -> Result<V::Value, Fault> {
        let header = self.header()?;
        let (Header::Array(left) | Header::Map(left)) = header else {
            return self.scalar(header, levels, visitor);
        };
        if left.is_some_and(|len| len > self.rest.len()) {
            return Err(truncated());
        }

        // `flatten` writes a map of indefinite length.
        self.fidelity.is_buffered |= levels == UNTYPED_LEVELS || left.is_none();
        self.nested(levels, |reader| {
            let mut elements = Elements { reader, left };
            let value = if matches!(header, Header::Array(_)) {
                visitor.visit_seq(&mut elements)
            } else {
                visitor.visit_map(&mut elements)
            };
            elements.end(value)
        })
    }

    /// Reads an item that is neither an array nor a map.
    fn scalar<V>(&mut self, header: Header, levels: usize, visitor: V) -> Result<V::Value, Fault>
    where
        V: Visitor<'de>,
    {
        match header {
            Header::Positive(number) => visitor.visit_u64(number),
            Header::Negative(inverted) => match i64::try_from(inverted) {
                Ok(inverted) => visitor.visit_i64(!inverted),
                Err(_) => visitor.visit_i128(!i128::from(inverted)),
            },
            Header::Float(number) => visitor.visit_f64(number),
            Header::Simple(simple::FALSE) => visitor.visit_bool(false),
            Header::Simple(simple::TRUE) => visitor.visit_bool(true),
            Header::Simple(simple::NULL) => visitor.visit_unit(),
            Header::Bytes(Some(len)) => {
                self.fidelity.has_untyped_bytes |= levels == UNTYPED_LEVELS;
                visitor.visit_borrowed_bytes(self.bytes(len)?)
            }
            Header::Text(Some(len)) => visitor.visit_borrowed_str(self.text(len)?),
            Header::Tag(tag::BIGPOS) => visitor.visit_u128(self.bignum()?),
            Header::Tag(tag::BIGNEG) => {
                visitor.visit_i128(!i128::try_from(self.bignum()?).map_err(Fault::new)?)
            }
            Header::Tag(SOME_TAG) => self.nested(levels, |reader| visitor.visit_some(reader)),
            Header::Simple(_)
            | Header::Tag(_)
            | Header::Break
            | Header::Bytes(None)
            | Header::Text(None)
            | Header::Array(_)
            | Header::Map(_) => Err(Fault::new(format_args!("unsupported CBOR item {header:?}"))),
        }
    }
}

macro_rules! typed {
    ($($method:ident($($type:ty),*)),* $(,)?) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $type,)* visitor: V) -> Result<V::Value, Fault> {
            self.item(1, visitor)
        }
    )*};
}

/// Like `typed`, with a shortcut for the header that the type expects.
macro_rules! expecting {
    ($header:pat => |$reader:ident| $visit:ident($value:expr): $($method:ident),*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
            let $reader = self;
            let mut rest = $reader.rest;
            let Some($header) = pull_common(&mut rest) else { return $reader.item(1, visitor) };
            $reader.rest = rest;
            visitor.$visit($value)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Reader<'de> {
    type Error = Fault;

    expecting! {
        Header::Text(Some(len)) => |reader| visit_borrowed_str(reader.text(len)?):
        deserialize_str, deserialize_string, deserialize_identifier
    }

    expecting! {
        Header::Positive(number) => |reader| visit_u64(number):
        deserialize_i8, deserialize_i16, deserialize_i32, deserialize_i64,
        deserialize_u8, deserialize_u16, deserialize_u32, deserialize_u64
    }

    typed! {
        deserialize_bool(), deserialize_char(), deserialize_f64(),
        deserialize_i128(), deserialize_u128(),
        deserialize_bytes(), deserialize_byte_buf(), deserialize_map(),
        deserialize_unit(), deserialize_unit_struct(&'static str),
        deserialize_tuple_struct(&'static str, usize),
        deserialize_struct(&'static str, &'static [&'static str]),
    }

    /// Matches the writer.
    fn is_human_readable(&self) -> bool {
        true
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.item(UNTYPED_LEVELS, visitor)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let header = self.header()?;
        self.fidelity.has_loss |= matches!(header, Header::Float(number) if !fits_f32(number));
        self.scalar(header, 1, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.fidelity.has_loss = true;
        self.item(1, visitor)
    }

    /// Also accepts a byte string, so that a field can change between `Bytes` and `Vec<u8>`.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let before = self.rest;
        if let Header::Bytes(Some(len)) = self.header()? {
            return SeqDeserializer::new(self.bytes(len)?.iter().copied().map(Byte))
                .deserialize_any(visitor);
        }
        self.rest = before;
        self.item(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        if self.accept(Header::Simple(simple::NULL))? {
            return visitor.visit_none();
        }
        self.accept(Header::Tag(SOME_TAG))?;
        self.nested(1, |reader| visitor.visit_some(reader))
    }

    fn deserialize_newtype_struct<V>(self, _: &'static str, visitor: V) -> Result<V::Value, Fault>
    where
        V: Visitor<'de>,
    {
        self.nested(1, |reader| visitor.visit_newtype_struct(reader))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        let has_data = self.accept(Header::Map(Some(1)))?;
        let Header::Text(Some(len)) = self.header()? else {
            return Err(de::Error::invalid_type(Unexpected::Other("no variant name"), &visitor));
        };
        let name = self.text(len)?;
        self.fidelity.has_loss |= !variants.contains(&name);
        visitor.visit_enum(Variant { reader: self, name, has_data })
    }
}

/// The elements of an array, or the entries of a map.
struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    /// `None` until the end of a container of indefinite length.
    left: Option<usize>,
}

impl Elements<'_, '_> {
    /// Moves to the next element, if there is one.
    #[inline]
    fn advance(&mut self) -> Result<bool, Fault> {
        match &mut self.left {
            Some(0) => return Ok(false),
            Some(left) => *left -= 1,
            None if self.reader.accept(Header::Break)? => {
                self.left = Some(0);
                return Ok(false);
            }
            None => {}
        }
        Ok(true)
    }

    /// Passes on the visitor's result if it read every element.
    #[inline]
    fn end<T>(&mut self, value: Result<T, Fault>) -> Result<T, Fault> {
        if value.is_ok() && self.advance()? {
            return Err(Fault::new("an array or map has more elements than its type"));
        }
        value
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Fault;

    #[inline]
    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Fault>
    where
        S: DeserializeSeed<'de>,
    {
        if self.advance()? { seed.deserialize(&mut *self.reader).map(Some) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        self.left
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = Fault;

    #[inline]
    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Fault>
    where
        S: DeserializeSeed<'de>,
    {
        de::SeqAccess::next_element_seed(self, seed)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Fault> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        self.left
    }
}

/// An enum variant whose name has been read.
struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    name: &'de str,
    has_data: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn data(self) -> Result<&'a mut Reader<'de>, Fault> {
        if !self.has_data {
            return Err(Fault::new(format_args!("variant `{}` lacks its data", self.name)));
        }
        Ok(self.reader)
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Fault;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Fault> {
        Ok((seed.deserialize(BorrowedStrDeserializer::<Fault>::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Fault;

    /// Also accepts a variant that was written with named fields, which are ignored.
    fn unit_variant(self) -> Result<(), Fault> {
        if self.has_data {
            BTreeMap::<&str, IgnoredAny>::deserialize(self.reader)?;
        }
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Fault> {
        self.data()?.nested(1, |reader| seed.deserialize(reader))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Fault> {
        self.data()?.item(1, visitor)
    }

    /// Also accepts a variant that was written before it had any fields.
    fn struct_variant<V>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value, Fault>
    where
        V: Visitor<'de>,
    {
        if !self.has_data {
            return visitor.visit_map(MapDeserializer::new(core::iter::empty::<((), ())>()));
        }
        self.reader.item(1, visitor)
    }
}
