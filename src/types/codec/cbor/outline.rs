//! Walks a command to find its [`Outline`], without encoding it.
//!
//! The walk has no nesting limit, so the command must have been encoded or decoded before.
//!
//! Serde passes the names of flattened fields and internally tagged variants as `str`, and data as
//! `String` or a reference. That keeps the keys of maps out of the outline.

use core::any::type_name;

use serde::ser::{self, Serialize, Serializer};

use super::byte_sequence;
use crate::types::codec::inspector::{Outline, mix, mix_bytes};
use crate::types::codec::limits::Fault;

/// Returns the outline of `value`.
pub(super) fn of<T: Serialize>(value: &T) -> Result<Outline, Fault> {
    let mut outline = Outline::default();
    Walker::new(Goal::Collect(&mut outline)).walk(0, value)?;
    Ok(outline)
}

/// Returns whether every shape of `value` is in the sorted list.
pub(super) fn has_shapes_in<T: Serialize>(value: &T, shapes: &[u64]) -> bool {
    Walker::new(Goal::Find(shapes)).walk(0, value).is_ok()
}

/// Returns the sum of [`text_weight`] over the text strings in the encoding of `value`.
pub(super) fn text_sum<T: Serialize>(value: &T) -> Option<u64> {
    let mut walker = Walker::new(Goal::SumTexts);
    walker.walk(0, value).ok().map(|()| walker.text_sum)
}

/// Returns a positive number that depends on a text's length and its first and last bytes.
#[inline]
pub(super) fn text_weight(text: &str) -> u64 {
    let ends = text.as_bytes().first().zip(text.as_bytes().last());
    let ends = ends.map_or(0, |(first, last)| u16::from_le_bytes([*first, *last]));
    (text.len() as u64 + 1) << 16 | u64::from(ends)
}

enum Goal<'a> {
    Collect(&'a mut Outline),
    Find(&'a [u64]),
    SumTexts,
}

#[derive(Clone, Copy)]
enum Class {
    Null,
    Bool,
    Positive,
    Negative,
    Float,
    Text,
    Bytes,
    Compound,
    Skipped,
    Key,
}

struct Walker<'a> {
    goal: Goal<'a>,
    /// Identifies the innermost field or variant. Outer ones do not count, so that a recursive type
    /// has a limited number of shapes.
    position: u64,
    /// Whether the current value is a name or a variant's number, so that each one is a shape.
    is_name: bool,
    /// Whether the current value is the tag of an enum.
    is_tag: bool,
    last_shape: u64,
    text_sum: u64,
}

impl<'a> Walker<'a> {
    #[inline]
    fn new(goal: Goal<'a>) -> Self {
        Self { goal, position: 0, is_name: false, is_tag: false, last_shape: 0, text_sum: 0 }
    }

    fn walk<T: Serialize + ?Sized>(&mut self, position: u64, value: &T) -> Result<(), Fault> {
        self.position = position;
        // A one-byte type is often an enum that serializes itself as a number or a string.
        self.is_name = is_str::<T>() || size_of_val(value) == 1 && !is_byte::<T>();
        value.serialize(self)
    }

    #[inline]
    fn shape(&mut self, class: Class, detail: u64) -> Result<(), Fault> {
        let shape = mix(mix(self.position, class as u64), detail);
        if core::mem::replace(&mut self.last_shape, shape) == shape {
            return Ok(());
        }

        match &mut self.goal {
            Goal::Collect(outline) => drop(outline.shapes.insert(shape)),
            Goal::Find(shapes) if shapes.binary_search(&shape).is_err() => {
                return Err(Fault::new("the shape is new"));
            }
            Goal::Find(_) | Goal::SumTexts => {}
        }
        Ok(())
    }

    /// Notes a name, and returns the position that it has within `outer`.
    #[inline]
    fn name(&mut self, outer: u64, name: &str) -> u64 {
        match &mut self.goal {
            Goal::Collect(outline) => collect_name(outline, name, self.is_tag),
            Goal::Find(_) => {}
            Goal::SumTexts => {
                self.text_sum += text_weight(name);
                return 0;
            }
        }
        mix_bytes(outer, name.as_bytes())
    }

    #[inline]
    fn variant(&mut self, of: Name, variant: Name) -> u64 {
        self.name(mix_bytes(0, of.as_bytes()), variant)
    }

    /// Integers share a class if the same integer types can hold them.
    #[inline]
    fn integer(&mut self, class: Class, magnitude: u128) -> Result<(), Fault> {
        let bits = u64::from(magnitude.bit_width());
        self.shape(class, if self.is_name { magnitude as u64 } else { bits / 8 + bits.div_ceil(8) })
    }

    #[inline]
    fn compound(&mut self, position: u64) -> Compound<'_, 'a> {
        Compound { walker: self, position, value_position: position, is_empty: true }
    }
}

#[cold]
fn collect_name(outline: &mut Outline, name: &str, is_tag: bool) {
    if !outline.names.contains(name) {
        outline.names.insert(name.to_owned());
    }
    if is_tag {
        outline.tags.insert(name.to_owned());
    }
}

fn is_str<T: ?Sized>() -> bool {
    type_name::<T>() == "str"
}

fn is_byte<T: ?Sized>() -> bool {
    matches!(type_name::<T>(), "u8" | "i8")
}

type Name = &'static str;

macro_rules! widen {
    ($target:ident: $($method:ident($type:ty)),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), Fault> {
            self.$target(value.into())
        }
    )*};
}

macro_rules! compounds {
    ($walker:ident; $($method:ident($($argument:tt: $type:ty),*) -> $state:ident = $at:expr;)*) => {$(
        type $state = Compound<'w, 'a>;

        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Self::$state, Fault> {
            let $walker = self;
            let position = $at;
            Ok($walker.compound(position))
        }
    )*};
}

impl<'w, 'a> Serializer for &'w mut Walker<'a> {
    type Ok = ();
    type Error = Fault;

    widen!(serialize_u128: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32));
    widen!(serialize_i128: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32));
    widen!(serialize_u128: serialize_u64(u64));
    widen!(serialize_i128: serialize_i64(i64));
    widen!(serialize_f64: serialize_f32(f32));

    compounds! {
        walker;
        serialize_seq(_: Option<usize>) -> SerializeSeq = walker.position;
        serialize_map(_: Option<usize>) -> SerializeMap = walker.position;
        serialize_tuple(_: usize) -> SerializeTuple = walker.position;
        serialize_tuple_struct(name: Name, _: usize) -> SerializeTupleStruct
            = mix_bytes(0, name.as_bytes());
        serialize_struct(name: Name, _: usize) -> SerializeStruct = mix_bytes(0, name.as_bytes());
        serialize_tuple_variant(of: Name, _: u32, variant: Name, _: usize)
            -> SerializeTupleVariant = walker.variant(of, variant);
        serialize_struct_variant(of: Name, _: u32, variant: Name, _: usize)
            -> SerializeStructVariant = walker.variant(of, variant);
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Result<(), Fault> {
        self.shape(Class::Bool, value.into())
    }

    #[inline]
    fn serialize_u128(self, value: u128) -> Result<(), Fault> {
        self.integer(Class::Positive, value)
    }

    #[inline]
    fn serialize_i128(self, value: i128) -> Result<(), Fault> {
        match u128::try_from(value) {
            Ok(value) => self.integer(Class::Positive, value),
            Err(_) => self.integer(Class::Negative, value.unsigned_abs() - 1),
        }
    }

    fn serialize_f64(self, value: f64) -> Result<(), Fault> {
        self.shape(Class::Float, fits_f32(value).into())
    }

    fn serialize_char(self, value: char) -> Result<(), Fault> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<(), Fault> {
        if self.is_name {
            let name = self.name(0, value);
            return self.shape(Class::Text, name);
        }
        self.text_sum += text_weight(value);
        self.shape(Class::Text, 0)
    }

    fn serialize_bytes(self, _: &[u8]) -> Result<(), Fault> {
        self.shape(Class::Bytes, 0)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<(), Fault> {
        let items = items.into_iter();
        if !byte_sequence::is_long(&items) {
            return byte_sequence::serialize_each(self, items);
        }

        // Another release may read the bytes as `i8`.
        let all_bits = items.map(byte_sequence::byte).fold(0, |bits, byte| bits | byte);
        self.shape(Class::Bytes, 1 + u64::from(all_bits >> 7))
    }

    fn serialize_none(self) -> Result<(), Fault> {
        self.shape(Class::Null, 0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Fault> {
        self.walk(self.position, value)
    }

    fn serialize_unit(self) -> Result<(), Fault> {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _: Name) -> Result<(), Fault> {
        self.serialize_none()
    }

    #[inline]
    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<(), Fault> {
        self.is_name = true;
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T>(self, _: Name, value: &T) -> Result<(), Fault>
    where
        T: Serialize + ?Sized,
    {
        self.walk(self.position, value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        of: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Fault> {
        let position = self.variant(of, variant);
        self.compound(position).value(position, value)
    }
}

/// Returns whether an `f32` holds `value` exactly.
pub(super) fn fits_f32(value: f64) -> bool {
    f64::from(value as f32).to_bits() == value.to_bits()
}

/// A sequence, tuple, map or struct.
struct Compound<'w, 'a> {
    walker: &'w mut Walker<'a>,
    position: u64,
    /// The position of the value that follows a map's current key, or of a tuple's last element.
    value_position: u64,
    is_empty: bool,
}

impl Compound<'_, '_> {
    /// Walks one value. If it is an enum's tag, it becomes part of the later fields' positions.
    fn value<T: Serialize + ?Sized>(&mut self, position: u64, value: &T) -> Result<(), Fault> {
        let is_first = core::mem::take(&mut self.is_empty);
        let is_tag = is_str::<T>() || type_name::<T>().ends_with("AdjacentlyTaggedEnumVariant");
        self.walker.is_tag = is_tag;
        self.walker.walk(position, value)?;
        self.walker.is_tag = false;
        if is_tag && is_first {
            self.position = self.walker.last_shape;
        }

        // A struct or enum has positions of its own, which do not show where it was used.
        if core::mem::replace(&mut self.walker.position, position) == position {
            return Ok(());
        }
        self.walker.shape(Class::Compound, 0)
    }

    #[inline]
    fn finish(self) -> Result<(), Fault> {
        if !self.is_empty {
            return Ok(());
        }
        self.walker.position = self.position;
        self.walker.shape(Class::Compound, 1)
    }
}

/// Implements serde's compound traits with the given methods.
macro_rules! implement {
    ($($trait:ident),+ => $methods:tt) => {$(implement!(@one $trait $methods);)+};
    (@one $trait:ident {$($method:item)*}) => {
        impl ser::$trait for Compound<'_, '_> {
            type Ok = ();
            type Error = Fault;

            $($method)*

            #[inline]
            fn end(self) -> Result<(), Fault> {
                self.finish()
            }
        }
    };
}

implement!(SerializeSeq, SerializeTuple => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.value(self.position, value)
    }
});

implement!(SerializeTupleStruct, SerializeTupleVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.value_position = mix(self.value_position, 0);
        self.value(self.value_position, value)
    }
});

implement!(SerializeStruct, SerializeStructVariant => {
    #[inline]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, key: Name, value: &T) -> Result<(), Fault> {
        let position = self.walker.name(self.position, key);
        self.value(position, value)
    }

    fn skip_field(&mut self, key: Name) -> Result<(), Fault> {
        self.walker.position = mix_bytes(self.position, key.as_bytes());
        self.walker.shape(Class::Skipped, 0)
    }
});

implement!(SerializeMap => {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Fault> {
        self.walker.walk(mix(self.position, Class::Key as u64), key)?;
        self.value_position = if is_str::<T>() { self.walker.last_shape } else { self.position };
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.value(self.value_position, value)
    }
});
