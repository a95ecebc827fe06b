//! Estimates the memory of a state and of its snapshot image, from what the state serializes.
//!
//! It copies nothing, and reads only the lengths of strings. Each value counts twice, because
//! collections may be half empty, and once more for the image.

use core::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::{Serialize, Serializer, ser};

const COPIES: u64 = 3;
/// A pointer, a length and a capacity, counted twice, and the allocator's rounding.
const ALLOCATION_BYTES: u64 = 64;
/// The smallest node or table of a map.
const MAP_BYTES: u64 = 256;
/// An enum's discriminant with its padding, counted twice.
const TAG_BYTES: u64 = 16;
/// Deeper values are left out, so that any thread's stack is enough.
const DEPTH_MAX: u32 = 64;

/// Returns the estimate in bytes, or `None` if the state has more than `values_max` values.
pub(super) fn of(state: &impl Serialize, values_max: u64) -> Option<u64> {
    let mut footprint = Footprint { bytes: 0, values_left: values_max, depth: 0 };
    // Snapshots report a state that cannot be serialized. The part before the failure counts.
    let _ = catch_unwind(AssertUnwindSafe(|| footprint.visit(state)));
    (footprint.values_left > 0).then_some(footprint.bytes)
}

type Visited<T = ()> = Result<T, fmt::Error>;

struct Footprint {
    bytes: u64,
    values_left: u64,
    depth: u32,
}

impl Footprint {
    #[inline]
    fn add(&mut self, bytes: u64) -> Visited<&mut Self> {
        self.bytes += bytes;
        self.values_left = self.values_left.checked_sub(1).ok_or(fmt::Error)?;
        Ok(self)
    }

    #[inline]
    fn add_variant(&mut self, name: &str) -> Visited<&mut Self> {
        self.add(TAG_BYTES + name.len() as u64)
    }

    fn visit<T: Serialize + ?Sized>(&mut self, value: &T) -> Visited {
        if self.depth == DEPTH_MAX {
            return Ok(());
        }

        self.depth += 1;
        let visited = value.serialize(&mut *self);
        self.depth -= 1;
        visited
    }

    fn visit_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Visited {
        // `None` and a small variant take the space of the largest.
        let least = self.bytes + 2 * size_of_val(value) as u64;
        self.visit(value)?;
        self.bytes = self.bytes.max(least) + name.len() as u64;
        Ok(())
    }
}

macro_rules! scalars {
    ($($method:ident: $type:ty,)*) => {$(
        #[inline]
        fn $method(self, _: $type) -> Visited {
            self.add(COPIES * size_of::<$type>() as u64).map(|_| ())
        }
    )*};
}

impl Serializer for &mut Footprint {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool: bool, serialize_char: char, serialize_f32: f32, serialize_f64: f64,
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64,
        serialize_i128: i128, serialize_u128: u128,
    }

    #[inline]
    fn serialize_str(self, text: &str) -> Visited {
        self.serialize_bytes(text.as_bytes())
    }

    #[inline]
    fn serialize_bytes(self, bytes: &[u8]) -> Visited {
        self.add(ALLOCATION_BYTES + COPIES * bytes.len() as u64).map(|_| ())
    }

    fn serialize_none(self) -> Visited {
        self.add(TAG_BYTES).map(|_| ())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Visited {
        self.add(TAG_BYTES)?.visit(value)
    }

    fn serialize_unit(self) -> Visited {
        self.add(1).map(|_| ())
    }

    fn serialize_unit_struct(self, _: &str) -> Visited {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, name: &str) -> Visited {
        self.add_variant(name).map(|_| ())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Visited {
        self.visit(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        name: &str,
        value: &T,
    ) -> Visited {
        self.add_variant(name)?.visit(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Visited<Self> {
        self.add(ALLOCATION_BYTES)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Visited {
        let mut items = items.into_iter();
        self.add(ALLOCATION_BYTES)?;

        // A `Vec<u8>` is not visited byte by byte.
        if core::any::type_name::<I::Item>() == "&u8" {
            return self.add(COPIES * items.count() as u64).map(|_| ());
        }
        items.try_for_each(|item| self.visit(&item))
    }

    fn serialize_tuple(self, _: usize) -> Visited<Self> {
        self.add(1)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Visited<Self> {
        self.add(1)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, name: &str, _: usize) -> Visited<Self> {
        self.add_variant(name)
    }

    fn serialize_map(self, len: Option<usize>) -> Visited<Self> {
        self.add(ALLOCATION_BYTES + if len == Some(0) { 0 } else { MAP_BYTES })
    }

    fn serialize_struct(self, _: &str, _: usize) -> Visited<Self> {
        self.add(1)
    }

    fn serialize_struct_variant(self, _: &str, _: u32, name: &str, _: usize) -> Visited<Self> {
        self.add_variant(name)
    }
}

macro_rules! compound {
    ($trait:ident, $visit:ident, $($method:ident($($name:ident)?)),+) => {
        impl ser::$trait for &mut Footprint {
            type Ok = ();
            type Error = fmt::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Visited {
                self.$visit($($name,)? value)
            })+

            fn end(self) -> Visited {
                Ok(())
            }
        }
    };
}

compound!(SerializeSeq, visit, serialize_element());
compound!(SerializeTuple, visit, serialize_element());
compound!(SerializeTupleStruct, visit, serialize_field());
compound!(SerializeTupleVariant, visit, serialize_field());
compound!(SerializeMap, visit, serialize_key(), serialize_value());
compound!(SerializeStruct, visit_field, serialize_field(name));
compound!(SerializeStructVariant, visit_field, serialize_field(name));

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Link {
        next: Option<Box<Link>>,
    }

    #[test]
    fn bytes_count_like_text_and_are_not_visited() {
        assert_eq!(of(&"x".repeat(1000), 10), Some(3064));
        assert_eq!(of(&vec![0_u8; 1000], 10), Some(3064));
    }

    #[test]
    fn gives_up_on_too_many_values() {
        let numbers = vec![0_u64; 1000];
        assert_eq!(of(&numbers, 2000), Some(24_064));
        assert_eq!(of(&numbers, 500), None);
    }

    #[test]
    fn leaves_out_what_is_nested_too_deeply() {
        let chain = |len| (0..len).fold(None, |next, _| Some(Box::new(Link { next })));
        assert!(of(&chain(10), 1000) < of(&chain(100), 1000));
        assert_eq!(of(&chain(100), 1000), of(&chain(500), 1000));
    }
}
