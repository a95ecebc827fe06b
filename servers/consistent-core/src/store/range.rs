//! Range reads: filtering, sorting and limits.

use serde::{Deserialize, Serialize};

use crate::store::entry::{KeyValue, Revision};
use crate::store::span::Span;

/// A range read.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Range {
    pub(crate) span: Span,
    /// The revision to read at. `None` means the latest.
    pub(crate) at: Option<Revision>,
    /// Maximum number of entries to return.
    pub(crate) limit: Option<usize>,
    /// `None` means ascending by key.
    pub(crate) sort: Option<Sort>,
    pub(crate) wanted: Wanted,
    /// Filters on the create revision and, below, on the mod revision.
    pub(crate) created: Within,
    pub(crate) modified: Within,
}

/// The data to return for each key.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Wanted {
    Entries,
    /// Entries without their values.
    Keys,
    /// Only the number of keys.
    Count,
}

/// The order of the returned entries.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Sort {
    pub(crate) by: By,
    pub(crate) direction: Direction,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum By {
    Key,
    Version,
    Created,
    Modified,
    Value,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Direction {
    Rising,
    Falling,
}

/// An inclusive range of revisions. Zero means unbounded.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Within {
    pub(crate) min: Revision,
    pub(crate) max: Revision,
}

impl Within {
    fn holds(self, revision: Revision) -> bool {
        revision >= self.min && (self.max == Revision::default() || revision <= self.max)
    }
}

/// The result of a range read.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct RangeResult {
    /// The latest revision at the time of the read, whichever revision was requested.
    pub(crate) revision: Revision,
    pub(crate) entries: Vec<KeyValue>,
    /// Whether the limit cut off some entries.
    pub(crate) more: bool,
    /// Number of keys in the span, ignoring the limit and the revision filters.
    pub(crate) count: i64,
}

impl RangeResult {
    /// Builds the result from the span's entries, which must be in key order. `count` returns their
    /// number, and is called only if they are not all read.
    pub(crate) fn choose<'a>(
        range: &Range,
        revision: Revision,
        mut found: impl Iterator<Item = &'a KeyValue>,
        count: impl FnOnce() -> usize,
    ) -> Self {
        if range.wanted == Wanted::Count {
            return Self { revision, entries: Vec::new(), more: false, count: number(count()) };
        }

        // One entry beyond the limit shows that there are more. Sorting needs all entries.
        let limit = range.limit.unwrap_or(usize::MAX);
        let kept = if range.sort.is_some() { usize::MAX } else { limit.saturating_add(1) };
        let mut chosen = Vec::new();
        let mut read = 0;
        while chosen.len() < kept
            && let Some(entry) = found.next()
        {
            read += 1;
            if range.created.holds(entry.created) && range.modified.holds(entry.modified) {
                chosen.push(entry);
            }
        }

        let count = if chosen.len() < kept { read } else { count() };
        if let Some(sort) = range.sort {
            chosen.sort_by(|one, other| sort.compare(one, other));
        }

        let more = chosen.len() > limit;
        chosen.truncate(limit);

        let given = |entry: &KeyValue| match range.wanted {
            Wanted::Keys => KeyValue { value: bytes::Bytes::new(), ..entry.clone() },
            Wanted::Entries | Wanted::Count => entry.clone(),
        };
        let entries = chosen.into_iter().map(given).collect();
        Self { revision, entries, more, count: number(count) }
    }
}

impl Sort {
    fn compare(self, one: &KeyValue, other: &KeyValue) -> std::cmp::Ordering {
        let order = match self.by {
            By::Key => one.key.cmp(&other.key),
            By::Version => one.version.cmp(&other.version),
            By::Created => one.created.cmp(&other.created),
            By::Modified => one.modified.cmp(&other.modified),
            By::Value => one.value.cmp(&other.value),
        };

        match self.direction {
            Direction::Rising => order,
            Direction::Falling => order.reverse(),
        }
    }
}

/// Converts a count to etcd's integer type.
pub(crate) fn number(count: usize) -> i64 {
    i64::try_from(count).expect("a count in memory fits 63 bits")
}
