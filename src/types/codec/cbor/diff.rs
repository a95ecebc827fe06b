//! Compares two encoded values, ignoring the order of arrays and maps: a hash set is an array.

use std::collections::{BTreeMap, HashMap, HashSet};

use ciborium_ll::Header;

use super::item::Item;

/// A map with more entries is taken for a collection, not for a struct.
const FIELDS_MAX: usize = 256;
const EMPTY_MAP: Item<'static> = Item(&[0xa0]);

/// A value, and its counterpart in the other encoding.
#[derive(Clone, Copy)]
pub(super) struct Pair<'a> {
    /// The innermost text key above the value, or `self`.
    pub(super) name: &'a str,
    pub(super) before: Item<'a>,
    pub(super) after: Item<'a>,
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Difference {
    /// `before` is the value of a text key that the map `after` lacks.
    Missing,
    /// A collection has fewer elements.
    Shorter,
    /// A struct has another number of fields, or a collection has more elements.
    Resized,
    /// A scalar has another value, or a value has another type.
    Changed,
}

type Entry<'a> = (Item<'a>, Item<'a>);

/// An iterator over the differences between two values.
pub(super) struct Diff<'a> {
    /// The names of the fields that are not compared.
    skipped: &'a [String],
    pending: Vec<Pair<'a>>,
    found: Vec<(Difference, Pair<'a>)>,
}

impl<'a> Iterator for Diff<'a> {
    type Item = (Difference, Pair<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        while self.found.is_empty() {
            let pair = self.pending.pop()?;
            self.compare(pair);
        }
        self.found.pop()
    }
}

impl<'a> Diff<'a> {
    pub(super) fn new(before: &'a [u8], after: &'a [u8], skipped: &'a [String]) -> Self {
        let mut diff = Self { skipped, pending: Vec::new(), found: Vec::new() };
        diff.push("self", Item(before), Item(after));
        diff
    }

    fn is_skipped(&self, name: &str) -> bool {
        self.skipped.iter().any(|skipped| skipped == name)
    }

    fn push(&mut self, name: &'a str, before: Item<'a>, after: Item<'a>) {
        if before != after && before.identity() != after.identity() && !self.is_skipped(name) {
            self.pending.push(Pair { name, before, after });
        }
    }

    fn compare(&mut self, pair: Pair<'a>) {
        match (pair.before.header(), pair.after.header()) {
            (Header::Array(_), Header::Array(_)) => self.compare_arrays(pair),
            (Header::Map(_), Header::Map(_)) => self.compare_maps(pair),
            (Header::Float(before), Header::Float(after)) if before.is_nan() && after.is_nan() => {}
            // A variant that had fields.
            (Header::Map(Some(1)), Header::Text(_)) => {
                self.found.push((Difference::Changed, pair));
                for (_, fields) in pair.before.entries() {
                    self.push(pair.name, fields, EMPTY_MAP);
                }
            }
            _ => self.found.push((Difference::Changed, pair)),
        }
    }

    fn compare_arrays(&mut self, pair: Pair<'a>) {
        let entries = |array: Item<'a>| array.children().map(|child| (EMPTY_MAP, child)).collect();
        self.compare_elements(pair, entries(pair.before), entries(pair.after));
    }

    /// Compares the elements of a collection, which no key identifies.
    fn compare_elements(
        &mut self,
        pair: Pair<'a>,
        mut before: Vec<Entry<'a>>,
        mut after: Vec<Entry<'a>>,
    ) {
        if after.len() != before.len() {
            let is_shorter = after.len() < before.len();
            let difference = if is_shorter { Difference::Shorter } else { Difference::Resized };
            return self.found.push((difference, pair));
        }

        align(&mut before, &mut after);
        for (before, after) in before.into_iter().zip(after) {
            self.push(pair.name, before.0, after.0);
            self.push(pair.name, before.1, after.1);
        }
    }

    fn compare_maps(&mut self, pair: Pair<'a>) {
        let mut unmatched: HashMap<_, _> =
            pair.after.entries().map(|entry| (entry.0.identity(), entry)).collect();
        let mut missing = Vec::new();
        let mut len = 0;
        for (key, value) in pair.before.entries() {
            len += 1;
            match unmatched.remove(&key.identity()) {
                Some((_, after)) => self.push(key.text().unwrap_or(pair.name), value, after),
                None => missing.push((key, value)),
            }
        }
        let mut added: Vec<_> = unmatched.into_values().collect();
        added.sort_by_key(|(key, _)| key.0.as_ptr());

        let has_names = missing.iter().chain(&added).all(|(key, _)| key.text().is_some());
        if len > FIELDS_MAX || !has_names {
            return self.compare_elements(pair, missing, added);
        }
        if missing.len() != added.len() {
            self.found.push((Difference::Resized, pair));
        }
        for (key, before) in missing {
            let Some(name) = key.text().filter(|name| !self.is_skipped(name)) else { continue };
            self.found.push((Difference::Missing, Pair { name, before, after: pair.after }));
            if let Some(after) = renamed(before, &added) {
                self.push(name, before, after);
            }
        }
    }
}

/// Sorts both lists by the scalars that are equally frequent in both. An element then has the index
/// of its counterpart, also if it has gained or lost a field.
fn align<'a>(before: &mut [Entry<'a>], after: &mut [Entry<'a>]) {
    let mut surplus = HashMap::<u64, i64>::new();
    for (entries, step) in [(&*before, 1), (&*after, -1)] {
        for item in entries.iter().flat_map(|(key, value)| [key, value]) {
            item.hash_scalars(|hash| *surplus.entry(hash).or_default() += step);
        }
    }

    let signature = |(key, value): &Entry<'a>| {
        let mut sum = 0_u64;
        for item in [key, value] {
            item.hash_scalars(|hash| sum = sum.wrapping_add(hash * u64::from(surplus[&hash] == 0)));
        }
        sum
    };
    before.sort_by_cached_key(signature);
    after.sort_by_cached_key(signature);
}

/// Returns the added field that most resembles the missing array or map `before`, if any does.
fn renamed<'a>(before: Item<'a>, added: &[Entry<'a>]) -> Option<Item<'a>> {
    let is_array = matches!(before.header(), Header::Array(_));
    if added.is_empty() || !is_array && !matches!(before.header(), Header::Map(_)) {
        return None;
    }
    let mut scalars = Vec::new();
    before.hash_scalars(|hash| scalars.push(hash));
    scalars.sort_unstable();

    let scored = added.iter().filter_map(|(_, after)| {
        // A shorter array may be one part of a field that was split.
        if is_array && after.header() != before.header() {
            return None;
        }
        let mut shared = 0_usize;
        after.hash_scalars(|hash| shared += usize::from(scalars.binary_search(&hash).is_ok()));
        (shared > 0).then_some((after.0.len() == before.0.len(), shared, *after))
    });
    scored.max_by_key(|(is_same_size, shared, _)| (*is_same_size, *shared)).map(|(.., after)| after)
}

/// Returns the path of a value that differs, unless the two differ only in order.
#[cfg(feature = "sim")]
pub(crate) fn first_path(before: &[u8], after: &[u8]) -> Option<String> {
    let (_, pair) = Diff::new(before, after, &[]).next()?;
    Some(Item(before).path_to(Item(before).range_of(pair.before).start))
}

/// Returns the path of a number or a field's scalar in `before` that occurs nowhere in `after`.
pub(crate) fn missing_value(before: &[u8], after: &[u8]) -> Option<String> {
    let present: HashSet<_> = Item(after).data().into_iter().collect();
    let missing = Item(before).data().into_iter().find(|value| !present.contains(value))?;
    Some(Item(before).path_to(Item(before).range_of(missing).start))
}

/// The fields that a value gained when another type read it: where each starts and ends.
pub(crate) struct Added(BTreeMap<usize, usize>);

impl Added {
    pub(crate) fn between(stored: &[u8], converted: &[u8]) -> Self {
        let is_missing = |(difference, pair)| (difference == Difference::Missing).then_some(pair);
        let has_lost_field = Diff::new(stored, converted, &[]).find_map(is_missing).is_some();

        // Data that has appeared while a field has gone may be that field under a new name.
        let added = Diff::new(converted, stored, &[])
            .filter_map(is_missing)
            .filter(|pair: &Pair<'_>| !has_lost_field || pair.before.is_empty())
            .map(|pair| Item(converted).range_of(pair.before));
        Self(added.map(|range| (range.start, range.end)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the path of a value outside these fields in which `other` differs from `converted`.
    pub(crate) fn first_other_path(&self, converted: &[u8], other: &[u8]) -> Option<String> {
        let is_added = |at| self.0.range(..=at).next_back().is_some_and(|(_, end)| at < *end);
        Diff::new(converted, other, &[])
            .map(|(_, pair)| Item(converted).range_of(pair.before).start)
            .find(|start| !is_added(*start))
            .map(|start| Item(converted).path_to(start))
    }
}
