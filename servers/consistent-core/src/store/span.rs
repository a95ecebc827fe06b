//! Key ranges, as given by a request's `key` and `range_end`.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One key, or a contiguous range of keys in byte order.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Span {
    One(Bytes),
    /// A half-open range. Empty unless the end is above the start.
    Between(Bytes, Bytes),
    /// This key and all above it.
    From(Bytes),
}

impl Span {
    /// Follows etcd: an empty `range_end` selects one key, and `\0` means no upper bound. For a
    /// prefix, clients pass the prefix with its last byte incremented.
    pub(crate) fn new(key: Bytes, range_end: Bytes) -> Self {
        match &range_end[..] {
            [] => Self::One(key),
            [0] => Self::From(key),
            _ => Self::Between(key, range_end),
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one == key,
            Self::Between(first, end) => key >= &first[..] && key < &end[..],
            Self::From(first) => key >= &first[..],
        }
    }

    pub(crate) fn first(&self) -> &Bytes {
        match self {
            Self::One(key) | Self::Between(key, _) | Self::From(key) => key,
        }
    }

    /// Returns bounds that are valid for a sorted map, which rejects an end below the start.
    pub(crate) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let first = &self.first()[..];
        let end = match self {
            Self::One(_) => Bound::Included(first),
            Self::Between(_, end) if end[..] > *first => Bound::Excluded(&end[..]),
            // The empty key never exists, so this matches nothing.
            Self::Between(..) => return (Bound::Included(&[]), Bound::Included(&[])),
            Self::From(_) => Bound::Unbounded,
        };
        (Bound::Included(first), end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn between(first: &'static str, end: &'static str) -> Span {
        Span::new(Bytes::from_static(first.as_bytes()), Bytes::from_static(end.as_bytes()))
    }

    #[test]
    fn range_end_selects_the_keys() {
        let keys = ["a", "b", "ba", "c", "d"];
        let held = |span: &Span| {
            let held = keys.into_iter().filter(|key| span.contains(key.as_bytes()));
            held.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(held(&between("b", "")), "b");
        assert_eq!(held(&between("b", "c")), "b ba");
        assert_eq!(held(&between("b", "\0")), "b ba c d");
        assert_eq!(held(&between("\0", "\0")), "a b ba c d");
        assert_eq!(held(&between("c", "b")), "");
    }
}
