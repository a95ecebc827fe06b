//! Encodes CBOR within a nesting limit, with the same bytes as ciborium's serializer.
//!
//! Unlike that, it keeps `Some(None)` and `Some(())` distinct from `None`, and asks types for their
//! human-readable form. docs/adr/requests.md explains why it writes the headers itself.

use core::any::type_name;
use std::io;

use ciborium_ll::{Encoder, Header, simple, tag};
use serde::ser::{self, Serialize, Serializer};

use super::{SOME_TAG, byte_sequence, check_nesting};
use crate::types::codec::limits::{Fault, Guard, Limits};

/// The major types, in their place in a header's first byte.
const POSITIVE: u8 = 0;
const NEGATIVE: u8 = 1 << 5;
const BYTES: u8 = 2 << 5;
const TEXT: u8 = 3 << 5;
const ARRAY: u8 = 4 << 5;
const MAP: u8 = 5 << 5;
const TAG: u8 = 6 << 5;
const SIMPLE: u8 = 7 << 5;
/// Stands for an unknown length or, as a simple value, for its end.
const INDEFINITE: u8 = 31;
const HEADER_BYTES_MAX: usize = 9;

/// The variants through which ciborium's types, such as its `Value`, ask for a tag or for none.
const TAGGED: (Name, Name) = ("@@TAG@@", "@@TAGGED@@");
const UNTAGGED: (Name, Name) = ("@@TAG@@", "@@UNTAGGED@@");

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

/// Passes each part of an encoding to a function.
pub(super) struct Output<F>(pub(super) F);

impl<F: FnMut(&[u8])> io::Write for Output<F> {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        self.write_all(part).map(|()| part.len())
    }

    #[inline]
    fn write_all(&mut self, part: &[u8]) -> io::Result<()> {
        self.0(part);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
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

/// Writes `value` to `out`, with one call for each header and one for each string's content.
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
    let guard = Guard::new(Limits::request(nesting_max));
    let used = Form::Array;
    let mut traversal = Traversal { out, guard, allowed, used, observer, is_tag_next: false };
    let written = traversal.value(value);

    check_nesting(traversal.guard, nesting_max)?;
    written.map(|()| traversal.used)
}

type Name = &'static str;
type Written = Result<(), Fault>;

/// The state that all levels of one value share.
struct Traversal<'o, W> {
    out: W,
    guard: Guard,
    allowed: Form,
    used: Form,
    observer: Option<Observer<'o>>,
    /// Whether the next unsigned integer is the number of a CBOR tag.
    is_tag_next: bool,
}

impl<W: io::Write> Traversal<'_, W> {
    #[inline]
    fn mark(&self, mark: Mark) {
        if let Some(observer) = self.observer {
            observer(mark);
        }
    }

    #[inline]
    fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        if self.observer.is_some() && is_tag(type_name::<T>()) {
            self.mark(Mark::Tag);
        }
        value.serialize(Writer { traversal: self, somes: 0 })
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Written {
        self.out.write_all(bytes).map_err(Fault::new)
    }

    /// Inlined, so that the header of a field's name or of a struct is a constant.
    #[inline]
    fn header(&mut self, major: u8, argument: u64) -> Written {
        if argument < 24 {
            return self.put(&[major | argument as u8]);
        }
        self.long_header(major, argument)
    }

    #[expect(clippy::big_endian_bytes, reason = "CBOR is big-endian")]
    #[inline(never)]
    fn long_header(&mut self, major: u8, argument: u64) -> Written {
        let mut bytes = [0; HEADER_BYTES_MAX];
        bytes[1..].copy_from_slice(&argument.to_be_bytes());
        match argument {
            ..0x100 => self.put(&[major | 0x18, bytes[8]]),
            0x100..0x1_0000 => self.put(&[major | 0x19, bytes[7], bytes[8]]),
            0x1_0000..0x1_0000_0000 => {
                self.put(&[major | 0x1a, bytes[5], bytes[6], bytes[7], bytes[8]])
            }
            0x1_0000_0000.. => {
                bytes[0] = major | 0x1b;
                self.put(&bytes)
            }
        }
    }

    #[inline]
    fn string(&mut self, major: u8, content: &[u8]) -> Written {
        self.header(major, content.len() as u64)?;
        self.put(content)
    }

    /// Writes an integer whose bits are inverted if it is negative.
    #[expect(clippy::big_endian_bytes, reason = "CBOR is big-endian")]
    fn wide_integer(&mut self, major: u8, magnitude: u128) -> Written {
        if let Ok(narrow) = u64::try_from(magnitude) {
            return self.header(major, narrow);
        }
        self.header(TAG, if major == NEGATIVE { tag::BIGNEG } else { tag::BIGPOS })?;
        self.string(BYTES, &magnitude.to_be_bytes()[magnitude.leading_zeros() as usize / 8..])
    }

    /// Writes what precedes the data of a variant.
    #[inline]
    fn variant(&mut self, name: Name) -> Written {
        self.header(MAP, 1)?;
        self.string(TEXT, name.as_bytes())
    }
}

struct Writer<'t, 'o, W> {
    traversal: &'t mut Traversal<'o, W>,
    /// The number of `Some`s entered since the last byte was written.
    somes: usize,
}

impl<'t, 'o, W: io::Write> Writer<'t, 'o, W> {
    /// Runs `write` one level down.
    #[inline]
    fn nested(self, write: impl FnOnce(&mut Traversal<'o, W>) -> Written) -> Written {
        self.traversal.guard.enter()?;
        let written = write(self.traversal);
        self.traversal.guard.leave();
        written
    }

    /// Descends one level, until the compound is ended. `variant` has the names of an enum and its variant.
    #[inline]
    fn compound(
        self,
        mark: Option<Mark>,
        variant: Option<(Name, Name)>,
        major: u8,
        len: Option<usize>,
    ) -> Result<Compound<'t, 'o, W>, Fault> {
        let traversal = self.traversal;
        if let Some(mark) = mark {
            traversal.mark(mark);
        }
        traversal.guard.enter()?;

        if variant == Some(TAGGED) {
            traversal.is_tag_next = true;
        } else {
            variant.map_or(Ok(()), |(_, name)| traversal.variant(name))?;
            match len {
                Some(len) => traversal.header(major, len as u64)?,
                None => traversal.put(&[major | INDEFINITE])?,
            }
        }
        Ok(Compound { traversal, is_indefinite: len.is_none() })
    }
}

macro_rules! compounds {
    ($($method:ident($($argument:tt: $type:ty),*) -> $state:ident = $begin:tt;)*) => {$(
        type $state = Compound<'t, 'o, W>;

        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Self::$state, Fault> {
            self.compound $begin
        }
    )*};
}

macro_rules! widen {
    ($($wide:ident: $($method:ident($type:ty)),+;)*) => {$($(
        #[inline]
        fn $method(self, value: $type) -> Written {
            self.$wide(value.into())
        }
    )+)*};
}

impl<'t, 'o, W: io::Write> Serializer for Writer<'t, 'o, W> {
    type Ok = ();
    type Error = Fault;

    compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq = (None, None, ARRAY, len);
        serialize_tuple(len: usize) -> SerializeTuple = (None, None, ARRAY, Some(len));
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct
            = (Some(Mark::Type(name)), None, ARRAY, Some(len));
        serialize_struct(name: Name, len: usize) -> SerializeStruct
            = (Some(Mark::Type(name)), None, MAP, Some(len));
        serialize_tuple_variant(of: Name, _: u32, name: Name, len: usize) -> SerializeTupleVariant
            = (Some(Mark::Variant), Some((of, name)), ARRAY, Some(len));
        serialize_struct_variant(_: Name, _: u32, name: Name, len: usize) -> SerializeStructVariant
            = (Some(Mark::Variant), Some(("", name)), MAP, Some(len));
        // A struct with `flatten` comes as a map without a length.
        serialize_map(len: Option<usize>) -> SerializeMap = (len.and(Some(Mark::Map)), None, MAP, len);
    }

    widen! {
        serialize_u64: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32);
        serialize_i64: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32);
        serialize_f64: serialize_f32(f32);
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Written {
        self.traversal.put(&[SIMPLE | if value { simple::TRUE } else { simple::FALSE }])
    }

    #[inline]
    fn serialize_u64(self, value: u64) -> Written {
        let major = if core::mem::take(&mut self.traversal.is_tag_next) { TAG } else { POSITIVE };
        self.traversal.header(major, value)
    }

    #[inline]
    fn serialize_i64(self, value: i64) -> Written {
        let (major, magnitude) = if value < 0 { (NEGATIVE, !value) } else { (POSITIVE, value) };
        self.traversal.header(major, magnitude.cast_unsigned())
    }

    fn serialize_u128(self, value: u128) -> Written {
        self.traversal.wide_integer(POSITIVE, value)
    }

    fn serialize_i128(self, value: i128) -> Written {
        let (major, magnitude) = if value < 0 { (NEGATIVE, !value) } else { (POSITIVE, value) };
        self.traversal.wide_integer(major, magnitude.cast_unsigned())
    }

    /// `ciborium_ll` chooses the shortest form that keeps the value.
    fn serialize_f64(self, value: f64) -> Written {
        let mut bytes = [0; HEADER_BYTES_MAX];
        let mut unused = &mut bytes[..];
        Encoder::from(&mut unused).push(Header::Float(value)).map_err(Fault::new)?;
        let len = HEADER_BYTES_MAX - unused.len();
        self.traversal.put(&bytes[..len])
    }

    fn serialize_char(self, value: char) -> Written {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Written {
        self.traversal.string(TEXT, value.as_bytes())
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Written {
        self.traversal.string(BYTES, value)
    }

    /// Inside `tag`, `untagged` and `flatten`, serde always reads the human-readable form, so the
    /// compact form of an address or a UUID would not decode there.
    fn is_human_readable(&self) -> bool {
        true
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Written {
        let items = items.into_iter();
        if self.traversal.observer.is_some() && is_set(type_name::<I>()) {
            self.traversal.mark(Mark::Set);
            return byte_sequence::serialize_each(self, items);
        }
        if !byte_sequence::is_long(&items) || self.traversal.allowed == Form::Array {
            return byte_sequence::serialize_each(self, items);
        }

        self.traversal.used = Form::ByteString;
        let bytes: Vec<u8> = items.map(byte_sequence::byte).collect();
        self.nested(|traversal| traversal.string(BYTES, &bytes))
    }

    #[inline]
    fn serialize_none(self) -> Written {
        (0..self.somes).try_for_each(|_| self.traversal.header(TAG, SOME_TAG))?;
        self.traversal.put(&[SIMPLE | simple::NULL])
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        let somes = self.somes + 1;
        self.nested(|traversal| value.serialize(Writer { traversal, somes }))
    }

    #[inline]
    fn serialize_unit(self) -> Written {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, name: Name) -> Written {
        self.traversal.mark(Mark::Type(name));
        self.serialize_none()
    }

    #[inline]
    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Written {
        self.serialize_str(variant)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Written {
        self.traversal.mark(Mark::Type(name));
        let somes = self.somes;
        self.nested(|traversal| value.serialize(Writer { traversal, somes }))
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Written {
        self.traversal.mark(Mark::Variant);
        self.nested(|traversal| {
            if (name, variant) != UNTAGGED {
                traversal.variant(variant)?;
            }
            traversal.value(value)
        })
    }
}

/// An array or a map whose header has been written.
struct Compound<'t, 'o, W> {
    traversal: &'t mut Traversal<'o, W>,
    is_indefinite: bool,
}

/// Implements one of serde's compound traits with the given methods.
macro_rules! compound {
    ($trait:ident: $($method:ident($($key:ident)?)),+) => {
        impl<W: io::Write> ser::$trait for Compound<'_, '_, W> {
            type Ok = ();
            type Error = Fault;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Written {
                $(self.traversal.string(TEXT, $key.as_bytes())?;)?
                self.traversal.value(value)
            })+

            #[inline]
            fn end(self) -> Written {
                self.traversal.guard.leave();
                if self.is_indefinite { self.traversal.put(&[SIMPLE | INDEFINITE]) } else { Ok(()) }
            }
        }
    };
}

compound!(SerializeSeq: serialize_element());
compound!(SerializeMap: serialize_key(), serialize_value());
compound!(SerializeTuple: serialize_element());
compound!(SerializeTupleStruct: serialize_field());
compound!(SerializeTupleVariant: serialize_field());
compound!(SerializeStruct: serialize_field(key));
compound!(SerializeStructVariant: serialize_field(key));
