//! Small files that describe the release which last ran on a directory.
//!
//! # Invariants
//!
//! - A start that is refused, at whichever stage, writes none of them.

use std::io;

use paxos_storage::atomic::{Access, Fsync, write_atomically};

use super::StateDir;

impl StateDir {
    /// Returns whether a start has begun, and has not succeeded.
    #[cfg(feature = "tables")]
    pub(crate) fn awaits_start(&self) -> bool {
        self.status().records.is_some()
    }

    /// Replaces a file, at once or when the current start succeeds. Blocks on the disk.
    #[cfg(feature = "tables")]
    pub(crate) fn record(&self, name: &'static str, text: &str) -> io::Result<()> {
        if let Some(waiting) = &mut self.status().records {
            waiting.push((name, text.to_owned()));
            return Ok(());
        }
        self.write_record(name, text)
    }

    /// Blocks on the disk.
    pub(super) fn write_waiting_records(&self) {
        // The lock keeps a later record from being written first.
        let mut status = self.status();
        let waiting = status.records.take().unwrap_or_default();
        let written = waiting.iter().try_for_each(|(name, text)| self.write_record(name, text));
        drop(status);

        if let Err(error) = written {
            self.report(&error);
        }
    }

    fn write_record(&self, name: &str, text: &str) -> io::Result<()> {
        let path = self.join(name);
        let temporary = path.with_extension("tmp");
        let access = Access::Mode(0o600);
        write_atomically(&path, &temporary, &[text.as_bytes()], access, Fsync::FileAndDirectory)
    }
}
