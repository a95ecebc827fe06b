//! The name of a query's type, which its CBOR leaves out.

use core::any::type_name;
use core::fmt;

use serde::de::{self, DeserializeOwned, Visitor};
use serde::ser::{self, Impossible, Serialize, Serializer};

/// The name that a client sends with a query.
#[derive(Clone, Copy, Debug)]
pub(super) enum Name {
    /// A struct's, or that of an enum with `tag`.
    Struct(&'static str),
    /// Any other. A client of release 0.1.9 sends null in its place.
    Other(&'static str),
}

impl Name {
    /// Returns the first name that the value gives serde. An `untagged` enum thus has that of what it
    /// holds. If there is none, as with `flatten`, it is the type's name in Rust.
    pub(super) fn of<Q: Serialize>(query: &Q) -> Self {
        let found = query.serialize(Finder).err().and_then(|found| found.0);
        found.unwrap_or_else(|| Self::Other(in_rust::<Q>()))
    }

    pub(super) fn text(self) -> &'static str {
        let (Self::Struct(text) | Self::Other(text)) = self;
        text
    }
}

/// Returns a type's name without its module, which differs between programs, and its parameters.
pub(super) fn in_rust<Q>() -> &'static str {
    let path = type_name::<Q>().split('<').next().unwrap_or_default();
    path.rsplit("::").next().unwrap_or_default()
}

/// Returns the name that a type gives serde before it reads a value. Those that must first look at
/// the value give none.
pub(super) fn declared<Q: DeserializeOwned>() -> Option<&'static str> {
    Q::deserialize(Finder).err()?.0.map(Name::text)
}

/// Fails at the first call, with the name that the call has.
struct Finder;

#[derive(Debug, thiserror::Error)]
#[error("the search for a name has ended")]
struct Found(Option<Name>);

impl ser::Error for Found {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(None)
    }
}

impl de::Error for Found {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(None)
    }
}

type Text = &'static str;
type Never = Impossible<(), Found>;

macro_rules! nameless {
    ($($method:ident($($type:ty),*) -> $output:ty;)*) => {$(
        fn $method(self, $(_: $type),*) -> Result<$output, Found> {
            Err(Found(None))
        }
    )*};
}

macro_rules! named {
    ($($method:ident $(<$value:ident>)? ($($type:ty),*) -> $output:ty = $kind:ident;)*) => {$(
        fn $method $(<$value: Serialize + ?Sized>)? (
            self,
            name: Text,
            $(_: $type),*
        ) -> Result<$output, Found> {
            Err(Found(Some(Name::$kind(name))))
        }
    )*};
}

impl Serializer for Finder {
    type Ok = ();
    type Error = Found;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    nameless! {
        serialize_bool(bool) -> (); serialize_char(char) -> ();
        serialize_i8(i8) -> (); serialize_i16(i16) -> ();
        serialize_i32(i32) -> (); serialize_i64(i64) -> ();
        serialize_u8(u8) -> (); serialize_u16(u16) -> ();
        serialize_u32(u32) -> (); serialize_u64(u64) -> ();
        serialize_f32(f32) -> (); serialize_f64(f64) -> ();
        serialize_str(&str) -> (); serialize_bytes(&[u8]) -> ();
        serialize_none() -> (); serialize_unit() -> ();
        serialize_seq(Option<usize>) -> Never; serialize_tuple(usize) -> Never;
        serialize_map(Option<usize>) -> Never;
    }

    named! {
        serialize_unit_struct() -> () = Struct;
        serialize_newtype_struct<T>(&T) -> () = Struct;
        serialize_tuple_struct(usize) -> Never = Struct;
        serialize_struct(usize) -> Never = Struct;
        serialize_unit_variant(u32, Text) -> () = Other;
        serialize_newtype_variant<T>(u32, Text, &T) -> () = Other;
        serialize_tuple_variant(u32, Text, usize) -> Never = Other;
        serialize_struct_variant(u32, Text, usize) -> Never = Other;
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Found> {
        value.serialize(self)
    }
}

macro_rules! declares {
    ($($method:ident($($type:ty),*);)*) => {$(
        fn $method<V: Visitor<'de>>(self, name: Text, $(_: $type,)* _: V) -> Result<V::Value, Found> {
            Err(Found(Some(Name::Other(name))))
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Finder {
    type Error = Found;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Found> {
        Err(Found(None))
    }

    declares! {
        deserialize_unit_struct();
        deserialize_newtype_struct();
        deserialize_tuple_struct(usize);
        deserialize_struct(&'static [Text]);
        deserialize_enum(&'static [Text]);
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit seq tuple map identifier ignored_any
    }
}
