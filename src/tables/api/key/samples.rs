//! Makes a fixed set of keys of any type, to see how that type sorts.

use std::panic::catch_unwind;

use serde::de::value::U32Deserializer;
use serde::de::{self, DeserializeSeed, Deserializer, Error as _, Visitor};

use super::{Error, Key, append};

type Name = &'static str;

/// The most values in one key. It ends the recursion of a type that contains itself.
const VALUES_MAX: usize = 32;
const NUMBERS: [i64; 7] = [1, 0, 2, 9, 10, 100, -1];
/// Words, decimals, versions, dates and times.
const TEXTS: [&str; 14] = [
    "a",
    "B",
    "ab",
    "b",
    "9",
    "10",
    "-1",
    "-2",
    "1.9.0",
    "1.10.0",
    "2020-01-02",
    "2020-02-01",
    "2020-01-01T00:00:00Z",
    "2020-01-01T00:00:00.500Z",
];

/// Returns encoded keys that start with `prefix`, and differ from one valid key in one value each.
/// There are none if the type accepts no made-up key.
pub(crate) fn samples<K: Key>(prefix: &[u8]) -> Vec<Vec<u8>> {
    let make = |choices: [usize; VALUES_MAX]| {
        let outcome = catch_unwind(|| {
            let mut sampler = Sampler { choices, used: 0 };
            let mut bytes = prefix.to_vec();
            let names = K::deserialize(&mut sampler).and_then(|key| append(&key, &mut bytes));
            (names.ok().map(|_| bytes), sampler.used)
        });
        outcome.unwrap_or((None, 0))
    };

    let mut valid = [0; VALUES_MAX];
    let used = loop {
        match make(valid) {
            (Some(_), used) => break used,
            // The last value that was read is the one that the type has refused.
            (None, used @ 1..) if valid[used - 1] + 1 < TEXTS.len() => valid[used - 1] += 1,
            (None, _) => return Vec::new(),
        }
    };

    let changes = (0..used).flat_map(|position| (0..TEXTS.len()).map(move |new| (position, new)));
    let keys = changes.filter_map(|(position, new)| {
        let mut choices = valid;
        choices[position] = new;
        make(choices).0
    });
    keys.collect()
}

/// Gives a type the values with these positions in their lists.
struct Sampler {
    choices: [usize; VALUES_MAX],
    used: usize,
}

impl Sampler {
    fn choose(&mut self, count: usize) -> Result<usize, Error> {
        let choice = self.choices.get(self.used).ok_or_else(|| Error::custom("it is too large"))?;
        self.used += 1;
        Ok(choice % count.max(1))
    }
}

/// Implements these methods alike.
macro_rules! sample {
    ($($method:ident)*, |$sampler:ident, $visitor:ident| $body:expr) => {$(
        fn $method<V: Visitor<'de>>(self, $visitor: V) -> Result<V::Value, Error> {
            let $sampler = self;
            $body
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    sample!(deserialize_any deserialize_str deserialize_string, |sampler, visitor| {
        visitor.visit_str(TEXTS[sampler.choose(TEXTS.len())?])
    });
    sample!(
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_f32 deserialize_f64,
        |sampler, visitor| visitor.visit_i64(NUMBERS[sampler.choose(NUMBERS.len())?])
    );
    sample!(deserialize_bool, |sampler, visitor| visitor.visit_bool(sampler.choose(2)? == 1));
    sample!(deserialize_unit, |_sampler, visitor| visitor.visit_unit());
    // A UUID has this length.
    sample!(deserialize_bytes deserialize_byte_buf, |sampler, visitor| {
        visitor.visit_bytes(&[sampler.choose(2)? as u8; 16])
    });
    sample!(deserialize_option, |sampler, visitor| {
        if sampler.choose(2)? == 0 { visitor.visit_some(sampler) } else { visitor.visit_none() }
    });
    sample!(deserialize_seq, |sampler, visitor| {
        let len = [1, 0, 2][sampler.choose(3)?];
        sampler.deserialize_tuple(len, visitor)
    });

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Inner(self, len))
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

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: Name,
        variants: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(Inner(self, variants.len()))
    }

    serde::forward_to_deserialize_any! { char map identifier ignored_any }
}

/// A sequence with this number of further elements, or an enum with this number of variants.
struct Inner<'a>(&'a mut Sampler, usize);

impl<'de> de::SeqAccess<'de> for Inner<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.1.checked_sub(1) else { return Ok(None) };
        self.1 = left;
        seed.deserialize(&mut *self.0).map(Some)
    }
}

impl<'de> de::EnumAccess<'de> for Inner<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let position = U32Deserializer::<Error>::new(self.0.choose(self.1)? as u32);
        Ok((seed.deserialize(position)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Inner<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(fields.len(), visitor)
    }
}
