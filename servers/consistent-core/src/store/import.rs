//! Builds a store from the keys and leases of another one, such as a running etcd or a backup.

use bytes::Bytes;

use crate::store::Store;
use crate::store::attributes::IMPORTED_AT;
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

    /// Lets the next [`Store::raise_revision`] keep the revision, because no write has been lost.
    pub(crate) fn mark_as_imported(&mut self) {
        self.attributes.set(IMPORTED_AT, Some(self.revision_bytes()));
    }

    /// Continues at `floor` or above. Clients may have seen revisions that a restore has lost, so
    /// those up to the floor count as compacted: their watches end, and they read again.
    pub(crate) fn raise_revision(&mut self, floor: Revision) {
        let revision = self.revision_bytes();
        let is_imported = self.attributes.under(IMPORTED_AT).any(|(_, at)| *at == revision);
        self.attributes.set(IMPORTED_AT, None);
        if !is_imported {
            self.history.skip_to(floor.max(self.revision().next()));
        }
    }

    fn revision_bytes(&self) -> Bytes {
        self.revision().0.to_string().into()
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
