//! Hashes the fields, variants and primitive types that a type's `Deserialize` asks for.
//!
//! Each run follows one route into the type, notes what is asked for at its end, and fails. Serde
//! hides the contents of `untagged` and `flatten`, and most of `tag`, so the type's size is hashed
//! too. Different types can still have one fingerprint. The names of types do not count.
//!
//! Hand-written code may panic at a made-up value. In a program that cannot unwind, such values
//! therefore go only to serde's own and derived code.

use core::any::type_name;
use core::fmt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::value::{SeqDeserializer, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Visitor};

use crate::types::codec::inspector::{mix, mix_bytes};

const RUNS_MAX: usize = 4096;
const DEPTH_MAX: usize = 32;
/// The most placeholder values in one run. A recursive type may ask for any number.
const PLACEHOLDERS_MAX: usize = 128;

type Name = &'static str;
type Names = &'static [Name];

pub(super) fn of<T: DeserializeOwned>() -> u64 {
    mix(
        explore(|tracer| T::deserialize(tracer).err(), cfg!(panic = "abort")),
        size_of::<T>() as u64,
    )
}

/// Returns whether the visitor with this type name is serde's own or derived.
fn is_from_serde(visitor: Name) -> bool {
    let crates = ["serde::de::", "serde_core::de::", "bytes::serde::"];
    // With `remote`, the derive makes a plain function, which hand-written code then calls.
    let is_derived =
        visitor.contains("::de::Deserialize") && visitor.contains("::deserialize::__Visitor");
    is_derived || crates.iter().any(|of| visitor.starts_with(of))
}

/// Returns whether a visitor's `value` becomes the `expected` type without hand-written code.
pub(crate) fn is_read_by_serde(visitor: Name, value: Name, expected: Name) -> bool {
    let is_standard = expected.starts_with("std::") && !expected.contains('<');
    is_from_serde(visitor) && (value == expected || is_standard)
}

fn explore(run: fn(Tracer<'_>) -> Option<End>, panic_aborts: bool) -> u64 {
    let mut trace = Trace { panic_aborts, ..Trace::default() };
    let mut routes = VecDeque::from([Vec::new()]);
    for _ in 0..RUNS_MAX {
        let Some(route) = routes.pop_front() else { break };
        trace.branches = 0;
        trace.placeholders = 0;
        let tracer = Tracer { trace: &mut trace, route: Some(&route) };
        // A type may panic at a placeholder, which only ends this run.
        if let Ok(Some(End::Length(length))) = catch_unwind(AssertUnwindSafe(|| run(tracer))) {
            trace.note(&length, &[], 0);
        }

        if route.len() < DEPTH_MAX {
            let branches = 0..trace.branches.min(RUNS_MAX - routes.len());
            routes.extend(branches.map(|branch| [&route[..], &[branch]].concat()));
        }
    }
    trace.hash
}

#[derive(Default)]
struct Trace {
    hash: u64,
    panic_aborts: bool,
    /// The type of the element or the field that was last asked for.
    expected: Name,
    /// The number of routes that continue the current one.
    branches: usize,
    placeholders: usize,
    /// The structs and enums that have been entered.
    types: BTreeSet<Name>,
    /// The variants of each internally tagged enum.
    tags: BTreeMap<Name, Names>,
}

impl Trace {
    fn note(&mut self, kind: &str, names: Names, branches: usize) -> End {
        self.hash = mix(mix_bytes(self.hash, kind.as_bytes()), branches as u64);
        self.hash = names.iter().fold(self.hash, |hash, name| mix_bytes(hash, name.as_bytes()));
        self.branches = branches;
        End::Other
    }
}

/// The error that ends a run.
#[derive(Debug, thiserror::Error)]
#[error("the route ends here")]
enum End {
    Variants(Names),
    /// The type wants this many elements, as in "2 elements".
    Length(String),
    Other,
}

impl de::Error for End {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self::Other
    }

    fn unknown_variant(_: &str, variants: Names) -> Self {
        Self::Variants(variants)
    }

    fn invalid_length(_: usize, expected: &dyn de::Expected) -> Self {
        let expected = expected.to_string();
        Self::Length(expected.rsplit_once(" with ").unwrap_or_default().1.to_owned())
    }
}

struct Tracer<'a> {
    trace: &'a mut Trace,
    /// The branches left to take. `None` yields a placeholder, for an element before the route's.
    route: Option<&'a [usize]>,
}

impl<'a> Tracer<'a> {
    fn read<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, End> {
        self.trace.expected = type_name::<S::Value>();
        seed.deserialize(self)
    }

    /// Ends the run if a placeholder for this visitor could abort the program.
    fn admit<'de, V: Visitor<'de>>(&self) -> Result<(), End> {
        let is_safe = !self.trace.panic_aborts
            || self.route.is_some()
            || is_read_by_serde(type_name::<V>(), type_name::<V::Value>(), self.trace.expected);
        is_safe.then_some(()).ok_or(End::Other)
    }

    /// Like [`Tracer::admit`], for a visitor that also gets the elements before the route's.
    fn admit_elements<'de, V: Visitor<'de>>(&self) -> Result<(), End> {
        let skips_some = matches!(self.route, Some([index, ..]) if *index > 0);
        if self.trace.panic_aborts && skips_some && !is_from_serde(type_name::<V>()) {
            return Err(End::Other);
        }
        self.admit::<V>()
    }

    /// Takes the route's next branch, or ends the run if there is none.
    fn enter(self, kind: &str, names: Names, branches: usize) -> Result<Branch<'a>, End> {
        let Self { trace, route } = self;
        let (index, route) = match route {
            Some([]) => return Err(trace.note(kind, names, branches)),
            Some([index, rest @ ..]) => (*index, Some(rest)),
            None if trace.placeholders == PLACEHOLDERS_MAX => return Err(End::Other),
            None => {
                trace.placeholders += 1;
                (0, None)
            }
        };
        Ok(Branch { tracer: Self { trace, route }, index, name: names.get(index).copied() })
    }

    /// Ends the run at a type that an earlier run has entered.
    fn once(self, type_name: Name) -> Result<Self, End> {
        if self.route == Some(&[]) && !self.trace.types.insert(type_name) {
            return Err(self.trace.note("again", &[], 0));
        }
        Ok(self)
    }

    fn fields<'de, V: Visitor<'de>>(self, names: Names, visitor: V) -> Result<V::Value, End> {
        self.admit::<V>()?;
        let branch = self.enter("struct", names, names.len())?;
        if branch.tracer.route.is_some() {
            visitor.visit_map(branch)
        } else {
            visitor.visit_seq(branch)
        }
    }
}

macro_rules! primitives {
    ($($method:ident => $visit:ident($($placeholder:expr)?)),* $(,)?) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, End> {
            self.admit::<V>()?;
            self.enter(stringify!($method), &[], 0)?;
            visitor.$visit($($placeholder)?)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Tracer<'_> {
    type Error = End;

    primitives! {
        deserialize_bool => visit_bool(false), deserialize_char => visit_char('1'),
        deserialize_i8 => visit_u64(1), deserialize_i16 => visit_u64(1),
        deserialize_i32 => visit_u64(1), deserialize_i64 => visit_u64(1),
        deserialize_u8 => visit_u64(1), deserialize_u16 => visit_u64(1),
        deserialize_u32 => visit_u64(1), deserialize_u64 => visit_u64(1),
        deserialize_i128 => visit_u64(1), deserialize_u128 => visit_u64(1),
        deserialize_f32 => visit_f64(1.0), deserialize_f64 => visit_f64(1.0),
        deserialize_str => visit_str("1"), deserialize_string => visit_str("1"),
        deserialize_bytes => visit_bytes(&[]), deserialize_byte_buf => visit_bytes(&[]),
        deserialize_identifier => visit_str("1"), deserialize_unit => visit_unit(),
        deserialize_ignored_any => visit_unit(),
    }

    /// An internally tagged enum also reads a sequence that starts with the tag. Its errors then
    /// list the variants, and count the fields of each.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, End> {
        self.admit::<V>()?;
        let Some(route) = self.route else { return visitor.visit_u64(1) };
        if self.trace.panic_aborts && !type_name::<V>().contains("::TaggedContentVisitor<") {
            return Err(self.trace.note("any", &[], 0));
        }

        let variants = self.trace.tags.get(type_name::<V::Value>());
        let tag = route.first().and_then(|index| variants?.get(*index)).map_or("", |tag| tag);
        match visitor.visit_seq(SeqDeserializer::new([tag].into_iter())) {
            Err(End::Variants(variants)) if route.is_empty() => {
                self.trace.tags.insert(type_name::<V::Value>(), variants);
                Err(self.trace.note("tagged", variants, variants.len()))
            }
            _ if route.is_empty() => Err(self.trace.note("any", &[], 0)),
            outcome => outcome,
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, End> {
        match self.route {
            Some(_) => visitor.visit_some(self.enter("option", &[], 1)?.tracer),
            None => self.admit::<V>().and_then(|()| visitor.visit_none()),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, End> {
        self.admit::<V>()?;
        match self.route {
            Some(_) => visitor.visit_seq(self.enter("seq", &[], 1)?),
            None => visitor.visit_seq(SeqDeserializer::new(core::iter::empty::<()>())),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, End> {
        self.admit_elements::<V>()?;
        visitor.visit_map(self.enter("map", &[], 2)?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, End> {
        self.admit_elements::<V>()?;
        visitor.visit_seq(self.enter("tuple", &[], len)?)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, End> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, End> {
        self.admit::<V>()?;
        let branch = self.enter("newtype", &[], 1)?;
        if branch.tracer.trace.panic_aborts && branch.tracer.route.is_none() {
            // Only a sequence tells the type of the content.
            return visitor.visit_seq(branch);
        }
        visitor.visit_newtype_struct(branch.tracer)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: Name,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, End> {
        self.once(type_name::<V::Value>())?.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: Name,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, End> {
        self.once(type_name::<V::Value>())?.fields(names, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: Name,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, End> {
        self.admit::<V>()?;
        visitor.visit_enum(self.once(type_name::<V::Value>())?.enter("enum", names, names.len())?)
    }
}

/// The element, field or variant that the route leads into.
struct Branch<'a> {
    tracer: Tracer<'a>,
    /// The number of elements before it, or `usize::MAX` after it.
    index: usize,
    name: Option<Name>,
}

impl Branch<'_> {
    /// Returns the deserializer of the next element: placeholders first, and then the route's.
    fn element(&mut self) -> Result<Tracer<'_>, End> {
        if self.index == usize::MAX {
            return Err(End::Other);
        }

        let route = self.tracer.route.filter(|_| self.index == 0);
        if self.tracer.route.is_some() {
            self.index = self.index.wrapping_sub(1);
        }
        Ok(Tracer { trace: self.tracer.trace, route })
    }
}

impl<'de> de::SeqAccess<'de> for Branch<'_> {
    type Error = End;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, End> {
        self.element()?.read(seed).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Branch<'_> {
    type Error = End;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, End> {
        if self.tracer.route.is_none() {
            return Ok(None);
        }

        let Some(name) = self.name.take() else {
            return self.element()?.read(seed).map(Some);
        };
        self.index = 0;
        seed.deserialize(StrDeserializer::new(name)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, End> {
        self.element()?.read(seed)
    }
}

impl<'de, 'a> de::EnumAccess<'de> for Branch<'a> {
    type Error = End;
    type Variant = Tracer<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Tracer<'a>), End> {
        let name = StrDeserializer::<End>::new(self.name.ok_or(End::Other)?);
        Ok((seed.deserialize(name)?, self.tracer))
    }
}

impl<'de> de::VariantAccess<'de> for Tracer<'_> {
    type Error = End;

    fn unit_variant(self) -> Result<(), End> {
        self.enter("unit", &[], 0).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, End> {
        self.read(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, End> {
        de::Deserializer::deserialize_tuple(self, len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, names: Names, visitor: V) -> Result<V::Value, End> {
        self.fields(names, visitor)
    }
}

#[cfg(test)]
mod tests {
    use core::cell::Cell;

    use serde::{Deserialize, Deserializer};

    use super::*;

    thread_local! {
        static INVENTED: Cell<usize> = const { Cell::new(0) };
    }

    /// Counts the values at which a strict type would panic.
    #[derive(Eq, Ord, PartialEq, PartialOrd)]
    struct Strict<T>(T);

    impl<'de, T: Deserialize<'de>> Deserialize<'de> for Strict<T> {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            T::deserialize(deserializer).map(Self).inspect(|_| INVENTED.set(INVENTED.get() + 1))
        }
    }

    #[derive(Deserialize)]
    struct Newtype<T>(T);

    #[derive(Deserialize)]
    enum Variant<T> {
        Pair(T, T),
    }

    #[derive(Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        First,
        Second,
    }

    fn hash<T: DeserializeOwned>(panic_aborts: bool) -> u64 {
        explore(|tracer| <(T, u8)>::deserialize(tracer).err(), panic_aborts)
    }

    #[test]
    fn hand_written_code_gets_no_made_up_value_where_a_panic_aborts() {
        let types = [
            hash::<Strict<String>>,
            hash::<Strict<Option<u8>>>,
            hash::<Strict<Vec<u8>>>,
            hash::<Strict<serde_json::Value>>,
            hash::<Strict<Newtype<u8>>>,
            hash::<Newtype<Strict<u8>>>,
            hash::<Strict<Variant<u8>>>,
            hash::<Variant<Strict<u8>>>,
            hash::<Result<Strict<u8>, ()>>,
            hash::<BTreeMap<Strict<String>, u8>>,
        ];
        for (index, hash) in types.into_iter().enumerate() {
            for panic_aborts in [false, true] {
                hash(panic_aborts);
                assert_eq!(INVENTED.take() == 0, panic_aborts, "type {index}");
            }
        }
    }

    #[test]
    fn derived_types_have_the_same_fingerprint_where_a_panic_aborts() {
        type Derived = (Variant<Newtype<String>>, BTreeMap<u8, Vec<u8>>, Option<u8>, Tagged);
        assert_eq!(hash::<Derived>(true), hash::<Derived>(false));
    }
}
