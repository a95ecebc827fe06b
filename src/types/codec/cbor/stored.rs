//! Encodes a value that is stored by itself, with a hash on which releases agree.
//!
//! The hash leaves out the order of maps and sets, and every field that holds its default, so a new
//! field changes no hash until it is used. Serde does not tell defaults. A *probe* finds one by
//! decoding a value without that field. Hashes are stored, so the function must never change.

use core::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::catch_unwind;

use ciborium_ll::Header;
use serde::{Serialize, de::DeserializeOwned};

use super::fields::{hash_bytes, mix};
use super::item::Item;
use super::loss::{self, Loss};
use super::writer::{self, Form, Mark, Output};
use super::{Histogram, append, error, reader, scratch, verify};
use crate::types::codec::{CodecError, DEFAULT_NESTING_MAX};

/// A value may wrap the deepest command in a few levels of its own.
const NESTING_MAX: usize = DEFAULT_NESTING_MAX + 128;
/// A probe decodes the whole value, so structs that are deeper or wider than this get none.
const PROBED_DEPTH_MAX: usize = 8;
const PROBED_FIELDS_MAX: usize = 256;
const INLINE_FIELDS: usize = 8;
/// The most defaults that are remembered.
const DEFAULTS_MAX: usize = 1 << 14;
/// A longer string is hashed with CRC-32C, which is several times as fast.
const SHORT_BYTES_MAX: usize = 256;
/// The hash of null, false, zero and all that is empty.
const EMPTY: u64 = 0;

const OPEN_ARRAY: u8 = 0x9f;
const OPEN_MAP: u8 = 0xbf;
const BREAK: u8 = 0xff;

/// The hashes of the defaults that were probed in one type, by field.
#[derive(Debug, Default)]
pub(crate) struct Defaults(BTreeMap<u64, u64>);

/// Returns the encoding of `value`, which has been read back, and its hash. It may reuse the empty `buffer`.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(
    value: &T,
    defaults: &mut Defaults,
    buffer: Vec<u8>,
) -> Result<(Vec<u8>, u64), CodecError> {
    let marked = if let Some(marked) = with_byte_strings(value, buffer) {
        marked
    } else {
        let mut bytes = Vec::new();
        append(value, NESTING_MAX, &mut bytes)?;
        verify::<T>(&bytes, NESTING_MAX)?;
        rewrite::<T>(&bytes, Form::Array)
            .filter(|marked| reader::read::<T>(&marked.bytes, NESTING_MAX).is_ok())
            .ok_or_else(|| error::<T>("encode", "it does not always serialize alike"))?
    };

    let hash = marked.hash(defaults, rewrite::<T>);
    Ok((marked.bytes, hash))
}

/// Returns the value, and whether it may lack something that the bytes hold.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, bool), CodecError> {
    let read = reader::read_with_fidelity(bytes, NESTING_MAX);
    let (value, fidelity) = read.map_err(|fault| error::<T>("decode", fault))?;
    Ok((value, fidelity.has_loss || fidelity.is_buffered))
}

/// Returns the fields of `bytes` whose data `copy` lacks, except in and below the `allowed` ones.
pub(crate) fn dropped<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    copy: &T,
    allowed: &[String],
) -> Result<Vec<Loss>, CodecError> {
    loss::dropped(bytes, copy, allowed, NESTING_MAX)
}

fn with_byte_strings<T: Serialize + DeserializeOwned>(
    value: &T,
    mut buffer: Vec<u8>,
) -> Option<Marked> {
    scratch::with(|bytes| {
        let form = writer::write_in_form(value, Form::ByteString, NESTING_MAX, &mut *bytes).ok()?;
        let (copy, fidelity) = reader::read_with_fidelity::<T>(bytes, NESTING_MAX).ok()?;
        // An untagged enum could take the byte string for another variant.
        if form == Form::ByteString && fidelity.has_untyped_bytes {
            return None;
        }

        buffer.reserve_exact(bytes.len());
        let copy = Marked::of(&copy, Form::ByteString, buffer)?;
        (copy.bytes == *bytes || Histogram::of(&copy.bytes) == Histogram::of(bytes)).then_some(copy)
    })
}

type Rewrite = fn(&[u8], Form) -> Option<Marked>;

/// Decodes and encodes again. The type may panic without the field that a probe omits.
fn rewrite<T: Serialize + DeserializeOwned>(bytes: &[u8], form: Form) -> Option<Marked> {
    let rewrite = || {
        Marked::of(
            &reader::read::<T>(bytes, NESTING_MAX).ok()?,
            form,
            Vec::with_capacity(bytes.len()),
        )
    };
    catch_unwind(rewrite).ok().flatten()
}

/// An encoded value, with the distinctions that CBOR does not make.
struct Marked {
    bytes: Vec<u8>,
    form: Form,
    /// By ascending offset.
    marks: Vec<(usize, Mark)>,
}

impl Marked {
    fn of<T: Serialize>(value: &T, form: Form, bytes: Vec<u8>) -> Option<Self> {
        let marked = RefCell::new(Self { bytes, form, marks: Vec::new() });
        let observer = |mark| {
            if !matches!(mark, Mark::Type(_)) {
                let marked = &mut *marked.borrow_mut();
                marked.marks.push((marked.bytes.len(), mark));
            }
        };

        let output = Output(|bytes: &[u8]| marked.borrow_mut().bytes.extend_from_slice(bytes));
        writer::write_observed(value, form, NESTING_MAX, output, Some(&observer)).ok()?;
        Some(marked.into_inner())
    }

    fn mark_of(&self, item: Item<'_>) -> Option<Mark> {
        let offset = Item(&self.bytes).range_of(item).start;
        let index = self.marks.binary_search_by_key(&offset, |(offset, _)| *offset).ok()?;
        Some(self.marks[index].1)
    }

    fn hash(&self, defaults: &mut Defaults, rewrite: Rewrite) -> u64 {
        if defaults.0.len() > DEFAULTS_MAX {
            defaults.0.clear();
        }
        self.walk(&mut |field| {
            let probe = || self.probe(field, rewrite).unwrap_or(EMPTY);
            *defaults.0.entry(field.id).or_insert_with(probe)
        })
    }

    fn walk(&self, default_of: &mut dyn FnMut(Field<'_>) -> u64) -> u64 {
        Walk { marked: self, default_of, depth: 0 }.value(Item(&self.bytes), 0).portable
    }

    /// Returns the hash of a field's default, if it has one that is serialized.
    fn probe(&self, field: Field<'_>, rewrite: Rewrite) -> Option<u64> {
        // The copy's maps have another order, so sums stand in for the field's position.
        let tally = |omit| {
            let mut bytes = Vec::new();
            self.copy_around(Item(&self.bytes), field.name, omit, &mut bytes);

            let mut count = 0_usize;
            let mut sum = 0_u64;
            rewrite(&bytes, self.form)?.walk(&mut |other| {
                if other.id == field.id {
                    count += 1;
                    sum = sum.wrapping_add(other.hash);
                }
                EMPTY
            });
            Some((count, sum))
        };

        let (count_without, sum_without) = tally(true)?;
        let (count, sum) = tally(false)?;
        (count == count_without).then(|| sum_without.wrapping_sub(sum).wrapping_add(field.hash))
    }

    /// Copies `item`, with or without the field `name`. The sets and maps around that field keep no
    /// other element, because a default could make two equal.
    fn copy_around(&self, item: Item<'_>, name: Item<'_>, omit: bool, out: &mut Vec<u8>) {
        let holds_name = |item: &Item<'_>| item.0.as_ptr_range().contains(&name.0.as_ptr());
        if !holds_name(&item) || item == name {
            return out.extend_from_slice(item.0);
        }

        let is_map = matches!(item.header(), Header::Map(_));
        let keeps_others = !matches!(self.mark_of(item), Some(Mark::Map | Mark::Set));
        out.push(if is_map { OPEN_MAP } else { OPEN_ARRAY });
        for element in item.children().collect::<Vec<_>>().chunks(1 + usize::from(is_map)) {
            let is_omitted = omit && element[0].0.as_ptr() == name.0.as_ptr();
            if !is_omitted && (keeps_others || element.iter().any(holds_name)) {
                for child in element {
                    self.copy_around(*child, name, omit, out);
                }
            }
        }
        out.push(BREAK);
    }
}

/// One occurrence of a struct's field.
#[derive(Clone, Copy)]
struct Field<'a> {
    /// Equal for the occurrences that have the same default.
    id: u64,
    name: Item<'a>,
    /// The exact hash of its value.
    hash: u64,
}

#[derive(Clone, Copy, Default)]
struct Hashes {
    /// Without the fields that are empty.
    exact: u64,
    /// Without the fields that hold their defaults.
    portable: u64,
}

impl Hashes {
    fn combine(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        let exact = combine(self.exact, other.exact);
        Self { exact, portable: combine(self.portable, other.portable) }
    }
}

struct Walk<'a> {
    marked: &'a Marked,
    default_of: &'a mut dyn FnMut(Field<'_>) -> u64,
    /// The number of structs around the current value.
    depth: usize,
}

impl Walk<'_> {
    fn value(&mut self, item: Item<'_>, path: u64) -> Hashes {
        let mut hashes = Hashes::default();
        match (item.header(), self.marked.mark_of(item)) {
            (Header::Map(_), None) => return self.fields(item, path),
            (Header::Map(_), Some(mark)) => {
                for (key, value) in item.entries() {
                    let key = self.value(key, mix(path, 0));
                    let path = if mark == Mark::Variant { mix(path, key.exact) } else { path };
                    let entry = key.combine(self.value(value, path), mix);
                    hashes = hashes.combine(entry, u64::wrapping_add);
                }
            }
            (Header::Array(_), mark) => {
                let add = |sum: u64, element| sum.wrapping_add(mix(0, element));
                let combine = if mark == Some(Mark::Set) { add } else { mix };
                for element in item.children() {
                    hashes = hashes.combine(self.value(element, path), combine);
                }
            }
            _ => {
                hashes.exact = hash_scalar(item);
                hashes.portable = hashes.exact;
            }
        }
        hashes
    }

    fn fields(&mut self, item: Item<'_>, path: u64) -> Hashes {
        // Most structs have few fields, which then need no allocation.
        let mut rest = item.entries().fuse();
        let first: [_; INLINE_FIELDS] = core::array::from_fn(|_| rest.next());
        let rest: Vec<_> = rest.collect();
        let entries = first.iter().flatten().chain(&rest).copied();

        // The variants of a tagged or untagged enum share a path, but not their defaults.
        let variant = entries.clone().fold(path, |sum, (name, value)| {
            let is_tag = self.marked.mark_of(value) == Some(Mark::Tag);
            sum.wrapping_add(hash_bytes(if is_tag { value.0 } else { name.0 }))
        });
        let is_probed =
            self.depth < PROBED_DEPTH_MAX && INLINE_FIELDS + rest.len() <= PROBED_FIELDS_MAX;

        let mut hashes = Hashes::default();
        self.depth += 1;
        for (name, value) in entries {
            let name_hash = hash_bytes(name.0);
            let id = mix(variant, name_hash);
            let Hashes { exact, portable } = self.value(value, id);
            let field = Field { id, name, hash: exact };
            let default = if is_probed { (self.default_of)(field) } else { EMPTY };

            if exact != EMPTY {
                hashes.exact = hashes.exact.wrapping_add(mix(name_hash, exact));
            }
            if exact != default && (default != EMPTY || portable != EMPTY) {
                hashes.portable = hashes.portable.wrapping_add(mix(name_hash, portable));
            }
        }
        self.depth -= 1;
        hashes
    }
}

fn hash_scalar(item: Item<'_>) -> u64 {
    if item.is_empty() {
        EMPTY
    } else if matches!(item.header(), Header::Float(number) if number.is_nan()) {
        // Its sign and payload depend on the processor.
        u64::MAX
    } else if item.0.len() > SHORT_BYTES_MAX {
        mix(item.0.len() as u64, crc32c::crc32c(item.0).into())
    } else {
        hash_bytes(item.0)
    }
}
