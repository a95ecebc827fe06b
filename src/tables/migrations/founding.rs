//! Records that a new group needs no migration up to its first level. Rule W7.
//!
//! # Invariants
//!
//! - The record depends only on the log and the rows, so all releases write the same one.

use bytes::Bytes;

use crate::tables::api::progress::{PROGRESS, Phase, Progress};
use crate::tables::api::schema::Schema;
use crate::tables::api::transaction::Transaction;
use crate::tables::api::view::View;

/// The name of the note with the level up to which all migrations count as ended.
pub(crate) const FOUNDED: &str = "paxos:founded";

/// Returns the payload of the entry: the name and the level of each listed migration.
pub(crate) fn entry(schema: &Schema) -> Bytes {
    let listed = schema.listed_migrations().map(|listed| (listed.migration.name(), listed.level));
    postcard::to_vec(&listed.collect::<Vec<_>>()).expect("it is plain data").into()
}

/// Returns the level in that note.
pub(crate) fn level_in(note: &Progress) -> Option<u32> {
    Some(u32::from_le_bytes(note.cursor.as_deref()?.try_into().ok()?))
}

impl View {
    pub(crate) fn founded_level(&self) -> Option<u32> {
        level_in(&self.get(PROGRESS, FOUNDED)?)
    }
}

impl Transaction {
    /// Applies the entry. Returns the level up to which it has ended the migrations.
    pub(crate) fn found(&mut self, entry: &[u8]) -> u32 {
        // A migration of empty tables does nothing.
        let level = if self.state.summary.has_app_rows() { 0 } else { self.level };
        if self.founded_level().is_none_or(|earlier| earlier < level) {
            self.insert(PROGRESS, FOUNDED, &Progress::note(level.to_le_bytes().to_vec()));
            self.must_be_stored = true;
        }

        // The names tell these migrations from later ones, and release 0.1.6 knows only them.
        let listed: Vec<(&str, u32)> = postcard::from_bytes(entry).unwrap_or_default();
        for (name, _) in listed.into_iter().filter(|(_, own_level)| *own_level <= level) {
            if self.get(PROGRESS, name).is_none_or(|progress| progress.phase != Phase::Ended) {
                self.insert(PROGRESS, name, &Progress::ended());
                self.must_be_stored = true;
            }
        }
        level
    }
}
