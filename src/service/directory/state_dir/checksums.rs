//! Records the checksums of a state machine's append-only files.

use std::io;
use std::path::Path;

use paxos_env::fs;
use paxos_storage::atomic::{Access, Fsync, write_atomically};

use super::StateDir;
use crate::operations::backup::checksums::{CHECKSUMS, Checksums, is_plain};

/// The most that one call reads. Files from before the first record are covered over many calls.
const READ_BYTES_MAX: u64 = 64 << 20;
const TEMPORARY: &str = "paxos-checksums.new";

impl StateDir {
    /// Records checksums of files whose bytes never change, so that `paxosctl recover` can verify
    /// them, and take a damaged one from another survivor. Blocks on the disk.
    ///
    /// Call it after each sync, one call at a time. List every such file that is directly in this
    /// directory, with its durable length. It reads only the bytes that were added since the last
    /// call. A failure is only logged, because the state does not depend on the record.
    pub fn record_checksums<'a>(&self, files: impl IntoIterator<Item = (&'a Path, u64)>) {
        if let Err(error) = self.try_record_checksums(&mut files.into_iter()) {
            tracing::debug!(%error, "cannot record the checksums in {}", self.display());
            // The old record may list files that are about to be deleted.
            let _removed = fs::remove_file(self.join(CHECKSUMS));
        }
    }

    fn try_record_checksums(
        &self,
        files: &mut dyn Iterator<Item = (&Path, u64)>,
    ) -> io::Result<()> {
        let old = Checksums::read(self);
        let mut new = Checksums::default();
        let mut unread_bytes = READ_BYTES_MAX;
        for (path, length) in files {
            let name = path.strip_prefix(self).ok().and_then(Path::to_str);
            let Some(name) = name.filter(|name| is_plain(name)) else { continue };
            let known = old.0.get(name).copied().filter(|known| known.bytes <= length);
            let known = known.unwrap_or_default();

            let added_bytes = (length - known.bytes).min(unread_bytes);
            unread_bytes -= added_bytes;
            let prefix = known.extended(path, known.bytes + added_bytes).unwrap_or(known);
            new.0.insert(name.to_owned(), prefix);
        }

        if new == old {
            return Ok(());
        }
        let text = new.to_text();
        let temporary = self.join(TEMPORARY);
        let path = self.join(CHECKSUMS);
        write_atomically(&path, &temporary, &[text.as_bytes()], Access::Private, Fsync::Nothing)
    }
}
