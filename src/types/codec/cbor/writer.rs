//! An adapter around ciborium's serializer, which writes every byte.
//!
//! The adapter bounds the recursion, keeps `Some(None)` and `Some(())` distinct from `None`, and
//! asks types for their human-readable form.

use core::any::type_name;
use core::cell::{Cell, RefCell};
use std::io;

use ciborium::tag::Required;
use serde::ser::{self, Error as _, Serialize, Serializer};

use super::{SOME_TAG, byte_sequence, check_nesting};
use crate::types::codec::limits::{Fault, Guard, Limits};

/// The encoding of a long sequence of `u8`.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Form {
    Array,
    ByteString,
}

/// What the next value is, where its bytes do not say.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Mark {
    /// A map, and not a struct.
    Map,
    /// A sequence whose order means nothing.
    Set,
    /// A variant with data.
    Variant,
    /// The name of a variant, in a field.
    Tag,
    /// A struct, with the name that it gives serde.
    Type(Name),
}

type Observer<'a> = &'a dyn Fn(Mark);

/// The state that all levels of one value share.
struct Traversal<'a> {
    nesting: RefCell<Guard>,
    allowed: Form,
    used: Cell<Form>,
    observer: Option<Observer<'a>>,
}

impl Traversal<'_> {
    #[inline]
    fn mark(&self, mark: Mark) {
        if let Some(observer) = self.observer {
            observer(mark);
        }
    }
}

/// Serde presents a set, or an iterator of a hash map, as a sequence. Only its type tells.
fn is_set(type_name: &str) -> bool {
    let path = type_name.split('<').next().unwrap_or_default();
    ["HashSet", "BTreeSet", "HashMap"].iter().any(|name| path.ends_with(name))
        || path.starts_with("std::collections::hash")
}

fn is_tag(type_name: &str) -> bool {
    type_name == "str" || type_name.ends_with("AdjacentlyTaggedEnumVariant")
}

/// Writes `value` to `out`.
pub(super) fn write<T: Serialize>(
    value: &T,
    nesting_max: usize,
    out: impl io::Write,
) -> Result<(), Fault> {
    write_in_form(value, Form::Array, nesting_max, out).map(drop)
}

/// Like [`write()`]. Returns [`Form::Array`] unless a sequence became a byte string.
pub(super) fn write_in_form<T: Serialize>(
    value: &T,
    allowed: Form,
    nesting_max: usize,
    out: impl io::Write,
) -> Result<Form, Fault> {
    write_observed(value, allowed, nesting_max, out, None)
}

/// Like [`write_in_form`], and calls `observer` just before each value that has a [`Mark`].
#[inline]
pub(super) fn write_observed<T: Serialize>(
    value: &T,
    allowed: Form,
    nesting_max: usize,
    out: impl io::Write,
    observer: Option<Observer<'_>>,
) -> Result<Form, Fault> {
    let nesting = RefCell::new(Guard::new(Limits::request(nesting_max)));
    let traversal = Traversal { nesting, allowed, used: Cell::new(Form::Array), observer };
    let written = ciborium::into_writer(&Guarded { inner: value, traversal: &traversal }, out);

    check_nesting(traversal.nesting.into_inner(), nesting_max)?;
    written.map(|()| traversal.used.get()).map_err(|error| match error {
        ciborium::ser::Error::Io(error) => Fault::new(error),
        ciborium::ser::Error::Value(message) => Fault::new(message),
    })
}

/// A value, or one of the serializer's compound states, with the traversal's guard.
struct Guarded<'g, T> {
    inner: T,
    traversal: &'g Traversal<'g>,
}

impl<T: Serialize + ?Sized> Serialize for Guarded<'_, &T> {
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        if self.traversal.observer.is_some() && is_tag(type_name::<T>()) {
            self.traversal.mark(Mark::Tag);
        }
        self.inner.serialize(Writer { inner, traversal: self.traversal, somes: 0 })
    }
}

/// Null inside this many `Some`s.
struct Null(usize);

impl Serialize for Null {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.checked_sub(1) {
            Some(somes) => Required::<_, SOME_TAG>(Self(somes)).serialize(serializer),
            None => serializer.serialize_none(),
        }
    }
}

struct Writer<'g, S> {
    inner: S,
    traversal: &'g Traversal<'g>,
    /// The number of `Some`s entered since the last byte was written.
    somes: usize,
}

impl<'g, S: Serializer> Writer<'g, S> {
    /// Runs `write` one level down.
    fn nested(
        self,
        write: impl FnOnce(Self) -> Result<S::Ok, S::Error>,
    ) -> Result<S::Ok, S::Error> {
        let traversal = self.traversal;
        traversal.nesting.borrow_mut().enter().map_err(S::Error::custom)?;
        let written = write(self);
        traversal.nesting.borrow_mut().leave();
        written
    }

    /// Descends one level, until the compound that `begin` returns is ended.
    fn compound<C>(
        self,
        begin: impl FnOnce(S) -> Result<C, S::Error>,
    ) -> Result<Guarded<'g, C>, S::Error> {
        self.traversal.nesting.borrow_mut().enter().map_err(S::Error::custom)?;
        Ok(Guarded { inner: begin(self.inner)?, traversal: self.traversal })
    }
}

macro_rules! primitives {
    ($($method:ident: $type:ty),* $(,)?) => {$(
        fn $method(self, value: $type) -> Result<S::Ok, S::Error> {
            self.inner.$method(value)
        }
    )*};
}

macro_rules! compounds {
    ($($method:ident($($argument:ident: $type:ty),*) -> $state:ident $(, $mark:expr)*;)*) => {$(
        type $state = Guarded<'g, S::$state>;

        fn $method(self, $($argument: $type),*) -> Result<Self::$state, S::Error> {
            $(self.traversal.mark($mark);)*
            self.compound(|inner| inner.$method($($argument),*))
        }
    )*};
}

type Name = &'static str;

impl<'g, S: Serializer> Serializer for Writer<'g, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    primitives! {
        serialize_bool: bool, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8],
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64,
        serialize_i128: i128, serialize_u128: u128, serialize_f32: f32, serialize_f64: f64,
    }

    compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct, Mark::Type(name);
        serialize_struct(name: Name, len: usize) -> SerializeStruct, Mark::Type(name);
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeTupleVariant, Mark::Variant;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeStructVariant, Mark::Variant;
    }

    type SerializeMap = Guarded<'g, S::SerializeMap>;

    fn serialize_map(self, len: Option<usize>) -> Result<Self::SerializeMap, S::Error> {
        // A struct with `flatten` comes as a map without a length.
        if len.is_some() {
            self.traversal.mark(Mark::Map);
        }
        self.compound(|inner| inner.serialize_map(len))
    }

    /// Inside `tag`, `untagged` and `flatten`, serde always reads the human-readable form, so the
    /// compact form of an address or a UUID would not decode there.
    fn is_human_readable(&self) -> bool {
        true
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<S::Ok, S::Error> {
        let items = items.into_iter();
        if self.traversal.observer.is_some() && is_set(type_name::<I>()) {
            self.traversal.mark(Mark::Set);
            return byte_sequence::serialize_each(self, items);
        }
        if !byte_sequence::is_long(&items) || self.traversal.allowed == Form::Array {
            return byte_sequence::serialize_each(self, items);
        }

        self.traversal.used.set(Form::ByteString);
        let bytes: Vec<u8> = items.map(byte_sequence::byte).collect();
        self.nested(|writer| writer.inner.serialize_bytes(&bytes))
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        Null(self.somes).serialize(self.inner)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.nested(|writer| value.serialize(Self { somes: writer.somes + 1, ..writer }))
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, name: Name) -> Result<S::Ok, S::Error> {
        self.traversal.mark(Mark::Type(name));
        self.serialize_none()
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<S::Ok, S::Error> {
        self.inner.serialize_str(variant)
    }

    fn serialize_newtype_struct<T>(self, name: Name, value: &T) -> Result<S::Ok, S::Error>
    where
        T: Serialize + ?Sized,
    {
        self.traversal.mark(Mark::Type(name));
        self.nested(|writer| value.serialize(writer))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.traversal.mark(Mark::Variant);
        self.nested(|Self { inner, traversal, .. }| {
            inner.serialize_newtype_variant(
                name,
                index,
                variant,
                &Guarded { inner: value, traversal },
            )
        })
    }
}

/// Implements one of serde's compound traits by forwarding the given methods.
macro_rules! forward {
    ($trait:ident: $($method:ident($($key:ident)?)),+) => {
        impl<C: ser::$trait> ser::$trait for Guarded<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            $(fn $method<T>(&mut self, $($key: Name,)? value: &T) -> Result<(), C::Error>
            where
                T: Serialize + ?Sized,
            {
                self.inner.$method($($key,)? &Guarded { inner: value, traversal: self.traversal })
            })+

            fn end(self) -> Result<C::Ok, C::Error> {
                self.traversal.nesting.borrow_mut().leave();
                self.inner.end()
            }
        }
    };
}

forward!(SerializeSeq: serialize_element());
forward!(SerializeMap: serialize_key(), serialize_value());
forward!(SerializeTuple: serialize_element());
forward!(SerializeTupleStruct: serialize_field());
forward!(SerializeTupleVariant: serialize_field());
forward!(SerializeStruct: serialize_field(key));
forward!(SerializeStructVariant: serialize_field(key));
