//! A hash of how a type reads and writes rows, which tells whether stored rows need another check.
//!
//! The type is deserialized from made-up input several times. Each pass takes one *choice* that no
//! earlier pass took: an option with content, a collection with an element, another variant, or a
//! struct with a field missing or added. The hash covers all that the type asks for, and the values
//! that it makes of the input.
//!
//! # Invariants
//!
//! - Only a type that is read by serde's own or derived code alone has a fingerprint. Other code may
//!   refuse any value, and may change without a trace.

use core::any::type_name;
use core::hash::{Hash, Hasher as _};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::catch_unwind;

use paxos_core::trace::Digest;
use serde::de::value::{Error, U64Deserializer};
use serde::de::{self, DeserializeSeed, Deserializer, Error as _, Visitor};

use super::schema::Value;
use crate::types::codec::cbor;
use crate::types::codec::cbor::fingerprint::is_read_by_serde;

type Name = &'static str;

/// A type whose first variant contains itself has no smallest value.
const DEPTH_MAX: usize = 64;
const PASSES_MAX: usize = 4096;

/// Returns the fingerprint of `T`, if it has one.
pub(crate) fn of<T: Value>() -> Option<u64> {
    let pass = |tracer: &mut Tracer| {
        let value = T::deserialize(Input { tracer, expected: type_name::<T>(), depth: 0 });
        value.ok().map(|value| cbor::encode_one_way(&value).ok())
    };
    catch_unwind(|| trace(&pass)).ok().flatten()
}

/// Makes a value, and returns its encoding. The outer `None` means that the input was refused.
type Pass<'a> = &'a dyn Fn(&mut Tracer) -> Option<Option<Vec<u8>>>;

fn trace(pass: Pass<'_>) -> Option<u64> {
    let mut tracer = Tracer::default();
    tracer.pending.push_back(BTreeMap::new());
    for _ in 0..PASSES_MAX {
        let Some(choices) = tracer.pending.pop_front() else { return Some(tracer.digest.finish()) };
        tracer.choices = choices;
        tracer.position = 0;
        tracer.may_refuse = false;

        let made = pass(&mut tracer);
        if tracer.is_opaque || made.is_none() && !tracer.may_refuse {
            return None;
        }
        tracer.note(made);
    }
    None
}

#[derive(Default)]
struct Tracer {
    digest: Digest,
    /// The choices of this pass by their position. Any other position takes choice 0.
    choices: BTreeMap<usize, usize>,
    position: usize,
    /// The choices of later passes.
    pending: VecDeque<BTreeMap<usize, usize>>,
    /// The types, or variants of types, whose choices have all been planned.
    seen: BTreeSet<(Name, usize)>,
    /// The number of fields of each struct, or variant of an enum.
    field_counts: BTreeMap<(Name, usize), usize>,
    /// Whether this pass has left something out, or added an unknown field or variant.
    may_refuse: bool,
    is_opaque: bool,
}

impl Tracer {
    fn note(&mut self, fact: impl Hash) {
        fact.hash(&mut self.digest);
    }

    /// Returns the next position, and this pass's choice there.
    fn next_choice(&mut self) -> (usize, usize) {
        self.position += 1;
        (self.position, self.choices.get(&self.position).copied().unwrap_or(0))
    }

    /// Plans a pass for each choice but the first, when a type occurs for the first time.
    fn plan(&mut self, owner: (Name, usize), position: usize, count: usize) {
        if self.may_refuse || !self.seen.insert(owner) {
            return;
        }

        for choice in 1..count {
            let mut choices = self.choices.clone();
            choices.insert(position, choice);
            self.pending.push_back(choices);
        }
    }

    fn choose(&mut self, owner: Name, count: usize) -> usize {
        let (position, choice) = self.next_choice();
        self.plan((owner, 0), position, count);
        choice
    }

    fn give_up<T>(&mut self) -> Result<T, Error> {
        self.is_opaque = true;
        Err(Error::custom("the type has no fingerprint"))
    }
}

/// The input for one value, whose type is named `expected`.
struct Input<'a> {
    tracer: &'a mut Tracer,
    expected: Name,
    depth: usize,
}

impl Input<'_> {
    /// Notes a request, and fails unless it comes straight from serde's own or derived code.
    fn request<'de, V: Visitor<'de>>(&mut self, request: impl Hash) -> Result<(), Error> {
        self.tracer.note(request);
        self.check(type_name::<V>(), type_name::<V::Value>())
    }

    fn check(&mut self, visitor: Name, value: Name) -> Result<(), Error> {
        if is_read_by_serde(visitor, value, self.expected) && self.depth < DEPTH_MAX {
            return Ok(());
        }
        self.tracer.give_up()
    }

    fn inner<T>(&mut self) -> Input<'_> {
        Input { tracer: self.tracer, expected: type_name::<T>(), depth: self.depth + 1 }
    }

    /// Gives a tuple or a variant all its elements, or only the first ones.
    fn tuple<'de, V: Visitor<'de>>(
        mut self,
        variant: usize,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.request::<V>(("tuple", len))?;
        let (position, missing) = self.tracer.next_choice();
        self.tracer.plan((self.expected, variant), position, len + 1);

        self.tracer.may_refuse |= missing > 0;
        visitor.visit_seq(Elements::new(self, len.saturating_sub(missing)))
    }

    /// Gives a struct or a variant its fields: all in order, all but one, or one more.
    fn fields<'de, V: Visitor<'de>>(self, variant: usize, visitor: V) -> Result<V::Value, Error> {
        let owner = (self.expected, variant);
        let (position, choice) = self.tracer.next_choice();
        let mut elements = Elements::new(self, usize::MAX);
        if choice == 0 {
            let value = visitor.visit_seq(&mut elements)?;
            let tracer = elements.input.tracer;
            tracer.field_counts.insert(owner, elements.next);
            tracer.plan(owner, position, elements.next + 2);
            return Ok(value);
        }

        let count = elements.input.tracer.field_counts.get(&owner).copied().unwrap_or(0);
        elements.input.tracer.may_refuse = true;
        elements.omitted = Some(choice - 1).filter(|omitted| *omitted < count);
        elements.end = count + usize::from(elements.omitted.is_none());
        visitor.visit_map(Fields(elements))
    }
}

macro_rules! scalars {
    ($($method:ident => $visit:ident($($value:expr)?),)*) => {$(
        fn $method<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
            self.request::<V>(stringify!($method))?;
            // Tells a number that may be zero from one that may not.
            self.tracer.note(self.expected.contains("NonZero"));
            visitor.$visit($($value)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Input<'_> {
    type Error = Error;

    scalars! {
        deserialize_bool => visit_bool(true),
        deserialize_i8 => visit_i8(1),
        deserialize_i16 => visit_i16(1),
        deserialize_i32 => visit_i32(1),
        deserialize_i64 => visit_i64(1),
        deserialize_i128 => visit_i128(1),
        deserialize_u8 => visit_u8(1),
        deserialize_u16 => visit_u16(1),
        deserialize_u32 => visit_u32(1),
        deserialize_u64 => visit_u64(1),
        deserialize_u128 => visit_u128(1),
        deserialize_f32 => visit_f32(1.0),
        deserialize_f64 => visit_f64(1.0),
        deserialize_char => visit_char('a'),
        deserialize_str => visit_str("a"),
        deserialize_string => visit_str("a"),
        deserialize_bytes => visit_bytes(b"a"),
        deserialize_byte_buf => visit_bytes(b"a"),
        deserialize_unit => visit_unit(),
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.tracer.give_up()
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.request::<V>("option")?;
        if self.tracer.choose(self.expected, 2) == 0 {
            return visitor.visit_none();
        }

        let content = self.expected.split_once('<').and_then(|(_, rest)| rest.strip_suffix('>'));
        visitor.visit_some(Input { expected: content.unwrap_or_default(), ..self.inner::<()>() })
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        // A set would merge the elements of a list.
        let collection = self.expected.split('<').next();
        self.request::<V>(("sequence", collection))?;
        let len = self.tracer.choose(self.expected, 2);
        visitor.visit_seq(Elements::new(self, len))
    }

    fn deserialize_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.request::<V>("map")?;
        let len = self.tracer.choose(self.expected, 2);
        visitor.visit_map(Elements::new(self, len))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.tuple(0, len, visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    /// As a sequence, because only that tells the type of the content.
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        mut self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.request::<V>("newtype")?;
        visitor.visit_seq(Elements::new(self, 1))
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
        mut self,
        _: Name,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.request::<V>(("struct", fields))?;
        self.fields(0, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        _: Name,
        variants: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.request::<V>(("enum", variants))?;
        let index = self.tracer.choose(self.expected, variants.len() + 1);
        visitor.visit_enum(Variant { input: self, index })
    }

    serde::forward_to_deserialize_any!(identifier);
}

struct Elements<'a> {
    input: Input<'a>,
    next: usize,
    end: usize,
    omitted: Option<usize>,
}

impl<'a> Elements<'a> {
    fn new(input: Input<'a>, end: usize) -> Self {
        Self { input, next: 0, end, omitted: None }
    }

    fn advance(&mut self) -> Option<usize> {
        let index = self.next + usize::from(self.omitted == Some(self.next));
        self.next = index + 1;
        (index < self.end).then_some(index)
    }

    fn value<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.input.inner::<S::Value>())
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.advance().map(|_| self.value(seed)).transpose()
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.value(seed)
    }
}

/// The fields of a struct by their numbers, since its list of names includes the aliases.
struct Fields<'a>(Elements<'a>);

impl<'de> de::MapAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.0
            .advance()
            .map(|index| seed.deserialize(U64Deserializer::new(index as u64)))
            .transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.0.value(seed)
    }
}

struct Variant<'a> {
    input: Input<'a>,
    index: usize,
}

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let variant = seed.deserialize(U64Deserializer::new(self.index as u64));
        // The last number is no variant's, and aliases leave further ones unused.
        self.input.tracer.may_refuse |= variant.is_err();
        Ok((variant?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.input.tracer.note("unit variant");
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<S::Value, Error> {
        self.input.tracer.note("newtype variant");
        seed.deserialize(self.input.inner::<S::Value>())
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.input.tuple(self.index + 1, len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.input.request::<V>(("struct variant", fields))?;
        self.input.fields(self.index + 1, visitor)
    }
}
