//! A serializer that writes nothing: it refuses values that postcard would encode ambiguously, and
//! records their [`Shape`].

use core::fmt;

use serde::ser::{self, Serialize};

use super::limits::{Fault, Guard, Limits};

/// A hash of the fields and variants in a value. It ignores order, as hash maps have none.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Shape {
    /// The sum of [`named_field`] and [`numbered_field`] over all fields.
    pub(super) fields: u64,
    /// The sum over all variant indexes; zero if there is no enum.
    pub(super) variants: u64,
    /// Whether there is a tuple struct or tuple variant. Serde skips their fields without a trace.
    pub(super) has_numbered_fields: bool,
}

#[inline]
fn mix(number: u64) -> u64 {
    let mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

/// Returns the hash of a struct's field.
#[inline]
pub(super) fn named_field(name: &str) -> u64 {
    mix(name.bytes().fold(0, |hash: u64, byte| hash.rotate_left(7) ^ u64::from(byte)))
}

/// Returns the hash of a tuple struct's or tuple variant's field.
#[inline]
pub(super) fn numbered_field(position: usize) -> u64 {
    mix(position as u64)
}

/// Traverses `value` within `limits`.
pub(super) fn of<T: Serialize>(value: &T, limits: Limits) -> Result<Shape, Fault> {
    let mut walker = Walker { guard: Guard::new(limits), shape: Shape::default(), writes: 0 };
    value.serialize(&mut walker)?;
    walker.guard.finish()?;
    Ok(walker.shape)
}

struct Walker {
    guard: Guard,
    shape: Shape,
    /// How many times postcard would have written bytes.
    writes: usize,
}

impl Walker {
    #[inline]
    fn variant(&mut self, index: u32) {
        self.writes += 1;
        self.shape.variants = self.shape.variants.wrapping_add(mix(index.into()));
    }

    fn nested<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.guard.enter()?;
        let result = value.serialize(&mut *self);
        self.guard.leave();
        result
    }

    #[inline]
    fn compound(&mut self, name: &'static str) -> Result<Compound<'_>, Fault> {
        self.guard.enter()?;
        Ok(Compound { walker: self, name, mark: 0 })
    }

    #[inline]
    fn collection(&mut self, len: Option<usize>) -> Result<Compound<'_>, Fault> {
        if len.is_none() {
            return Err(Fault::new(
                "postcard needs the length of a sequence or map in advance, which \
                 `#[serde(flatten)]` and filtered iterators do not give; use a nested struct or a \
                 collection, or a self-describing codec",
            ));
        }

        self.writes += 1;
        self.compound("")
    }
}

/// A sequence, map, tuple or struct being traversed.
struct Compound<'a> {
    walker: &'a mut Walker,
    name: &'static str,
    /// The position of the next numbered field, or `writes` at the start of a map entry.
    mark: usize,
}

impl Compound<'_> {
    fn field<T: Serialize + ?Sized>(&mut self, hash: u64, value: &T) -> Result<(), Fault> {
        self.walker.shape.fields = self.walker.shape.fields.wrapping_add(hash);
        value.serialize(&mut *self.walker)
    }

    #[inline]
    fn end_element(&mut self, writes_before: usize) -> Result<(), Fault> {
        if self.walker.writes == writes_before {
            return self.walker.guard.count_empty_element();
        }
        Ok(())
    }
}

macro_rules! primitives {
    ($($method:ident: $type:ty),* $(,)?) => {$(
        #[inline]
        fn $method(self, _: $type) -> Result<(), Fault> {
            self.writes += 1;
            Ok(())
        }
    )*};
}

impl<'a> ser::Serializer for &'a mut Walker {
    type Ok = ();
    type Error = Fault;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    primitives! {
        serialize_bool: bool, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8],
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64,
        serialize_i128: i128, serialize_u128: u128, serialize_f32: f32, serialize_f64: f64,
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }

    fn collect_str<T: fmt::Display + ?Sized>(self, _: &T) -> Result<(), Fault> {
        self.serialize_str("")
    }

    #[inline]
    fn serialize_none(self) -> Result<(), Fault> {
        self.serialize_u8(0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Fault> {
        self.writes += 1;
        self.nested(value)
    }

    #[inline]
    fn serialize_unit(self) -> Result<(), Fault> {
        Ok(())
    }

    #[inline]
    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Fault> {
        Ok(())
    }

    #[inline]
    fn serialize_unit_variant(self, _: &str, index: u32, _: &str) -> Result<(), Fault> {
        self.variant(index);
        Ok(())
    }

    fn serialize_newtype_struct<T>(self, _: &'static str, value: &T) -> Result<(), Fault>
    where
        T: Serialize + ?Sized,
    {
        self.nested(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), Fault> {
        self.variant(index);
        self.nested(value)
    }

    #[inline]
    fn serialize_seq(self, len: Option<usize>) -> Result<Compound<'a>, Fault> {
        self.collection(len)
    }

    #[inline]
    fn serialize_map(self, len: Option<usize>) -> Result<Compound<'a>, Fault> {
        self.collection(len)
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Compound<'a>, Fault> {
        self.compound("")
    }

    #[inline]
    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Compound<'a>, Fault> {
        self.shape.has_numbered_fields = true;
        self.compound(name)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        _: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Compound<'a>, Fault> {
        self.variant(index);
        self.serialize_tuple_struct(variant, len)
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Compound<'a>, Fault> {
        self.compound(name)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: &'static str,
        index: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a>, Fault> {
        self.variant(index);
        self.compound(variant)
    }
}

/// Implements one of serde's compound traits with the given methods.
macro_rules! compound {
    ($($trait:ident),+ => $methods:tt) => {$(compound!(@one $trait $methods);)+};
    (@one $trait:ident { $($methods:tt)* }) => {
        impl ser::$trait for Compound<'_> {
            type Ok = ();
            type Error = Fault;

            $($methods)*

            #[inline]
            fn end(self) -> Result<(), Fault> {
                self.walker.guard.leave();
                Ok(())
            }
        }
    };
}

compound!(SerializeSeq => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        let before = self.walker.writes;
        value.serialize(&mut *self.walker)?;
        self.end_element(before)
    }
});

compound!(SerializeMap => {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Fault> {
        self.mark = self.walker.writes;
        key.serialize(&mut *self.walker)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        value.serialize(&mut *self.walker)?;
        self.end_element(self.mark)
    }
});

compound!(SerializeTuple => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        value.serialize(&mut *self.walker)
    }
});

compound!(SerializeTupleStruct, SerializeTupleVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.mark += 1;
        self.field(numbered_field(self.mark - 1), value)
    }
});

compound!(SerializeStruct, SerializeStructVariant => {
    fn serialize_field<T>(&mut self, name: &'static str, value: &T) -> Result<(), Fault>
    where
        T: Serialize + ?Sized,
    {
        self.field(named_field(name), value)
    }

    fn skip_field(&mut self, name: &'static str) -> Result<(), Fault> {
        Err(Fault::new(format_args!(
            "`skip_serializing_if` omits field `{name}` of `{}`, and postcard stores no field \
             names, so the next bytes would be read in its place; remove the attribute",
            self.name
        )))
    }
});
