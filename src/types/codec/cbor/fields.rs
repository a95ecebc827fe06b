//! A serializer that hashes a state field by field, for audits.
//!
//! A field is a path of field and variant names, such as `accounts.balance`. Its digests sum the
//! hashes of all values at that path, each combined with the map keys that lead to it. Replicas of
//! different releases compare them, so the function of each [`StringHash`] must never change.
//!
//! Serde presents sets and heaps as sequences. The order of a sequence therefore counts only for a
//! `Vec` or `VecDeque` that is *stored* in the state, and not built while the state is serialized.

use core::any::type_name;
use std::collections::BTreeSet;

use serde::ser::{self, Serialize, SerializeMap as _};
use twox_hash::XxHash3_64;

use super::{check_nesting, error};
use crate::equal_states::audit::StringHash;
use crate::types::codec::CodecError;
use crate::types::codec::limits::{Fault, Guard, Limits};

/// The most names in a path. Deeper values count only in the exact digests of the fields above.
const PATH_NAMES_MAX: usize = 12;

type Name = &'static str;

/// The digests of one field.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) path: String,
    /// A hash of the path.
    pub(crate) id: u64,
    /// A hash of the number of values, and of the kinds and labels at and above the path.
    pub(crate) form: u64,
    /// A hash of the path and its labels.
    pub(crate) schema: u64,
    pub(crate) hashes: Hashes,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hashes {
    /// Without nested structs and the order of sequences.
    pub(crate) portable: u64,
    pub(crate) exact: u64,
}

impl Hashes {
    #[inline]
    fn both(hash: u64) -> Self {
        Self { portable: hash, exact: hash }
    }

    #[inline]
    fn then(self, next: Self) -> Self {
        Self { portable: mix(self.portable, next.portable), exact: mix(self.exact, next.exact) }
    }

    #[inline]
    fn add(&mut self, other: Self) {
        self.portable = self.portable.wrapping_add(other.portable);
        self.exact = self.exact.wrapping_add(other.exact);
    }
}

/// Combines two words with the finalizer of `SplitMix64`.
#[inline]
pub(super) fn mix(first: u64, second: u64) -> u64 {
    let word = first.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ second;
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

#[inline]
pub(crate) fn hash_bytes(bytes: &[u8]) -> u64 {
    let mut hash = bytes.len() as u64;
    let mut rest = bytes;
    while let Some((word, tail)) = rest.split_first_chunk() {
        hash = mix(hash, u64::from_le_bytes(*word));
        rest = tail;
    }
    mix(hash, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
}

/// Returns the fields of `state`, outer ones first. The first is the state itself.
pub(crate) fn of<T: Serialize>(
    state: &T,
    strings: StringHash,
    nesting_max: usize,
) -> Result<Vec<Field>, CodecError> {
    let guard = Guard::new(Limits::request(nesting_max));
    let mut walk = Walk { guard, strings, nodes: vec![Node::default()] };
    let hashes = walk.hash_state(state);
    let hashes = check_nesting(walk.guard, nesting_max).and(hashes);
    walk.nodes[0].sum = hashes.map_err(|fault| error::<T>("hash", fault))?;

    let mut fields = Vec::new();
    let mut pending = vec![(0, String::new(), 0, 0)];
    while let Some((index, path, id, outer_form)) = pending.pop() {
        let node = &walk.nodes[index];
        let labels = node.labels.iter().copied().fold(0, mix);
        let form = mix(mix(outer_form, node.kinds), labels);
        for &(name, child) in &node.children {
            let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
            pending.push((child, path, mix(id, walk.nodes[child].name), form));
        }

        let form = mix(form, node.count);
        let field = Field { path, id, form, schema: mix(id, labels), hashes: node.sum };
        fields.push((node.depth, field));
    }
    fields.sort_by_key(|(depth, field)| (*depth, field.id));
    Ok(fields.into_iter().map(|(_, field)| field).collect())
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Null = 0,
    Bool = 1,
    Integer = 2,
    Single = 3,
    Double = 4,
    Text = 5,
    Bytes = 6,
    Sequence = 7,
    Tuple = 8,
    Map = 9,
    Struct = 10,
    UnitVariant = 11,
    Variant = 12,
}

/// The values at one path.
#[derive(Default)]
struct Node {
    /// A hash of the path's last name.
    name: u64,
    depth: usize,
    children: Vec<(Name, usize)>,
    count: u64,
    /// One bit per [`Kind`].
    kinds: u64,
    /// Hashes of the names that are part of the values: variants, tags and flattened fields.
    labels: BTreeSet<u64>,
    sum: Hashes,
}

/// The state of one traversal. It lives on the stack, where the traversal starts.
struct Walk {
    guard: Guard,
    strings: StringHash,
    nodes: Vec<Node>,
}

#[derive(Clone, Copy)]
struct Place {
    node: usize,
    /// A hash of the map keys that lead here.
    keys: u64,
    is_stored: bool,
}

impl Walk {
    /// Has its own stack frame, so that all temporaries lie beyond `self`.
    #[inline(never)]
    fn hash_state<T: Serialize>(&mut self, state: &T) -> Result<Hashes, Fault> {
        self.hash(Place { node: 0, keys: 0, is_stored: true }, state)
    }

    #[inline]
    fn hash<T: Serialize + ?Sized>(&mut self, place: Place, value: &T) -> Result<Hashes, Fault> {
        value.serialize(Walker { walk: self, place, declared: type_name::<T>() })
    }

    /// Hashes a value that a `Serialize` implementation passed, which may be a temporary.
    #[inline]
    fn hash_part<T>(&mut self, mut place: Place, value: &T) -> Result<Hashes, Fault>
    where
        T: Serialize + ?Sized,
    {
        place.is_stored &= !type_name::<T>().starts_with('&')
            && !self.is_on_stack(core::ptr::from_ref(value).addr());
        self.hash(place, value)
    }

    /// Returns whether `address` lies in a stack frame of this traversal.
    #[inline(never)]
    fn is_on_stack(&self, address: usize) -> bool {
        let start = core::ptr::from_ref(self).addr();
        let end = core::ptr::from_ref(core::hint::black_box(&address)).addr();
        (start.min(end)..=start.max(end)).contains(&address)
    }

    /// Returns the node of a field, or `None` if its path is too long.
    #[inline]
    fn child(&mut self, parent: usize, name: Name) -> Option<usize> {
        let known = self.nodes[parent].children.iter().find(|(known, _)| *known == name);
        known.map(|(_, child)| *child).or_else(|| self.new_child(parent, name))
    }

    #[cold]
    fn new_child(&mut self, parent: usize, name: Name) -> Option<usize> {
        let next = self.nodes.len();
        let node = &mut self.nodes[parent];
        if node.depth == PATH_NAMES_MAX {
            node.labels.insert(hash_bytes(name.as_bytes()));
            return None;
        }

        node.children.push((name, next));
        let depth = node.depth + 1;
        self.nodes.push(Node { name: hash_bytes(name.as_bytes()), depth, ..Node::default() });
        Some(next)
    }
}

struct Walker<'w> {
    walk: &'w mut Walk,
    place: Place,
    /// The name of the value's type.
    declared: Name,
}

impl<'w> Walker<'w> {
    #[inline]
    fn note(&mut self, kind: Kind) {
        self.walk.nodes[self.place.node].kinds |= 1 << kind as u8;
    }

    #[inline]
    fn scalar(mut self, kind: Kind, word: u64) -> Hashes {
        self.note(kind);
        Hashes::both(mix(kind as u64, word))
    }

    #[inline]
    fn string(self, kind: Kind, bytes: &[u8]) -> Hashes {
        let hash = match self.walk.strings {
            StringHash::Chained => hash_bytes(bytes),
            StringHash::Xxh3 => XxHash3_64::oneshot(bytes),
        };
        self.scalar(kind, hash)
    }

    fn label(&mut self, kind: Kind, name: &str) -> u64 {
        let label = mix(kind as u64, hash_bytes(name.as_bytes()));
        self.walk.nodes[self.place.node].labels.insert(label);
        label
    }

    /// Zeros of either sign are alike, and so are all NaNs: both depend on the processor.
    fn float(self, kind: Kind, value: f64) -> Hashes {
        self.scalar(kind, if value.is_nan() { u64::MAX } else { (value + 0.0).to_bits() })
    }

    fn nested<T: Serialize + ?Sized>(self, value: &T) -> Result<Hashes, Fault> {
        self.walk.guard.enter()?;
        let hashes = self.walk.hash_part(self.place, value);
        self.walk.guard.leave();
        hashes
    }

    #[inline]
    fn compound(mut self, kind: Kind) -> Result<Compound<'w>, Fault> {
        self.note(kind);
        self.walk.guard.enter()?;
        let sum = Hashes::both(kind as u64);
        Ok(Compound { walk: self.walk, place: self.place, sum, key: sum, variant: None })
    }

    /// Begins a collection whose elements come from a value of the type `source`.
    fn collection(mut self, kind: Kind, source: Name) -> Result<Compound<'w>, Fault> {
        self.place.is_stored &=
            source.strip_prefix('&') == Some(self.declared.trim_start_matches('&'));
        self.compound(kind)
    }

    /// Begins the data of a variant, which counts as a field with the variant's name.
    fn variant(mut self, kind: Kind, name: Name) -> Result<Compound<'w>, Fault> {
        let label = self.label(Kind::Variant, name);
        let child = self.walk.child(self.place.node, name);
        self.place.node = child.unwrap_or(self.place.node);
        Ok(Compound { variant: Some((label, child)), ..self.compound(kind)? })
    }
}

struct Compound<'w> {
    walk: &'w mut Walk,
    place: Place,
    sum: Hashes,
    /// The key of the current map entry.
    key: Hashes,
    /// The label and the node of the variant whose data this is.
    variant: Option<(u64, Option<usize>)>,
}

impl Compound<'_> {
    /// Adds a value to the digests of its field.
    #[inline]
    fn record(&mut self, node: usize, hashes: Hashes) {
        let node = &mut self.walk.nodes[node];
        node.count += 1;
        node.sum.add(Hashes::both(self.place.keys).then(hashes));
    }

    #[inline]
    fn push<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.sum = self.sum.then(self.walk.hash_part(self.place, value)?);
        Ok(())
    }

    #[inline]
    fn finish(mut self) -> Hashes {
        self.walk.guard.leave();
        let hashes = self.sum.then(Hashes::default());
        let Some((label, node)) = self.variant else { return hashes };
        if let Some(node) = node {
            self.record(node, hashes);
        }
        Hashes { portable: label, exact: mix(label, hashes.exact) }
    }
}

macro_rules! integers {
    ($($method:ident($type:ty)),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<Hashes, Fault> {
            self.serialize_i128(value.into())
        }
    )*};
}

impl<'w> ser::Serializer for Walker<'w> {
    type Ok = Hashes;
    type Error = Fault;
    type SerializeSeq = Compound<'w>;
    type SerializeTuple = Compound<'w>;
    type SerializeTupleStruct = Compound<'w>;
    type SerializeTupleVariant = Compound<'w>;
    type SerializeMap = Compound<'w>;
    type SerializeStruct = Compound<'w>;
    type SerializeStructVariant = Compound<'w>;

    integers! {
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64)
    }

    #[inline]
    fn serialize_i128(self, value: i128) -> Result<Hashes, Fault> {
        self.serialize_u128(value.cast_unsigned())
    }

    #[inline]
    fn serialize_u128(self, value: u128) -> Result<Hashes, Fault> {
        Ok(self.scalar(Kind::Integer, mix((value >> 64) as u64, value as u64)))
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Result<Hashes, Fault> {
        Ok(self.scalar(Kind::Bool, value.into()))
    }

    fn serialize_f32(self, value: f32) -> Result<Hashes, Fault> {
        Ok(self.float(Kind::Single, value.into()))
    }

    fn serialize_f64(self, value: f64) -> Result<Hashes, Fault> {
        Ok(self.float(Kind::Double, value))
    }

    fn serialize_char(self, value: char) -> Result<Hashes, Fault> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(mut self, value: &str) -> Result<Hashes, Fault> {
        // Serde passes tags and the names of flattened fields as a bare `str`.
        if self.declared == type_name::<str>() {
            self.label(Kind::Text, value);
        }
        Ok(self.string(Kind::Text, value.as_bytes()))
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Result<Hashes, Fault> {
        Ok(self.string(Kind::Bytes, value))
    }

    #[inline]
    fn serialize_none(self) -> Result<Hashes, Fault> {
        Ok(self.scalar(Kind::Null, 0))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Hashes, Fault> {
        self.nested(value).map(|hashes| Hashes { exact: mix(0, hashes.exact), ..hashes })
    }

    #[inline]
    fn serialize_unit(self) -> Result<Hashes, Fault> {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _: Name) -> Result<Hashes, Fault> {
        self.serialize_none()
    }

    fn serialize_unit_variant(mut self, _: Name, _: u32, name: Name) -> Result<Hashes, Fault> {
        Ok(Hashes::both(self.label(Kind::UnitVariant, name)))
    }

    fn serialize_newtype_struct<T>(self, _: Name, value: &T) -> Result<Hashes, Fault>
    where
        T: Serialize + ?Sized,
    {
        self.nested(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        name: Name,
        value: &T,
    ) -> Result<Hashes, Fault> {
        let mut compound = self.variant(Kind::Variant, name)?;
        compound.push(value)?;
        Ok(compound.finish())
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'w>, Fault> {
        self.collection(Kind::Sequence, "")
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'w>, Fault> {
        self.collection(Kind::Map, "")
    }

    fn collect_seq<I>(self, elements: I) -> Result<Hashes, Fault>
    where
        I: IntoIterator<Item: Serialize>,
    {
        let source = type_name::<I>();
        let mut compound = self.collection(Kind::Sequence, source)?;
        let is_ordered = compound.place.is_stored
            && (source.starts_with("&alloc::vec::Vec<")
                || source.starts_with("&alloc::collections::vec_deque::VecDeque<"));
        for element in elements {
            compound.sum.add(compound.walk.hash(compound.place, &element)?);
            if is_ordered {
                compound.sum.exact = mix(compound.sum.exact, 0);
            }
        }
        Ok(compound.finish())
    }

    fn collect_map<K: Serialize, V: Serialize, I>(self, entries: I) -> Result<Hashes, Fault>
    where
        I: IntoIterator<Item = (K, V)>,
    {
        let mut compound = self.collection(Kind::Map, type_name::<I>())?;
        entries.into_iter().try_for_each(|(key, value)| compound.serialize_entry(&key, &value))?;
        Ok(compound.finish())
    }

    /// The length is a label, because a release can add an element that has a default.
    fn serialize_tuple(self, len: usize) -> Result<Compound<'w>, Fault> {
        self.walk.nodes[self.place.node].labels.insert(len as u64);
        self.compound(Kind::Tuple)
    }

    fn serialize_tuple_struct(self, _: Name, len: usize) -> Result<Compound<'w>, Fault> {
        self.serialize_tuple(len)
    }

    #[inline]
    fn serialize_struct(self, _: Name, _: usize) -> Result<Compound<'w>, Fault> {
        self.compound(Kind::Struct)
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        name: Name,
        len: usize,
    ) -> Result<Compound<'w>, Fault> {
        let compound = self.variant(Kind::Tuple, name)?;
        compound.walk.nodes[compound.place.node].labels.insert(len as u64);
        Ok(compound)
    }

    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        name: Name,
        _: usize,
    ) -> Result<Compound<'w>, Fault> {
        self.variant(Kind::Struct, name)
    }
}

/// Implements serde's compound traits with the given methods.
macro_rules! compound {
    ($($trait:ident),+ => $methods:tt) => {$(compound!(@one $trait $methods);)+};
    (@one $trait:ident { $($methods:tt)* }) => {
        impl ser::$trait for Compound<'_> {
            type Ok = Hashes;
            type Error = Fault;

            $($methods)*

            #[inline]
            fn end(self) -> Result<Hashes, Fault> {
                Ok(self.finish())
            }
        }
    };
}

compound!(SerializeSeq => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.walk.hash(self.place, value).map(|hashes| self.sum.add(hashes))
    }
});

compound!(SerializeTuple => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.push(value)
    }
});

compound!(SerializeTupleStruct, SerializeTupleVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.push(value)
    }
});

compound!(SerializeStruct, SerializeStructVariant => {
    #[inline]
    fn serialize_field<T>(&mut self, name: Name, value: &T) -> Result<(), Fault>
    where
        T: Serialize + ?Sized,
    {
        let child = self.walk.child(self.place.node, name);
        let place = Place { node: child.unwrap_or(self.place.node), ..self.place };
        let hashes = self.walk.hash_part(place, value)?;

        let name = if let Some(child) = child {
            self.record(child, hashes);
            self.walk.nodes[child].name
        } else {
            hash_bytes(name.as_bytes())
        };
        self.sum.exact = self.sum.exact.wrapping_add(mix(name, hashes.exact));
        Ok(())
    }

    fn skip_field(&mut self, name: Name) -> Result<(), Fault> {
        self.walk.child(self.place.node, name);
        Ok(())
    }
});

compound!(SerializeMap => {
    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Fault> {
        self.walk.hash(self.place, key).map(|key| self.key = key)
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        let place = Place { keys: mix(self.place.keys, self.key.portable), ..self.place };
        self.walk.hash(place, value).map(|value| self.sum.add(self.key.then(value)))
    }
});
