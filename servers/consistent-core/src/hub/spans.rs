//! Finds the spans that contain a key, without looking at the others.
//!
//! A span is filed under a prefix that all of its keys share. A lookup tries only the prefixes of
//! the key whose lengths are in use.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use crate::store::span::Span;

/// A set of spans, each with a unique id.
#[derive(Debug)]
pub(super) struct SpanIndex<Id> {
    /// By the length of the prefix, then by the prefix. No inner map is empty.
    filed: BTreeMap<usize, HashMap<Bytes, BTreeMap<Id, Span>>>,
}

impl<Id> Default for SpanIndex<Id> {
    fn default() -> Self {
        Self { filed: BTreeMap::new() }
    }
}

fn shared_prefix(span: &Span) -> Bytes {
    match span {
        Span::One(key) => key.clone(),
        Span::From(_) => Bytes::new(),
        Span::Between(first, end) => {
            let common = first.iter().zip(end).take_while(|(one, other)| one == other).count();
            // The range of a prefix ends at that prefix with its last byte incremented.
            let is_prefix = matches!(
                (first.get(common), &end[common..]),
                (Some(byte), [last]) if byte.checked_add(1) == Some(*last)
            );
            first.slice(..common + usize::from(is_prefix))
        }
    }
}

impl<Id: Copy + Ord> SpanIndex<Id> {
    pub(super) fn is_empty(&self) -> bool {
        self.filed.is_empty()
    }

    pub(super) fn insert(&mut self, span: Span, id: Id) {
        let prefix = shared_prefix(&span);
        self.filed.entry(prefix.len()).or_default().entry(prefix).or_default().insert(id, span);
    }

    pub(super) fn remove(&mut self, span: &Span, id: Id) {
        let prefix = shared_prefix(span);
        let Some(prefixes) = self.filed.get_mut(&prefix.len()) else { return };
        let Some(spans) = prefixes.get_mut(&prefix) else { return };
        spans.remove(&id);

        if spans.is_empty() {
            prefixes.remove(&prefix);
        }
        if prefixes.is_empty() {
            self.filed.remove(&prefix.len());
        }
    }

    fn candidates(&self, key: &[u8]) -> impl Iterator<Item = (&Id, &Span)> {
        let lengths = self.filed.range(..=key.len());
        lengths.filter_map(|(len, prefixes)| prefixes.get(&key[..*len])).flatten()
    }

    /// Returns the ids of the spans that contain `key`.
    pub(super) fn containing(&self, key: &[u8]) -> impl Iterator<Item = Id> {
        self.candidates(key).filter(|(_, span)| span.contains(key)).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        vec(select(vec![0, 1, 2, 254, 255]), 0..4).prop_map(Bytes::from)
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn lookup_matches_a_scan(ends in vec((key(), key()), 0..40), keys in vec(key(), 20)) {
            let spans: Vec<_> = ends.into_iter().map(|(key, end)| Span::new(key, end)).collect();
            let mut index = SpanIndex::default();
            spans.iter().enumerate().for_each(|(id, span)| index.insert(span.clone(), id));
            for key in keys {
                let mut found: Vec<_> = index.containing(&key).collect();
                found.sort_unstable();
                let scanned = (0..spans.len()).filter(|id| spans[*id].contains(&key));
                prop_assert_eq!(found, scanned.collect::<Vec<_>>());
            }
            spans.iter().enumerate().for_each(|(id, span)| index.remove(span, id));
            prop_assert!(index.is_empty());
        }
    }

    #[test]
    fn lookup_does_not_look_at_other_prefixes_or_keys() {
        let mut index = SpanIndex::default();
        for id in 0..1000 {
            index.insert(Span::new(format!("/a/{id}/").into(), format!("/a/{id}0").into()), id);
            index.insert(Span::One(format!("/b/{id:03}").into()), id);
        }

        assert_eq!(index.candidates(b"/a/17/x").count(), 1);
        assert_eq!(index.candidates(b"/b/017").count(), 1);
        assert_eq!(index.candidates(b"/a/x").count(), 0);
    }
}
