//! What an elastic catalog knows about each host.

use serde::{Deserialize, Serialize};

use super::Catalog;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(in crate::service) struct Roster {}

impl Catalog {
    /// Returns whether the rules of library level 1 apply. Until then, the catalog places groups and
    /// serializes itself exactly as release 3a366149 does.
    pub(in crate::service) fn is_elastic(&self) -> bool {
        self.roster.is_some()
    }

    pub(super) fn upgrade(&mut self) {
        self.roster.get_or_insert_default();
        self.allow_returns();
        self.complete_targets(&[]);
    }
}
