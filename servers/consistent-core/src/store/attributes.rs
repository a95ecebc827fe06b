//! Named values outside the key space: alarms, and facts about members.
//!
//! They have no revisions and no history. A store without any has the image and the digest that
//! level 0 defines.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use server_kit::digest;

/// The prefix of the `NOSPACE` alarms. The id of the member that raised one follows, in decimal.
pub(crate) const NO_SPACE: &str = "alarm/nospace/";
/// The same for `CORRUPT` alarms. The front end enforces them, not the store.
pub(crate) const CORRUPT: &str = "alarm/corrupt/";
/// The revision of an import, until the member's first start.
pub(super) const IMPORTED_AT: &str = "imported-at";

#[derive(Clone, Debug, Default)]
pub(crate) struct Attributes {
    values: BTreeMap<String, Bytes>,
    /// Sum of the attributes' hashes.
    digest: u128,
}

impl Attributes {
    /// Sets an attribute, or removes it for `None`.
    pub(super) fn set(&mut self, name: &str, value: Option<Bytes>) {
        if let Some(old) = self.values.remove(name) {
            self.digest = self.digest.wrapping_sub(digest::entry(name.as_bytes(), &old));
        }
        if let Some(value) = value {
            self.digest = self.digest.wrapping_add(digest::entry(name.as_bytes(), &value));
            self.values.insert(name.to_owned(), value);
        }
    }

    /// Returns the attributes whose names start with `prefix`, without that prefix.
    pub(crate) fn under(&self, prefix: &str) -> impl Iterator<Item = (&str, &Bytes)> {
        let from = self.values.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, value)))
    }

    pub(super) fn digest(&self) -> Option<u128> {
        (!self.values.is_empty()).then_some(self.digest)
    }
}
