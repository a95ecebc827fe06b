//! A serializer that hashes a value, ignoring the order of maps and hash sets.
//!
//! Replicas of different releases compare these digests, so the function must never change. Like
//! the encoding, it depends on names and values, not on variant indexes or integer widths.

use core::any::type_name;
use core::hash::Hasher;

use paxos_core::trace::Digest;
use serde::ser::{self, Serialize};

use super::{check_nesting, error};
use crate::types::codec::limits::{Fault, Guard, Limits};
use crate::types::codec::{CodecError, DEFAULT_NESTING_MAX};

/// Returns the digest of `value`.
pub(crate) fn of<T: Serialize>(value: &T) -> Result<u128, CodecError> {
    let mut guard = Guard::new(Limits::request(DEFAULT_NESTING_MAX));
    let digest = value.serialize(Walker(&mut guard));
    check_nesting(guard, DEFAULT_NESTING_MAX).and(digest).map_err(|fault| error::<T>("hash", fault))
}

/// Separates the digests of different kinds of values.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Null = 0,
    Bool = 1,
    Unsigned = 2,
    Negative = 3,
    Float = 4,
    Text = 5,
    Bytes = 6,
    Some = 7,
    Pair = 8,
    Ordered = 9,
    Unordered = 10,
}

fn hash(kind: Kind, words: &[u128]) -> u128 {
    let mut digest = Digest::new();
    digest.word(kind as u64);
    for word in words {
        digest.write_u128(*word);
    }
    digest.value()
}

fn hash_bytes(kind: Kind, bytes: &[u8]) -> u128 {
    let mut digest = Digest::new();
    digest.word(kind as u64);
    digest.write_usize(bytes.len());
    digest.write(bytes);
    digest.value()
}

fn named(name: &str, value: u128) -> u128 {
    hash(Kind::Pair, &[hash_bytes(Kind::Text, name.as_bytes()), value])
}

/// Returns whether `I` is a reference to a type named `HashSet`. Serde presents a set as a
/// sequence, so only the type tells it from a `Vec`.
fn is_hash_set<I>() -> bool {
    type_name::<I>().split('<').next().is_some_and(|path| path.ends_with("HashSet"))
}

struct Walker<'g>(&'g mut Guard);

impl<'g> Walker<'g> {
    fn nested<T: Serialize + ?Sized>(self, value: &T) -> Result<u128, Fault> {
        self.0.enter()?;
        let digest = value.serialize(Walker(self.0));
        self.0.leave();
        digest
    }

    fn compound(self, kind: Kind, variant: Option<Name>) -> Result<Compound<'g>, Fault> {
        self.0.enter()?;
        Ok(Compound { guard: self.0, kind, variant, elements: 0, key: 0 })
    }
}

struct Compound<'g> {
    guard: &'g mut Guard,
    kind: Kind,
    variant: Option<Name>,
    /// The digest of the elements so far.
    elements: u128,
    /// The digest of the current map entry's key.
    key: u128,
}

impl Compound<'_> {
    fn add(&mut self, element: u128) {
        self.elements = if self.kind == Kind::Ordered {
            hash(Kind::Pair, &[self.elements, element])
        } else {
            self.elements.wrapping_add(element)
        };
    }

    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        value.serialize(Walker(self.guard)).map(|element| self.add(element))
    }

    fn finish(self) -> u128 {
        self.guard.leave();
        let digest = hash(self.kind, &[self.elements]);
        self.variant.map_or(digest, |variant| named(variant, digest))
    }
}

macro_rules! widen {
    ($($wide:ident: $($method:ident($type:ty)),+;)*) => {$($(
        fn $method(self, value: $type) -> Result<u128, Fault> {
            self.$wide(value.into())
        }
    )+)*};
}

macro_rules! compounds {
    ($($method:ident($($type:ty),*) -> $kind:ident;)*) => {$(
        fn $method(self, $(_: $type),*) -> Result<Compound<'g>, Fault> {
            self.compound(Kind::$kind, None)
        }
    )*};
}

type Name = &'static str;

impl<'g> ser::Serializer for Walker<'g> {
    type Ok = u128;
    type Error = Fault;
    type SerializeSeq = Compound<'g>;
    type SerializeTuple = Compound<'g>;
    type SerializeTupleStruct = Compound<'g>;
    type SerializeTupleVariant = Compound<'g>;
    type SerializeMap = Compound<'g>;
    type SerializeStruct = Compound<'g>;
    type SerializeStructVariant = Compound<'g>;

    widen! {
        serialize_u128: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64);
        serialize_i128: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64);
        serialize_f64: serialize_f32(f32);
    }

    compounds! {
        serialize_seq(Option<usize>) -> Ordered;
        serialize_tuple(usize) -> Ordered;
        serialize_tuple_struct(Name, usize) -> Ordered;
        serialize_map(Option<usize>) -> Unordered;
        serialize_struct(Name, usize) -> Unordered;
    }

    fn collect_seq<I>(self, elements: I) -> Result<u128, Fault>
    where
        I: IntoIterator<Item: Serialize>,
    {
        let kind = if is_hash_set::<I>() { Kind::Unordered } else { Kind::Ordered };
        let mut compound = self.compound(kind, None)?;
        elements.into_iter().try_for_each(|element| compound.element(&element))?;
        Ok(compound.finish())
    }

    fn serialize_bool(self, value: bool) -> Result<u128, Fault> {
        Ok(hash(Kind::Bool, &[value.into()]))
    }

    fn serialize_u128(self, value: u128) -> Result<u128, Fault> {
        Ok(hash(Kind::Unsigned, &[value]))
    }

    fn serialize_i128(self, value: i128) -> Result<u128, Fault> {
        Ok(hash(if value < 0 { Kind::Negative } else { Kind::Unsigned }, &[value.unsigned_abs()]))
    }

    /// The sign and payload of a NaN depend on the processor, so all NaNs are alike.
    fn serialize_f64(self, value: f64) -> Result<u128, Fault> {
        let bits = if value.is_nan() { u64::MAX } else { value.to_bits() };
        Ok(hash(Kind::Float, &[bits.into()]))
    }

    fn serialize_char(self, value: char) -> Result<u128, Fault> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<u128, Fault> {
        Ok(hash_bytes(Kind::Text, value.as_bytes()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<u128, Fault> {
        Ok(hash_bytes(Kind::Bytes, value))
    }

    fn serialize_none(self) -> Result<u128, Fault> {
        Ok(hash(Kind::Null, &[]))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u128, Fault> {
        Ok(hash(Kind::Some, &[self.nested(value)?]))
    }

    fn serialize_unit(self) -> Result<u128, Fault> {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _: Name) -> Result<u128, Fault> {
        self.serialize_none()
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<u128, Fault> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T>(self, _: Name, value: &T) -> Result<u128, Fault>
    where
        T: Serialize + ?Sized,
    {
        self.nested(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<u128, Fault> {
        Ok(named(variant, self.nested(value)?))
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Compound<'g>, Fault> {
        self.compound(Kind::Ordered, Some(variant))
    }

    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Compound<'g>, Fault> {
        self.compound(Kind::Unordered, Some(variant))
    }
}

/// Implements serde's compound traits with the given methods.
macro_rules! compound {
    ($($trait:ident),+ => $methods:tt) => {$(compound!(@one $trait $methods);)+};
    (@one $trait:ident { $($methods:tt)* }) => {
        impl ser::$trait for Compound<'_> {
            type Ok = u128;
            type Error = Fault;

            $($methods)*

            fn end(self) -> Result<u128, Fault> {
                Ok(self.finish())
            }
        }
    };
}

compound!(SerializeSeq, SerializeTuple => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.element(value)
    }
});

compound!(SerializeTupleStruct, SerializeTupleVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.element(value)
    }
});

compound!(SerializeStruct, SerializeStructVariant => {
    fn serialize_field<T>(&mut self, name: Name, value: &T) -> Result<(), Fault>
    where
        T: Serialize + ?Sized,
    {
        value.serialize(Walker(self.guard)).map(|value| self.add(named(name, value)))
    }
});

compound!(SerializeMap => {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Fault> {
        key.serialize(Walker(self.guard)).map(|key| self.key = key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        let value = value.serialize(Walker(self.guard))?;
        self.add(hash(Kind::Pair, &[self.key, value]));
        Ok(())
    }
});
