//! Finds the data that decoding drops, by comparing the bytes with those of the decoded copy.
//!
//! A field that the copy lacks may only have been renamed, and a text that differs may only have
//! been normalized. A *probe* decides: if the copy is the same with nonsense in that place, the type
//! does not read it. That holds for every serde attribute.

use std::collections::HashMap;
use std::panic::catch_unwind;

use ciborium_ll::Header;
use serde::{Serialize, de::DeserializeOwned};

use super::diff::{Diff, Difference, Pair};
use super::item::Item;
use super::{Histogram, append, reader};
use crate::types::codec::CodecError;

/// `["\0", -1]`, which hardly any type accepts.
const OTHER_VALUE: &[u8] = &[0x82, 0x61, 0x00, 0x20];
/// `"\0"`, which names no variant.
const OTHER_TEXT: &[u8] = &[0x61, 0x00];

/// A probe decodes everything. A missing field beyond this limit counts as dropped.
const FIELD_PROBES_MAX: usize = 256;
/// Changed values are probed until this many bytes are decoded. The rest count as read.
const VALUE_PROBE_BYTES: usize = 4 << 20;
const VALUE_PROBES_MIN: usize = 4;
const VALUE_PROBES_MAX: usize = 64;
/// The most fields that are reported.
const LOSSES_MAX: usize = 8;
const NAME_CHARS_MAX: usize = 100;

/// A field whose data is dropped.
#[derive(Debug)]
pub(crate) struct Loss {
    pub(crate) name: String,
    /// The path of one occurrence.
    pub(crate) path: String,
}

/// Returns the fields of `bytes` that hold data which the decoded `copy` lacks, except those in and
/// below the `allowed` fields.
pub(crate) fn dropped<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    copy: &T,
    allowed: &[String],
    nesting_max: usize,
) -> Result<Vec<Loss>, CodecError> {
    let mut rewritten = Vec::with_capacity(bytes.len());
    append(copy, nesting_max, &mut rewritten)?;
    Ok(Search::new(bytes, &rewritten, reencode::<T>, nesting_max).dropped(allowed))
}

/// Returns the path of a value that differs in the decoded `copy` of freshly encoded `bytes`. A
/// text may change if the type reads it, and a second round trip changes nothing more.
#[cold]
pub(super) fn altered<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    copy: T,
    nesting_max: usize,
) -> Result<Option<String>, CodecError> {
    let mut rewritten = Vec::with_capacity(bytes.len());
    append(&copy, nesting_max, &mut rewritten)?;
    drop(copy);
    Ok(Search::new(bytes, &rewritten, reencode::<T>, nesting_max).altered())
}

type Reencode = fn(&[u8], usize) -> Option<Histogram>;

/// The type may panic on a probe's nonsense.
fn reencode<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    nesting_max: usize,
) -> Option<Histogram> {
    let histogram = catch_unwind(|| {
        let copy: T = reader::read(bytes, nesting_max).ok()?;
        let mut rewritten = Vec::with_capacity(bytes.len());
        append(&copy, nesting_max, &mut rewritten).ok().map(|()| Histogram::of(&rewritten))
    });
    histogram.ok().flatten()
}

struct Search<'a> {
    original: Item<'a>,
    rewritten: &'a [u8],
    histogram: Histogram,
    reencode: Reencode,
    nesting_max: usize,
    /// Whether a missing field is ignored, by its name and the names that the copy has in its place.
    fields: HashMap<(&'a str, Vec<Item<'a>>), bool>,
    /// Whether a changed value is ignored, by the value before and after.
    values: HashMap<(Item<'a>, Item<'a>), bool>,
}

impl<'a> Search<'a> {
    fn new(bytes: &'a [u8], rewritten: &'a [u8], reencode: Reencode, nesting_max: usize) -> Self {
        Self {
            original: Item(bytes),
            rewritten,
            histogram: Histogram::of(rewritten),
            reencode,
            nesting_max,
            fields: HashMap::new(),
            values: HashMap::new(),
        }
    }

    fn dropped(mut self, allowed: &'a [String]) -> Vec<Loss> {
        let mut losses: Vec<Loss> = Vec::new();
        if self.has_same_bytes() {
            return losses;
        }

        for (difference, pair) in Diff::new(self.original.0, self.rewritten, allowed) {
            let name = pair
                .name
                .char_indices()
                .nth(NAME_CHARS_MAX)
                .map_or(pair.name, |(end, _)| &pair.name[..end]);
            let is_known = losses.iter().any(|loss| loss.name == name);
            if !is_known && !pair.before.is_empty() && self.is_lost(difference, pair) {
                losses.push(Loss { name: name.to_owned(), path: self.path(pair) });
            }

            if losses.len() == LOSSES_MAX {
                break;
            }
        }
        losses.sort_by(|a, b| a.path.cmp(&b.path));
        losses
    }

    /// Returns whether two arrays or maps hold the same bytes in some order, whichever way their
    /// lengths are written.
    fn has_same_bytes(&self) -> bool {
        let copy = Item(self.rewritten);
        let content = |item: Item<'_>| match (item.header(), item.body()) {
            (Header::Array(None) | Header::Map(None), [content @ .., _])
            | (Header::Array(Some(_)) | Header::Map(Some(_)), content) => Histogram::of(content),
            _ => Histogram::of(item.0),
        };
        content(self.original) == content(copy)
    }

    fn altered(mut self) -> Option<String> {
        if Histogram::of(self.original.0) == self.histogram {
            return None;
        }

        let mut normalized = None;
        for (difference, pair) in Diff::new(self.original.0, self.rewritten, &[]) {
            let is_text = pair.before.text().and(pair.after.text()).is_some();
            let may_be_normalized = is_text || difference == Difference::Missing;
            if !may_be_normalized || self.is_lost(difference, pair) {
                return Some(self.path(pair));
            }
            normalized.get_or_insert(pair);
        }
        normalized.filter(|_| !self.decodes_to_copy(self.rewritten)).map(|pair| self.path(pair))
    }

    fn is_lost(&mut self, difference: Difference, pair: Pair<'a>) -> bool {
        match difference {
            Difference::Shorter => true,
            Difference::Resized => false,
            Difference::Missing => self.is_field_ignored(pair),
            Difference::Changed => is_rounded(pair) || self.is_value_ignored(pair),
        }
    }

    fn is_field_ignored(&mut self, pair: Pair<'a>) -> bool {
        let key = (pair.name, pair.after.entries().map(|(name, _)| name).collect());
        if let Some(is_ignored) = self.fields.get(&key) {
            return *is_ignored;
        }

        let is_ignored =
            self.fields.len() >= FIELD_PROBES_MAX || self.probe(pair.before, OTHER_VALUE);
        self.fields.insert(key, is_ignored);
        is_ignored
    }

    fn is_value_ignored(&mut self, pair: Pair<'a>) -> bool {
        let key = (pair.before, pair.after);
        if let Some(is_ignored) = self.values.get(&key) {
            return *is_ignored;
        }
        let probes = VALUE_PROBE_BYTES / self.original.0.len();
        if self.values.len() >= probes.clamp(VALUE_PROBES_MIN, VALUE_PROBES_MAX) {
            return false;
        }

        let other = if pair.before.text().is_some() { OTHER_TEXT } else { OTHER_VALUE };
        let is_ignored = self.probe(pair.before, other);
        self.values.insert(key, is_ignored);
        is_ignored
    }

    /// Returns whether the copy is the same with `other` in the place of `item`.
    fn probe(&self, item: Item<'a>, other: &[u8]) -> bool {
        let range = self.original.range_of(item);
        let bytes = self.original.0;
        self.decodes_to_copy(&[&bytes[..range.start], other, &bytes[range.end..]].concat())
    }

    fn decodes_to_copy(&self, bytes: &[u8]) -> bool {
        (self.reencode)(bytes, self.nesting_max).as_ref() == Some(&self.histogram)
    }

    fn path(&self, pair: Pair<'a>) -> String {
        self.original.path_to(self.original.range_of(pair.before).start)
    }
}

/// Returns whether a changed value is an `f64` that was read as an `f32`.
fn is_rounded(pair: Pair<'_>) -> bool {
    matches!(
        (pair.before.header(), pair.after.header()),
        (Header::Float(before), Header::Float(after))
            if f64::from(before as f32).to_bits() == after.to_bits()
    )
}

#[cfg(test)]
mod tests;
