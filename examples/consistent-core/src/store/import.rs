//! Builds a store from the keys and leases of another one, such as a running etcd.

use crate::store::Store;
use crate::store::entry::{KeyValue, LeaseId, Revision};
use crate::store::history::History;

impl Store {
    /// Returns a store that is at `revision`, is compacted there, and has these leases, each given
    /// with its TTL, and entries.
    ///
    /// `revision` must be later than the source's. A watch may start at it, and the entries do not
    /// show what the source's last revision deleted.
    pub(crate) fn imported(
        revision: Revision,
        leases: impl IntoIterator<Item = (LeaseId, i64)>,
        entries: impl IntoIterator<Item = KeyValue>,
    ) -> Result<Self, String> {
        let mut store = Self { history: History::starting_at(revision), ..Self::default() };
        for (id, ttl) in leases {
            let granted = store.leases.grant(id, ttl);
            granted.map_err(|_| format!("lease {:x} is invalid or appears twice", id.0))?;
        }

        for entry in entries {
            if let Some(problem) = store.problem_with(&entry) {
                return Err(format!("key \"{}\" {problem}", entry.key.escape_ascii()));
            }
            store.leases.move_key(&entry.key, LeaseId::NONE, entry.lease);
            store.history.restore_entry(entry);
        }
        Ok(store)
    }

    fn problem_with(&self, entry: &KeyValue) -> Option<&'static str> {
        if entry.key.is_empty() {
            Some("is empty")
        } else if self.history.latest(&entry.key).is_some() {
            Some("appears twice")
        } else if entry.created > entry.modified || entry.modified >= self.revision() {
            Some("has revisions that are out of order")
        } else if entry.lease != LeaseId::NONE && self.lease(entry.lease).is_none() {
            Some("is attached to a lease that does not exist")
        } else {
            None
        }
    }
}
