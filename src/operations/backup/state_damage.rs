//! Finds the damage in a stopped replica's on-disk state, before a recovery uses it. Blocks on the
//! disk.

use std::path::{Path, PathBuf};

use crate::operations::backup::checksums::{Checksums, Prefix};
use crate::operations::backup::state_files::StoredState;

/// What is wrong with a state directory. Files without a recorded checksum are not read.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateDamage {
    /// The files that differ from their recorded prefixes.
    pub(crate) files: Vec<(PathBuf, Prefix)>,
    /// Why the state as a whole cannot be used.
    pub(crate) whole: Option<String>,
}

pub(crate) fn describe_file(path: &Path) -> String {
    format!("{} is missing, or does not match its checksum", path.display())
}

impl StateDamage {
    pub(crate) fn of(state: &StoredState) -> Self {
        let StoredState::Managed(dir) = state else { return Self::default() };
        let files =
            Checksums::read(dir).0.into_iter().map(|(name, prefix)| (dir.join(name), prefix));
        let files = files.filter(|(path, prefix)| !prefix.matches(path)).collect();
        Self { files, whole: Self::of_tables(dir) }
    }

    #[cfg(not(feature = "tables"))]
    fn of_tables(dir: &Path) -> Option<String> {
        if paxos_env::fs::is_present(dir.join(super::state_files::TABLES)) {
            tracing::warn!("verifying the tables in {} needs the feature `tables`", dir.display());
        }
        None
    }

    pub(crate) fn descriptions(&self) -> impl Iterator<Item = String> {
        self.whole.clone().into_iter().chain(self.files.iter().map(|(path, _)| describe_file(path)))
    }
}
