//! Keeps a replica's [`Note`] in a file. See docs/formats/tables.md for the layout.
//!
//! # Invariants
//!
//! - A note counts only for the very next incarnation. A release without notes may have run in between.

use std::io;

use paxos_env::fs::File;

use super::{Note, Progress};
use crate::equal_states::audit_dir::{AuditDir, Durability};
use crate::equal_states::ids::NodeClient;

const NAME: &str = "applied";
const VERSION: u64 = 1;
const WORDS: usize = 9;
const BYTES: usize = WORDS * 8 + 4;
/// A digest and its checksum, which may follow the note.
const DIGEST_BYTES: usize = 8 + 4;
/// In place of the machine's boot, after a clean stop.
const CLOSED: u64 = 1;
/// In place of the machine's boot, where the system does not identify it.
const UNKNOWN_BOOT: u64 = 0;

/// Identifies the machine's current boot, during which no write is lost.
fn machine_boot() -> u64 {
    let hash = |id: String| 1 << 32 | u64::from(crc32c::crc32c(id.as_bytes()));
    paxos_env::names::boot_id().map_or(UNKNOWN_BOOT, hash)
}

fn encode(start: u64, boot: u64, note: Note) -> [u8; BYTES] {
    let Note { build, progress, unknown_through, foreign_through, decided_panic } = note;
    let Progress { applied, last_panic } = progress;
    let words: [u64; WORDS] = [
        VERSION,
        start,
        boot,
        build,
        applied,
        last_panic,
        unknown_through,
        foreign_through,
        decided_panic,
    ];

    let mut bytes = [0; BYTES];
    let (body, check) = bytes.split_at_mut(WORDS * 8);
    body.copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
    check.copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    bytes
}

/// Returns the start, the boot and the note.
fn decode(bytes: &[u8]) -> Option<(u64, u64, Note)> {
    let words: [[u8; 8]; WORDS] = bytes.as_chunks().0.try_into().ok()?;
    let [
        _,
        start,
        boot,
        build,
        applied,
        last_panic,
        unknown_through,
        foreign_through,
        decided_panic,
    ] = words.map(u64::from_le_bytes);

    let progress = Progress { applied, last_panic };
    let note = Note { build, progress, unknown_through, foreign_through, decided_panic };
    (encode(start, boot, note) == bytes).then_some((start, boot, note))
}

/// The checksum covers the note's words too. It is inverted if there is no digest.
fn encode_digest(note: &[u8; BYTES], digest: Option<u64>) -> [u8; DIGEST_BYTES] {
    let word = digest.unwrap_or(0).to_le_bytes();
    let check = crc32c::crc32c_append(crc32c::crc32c(&note[..WORDS * 8]), &word);
    let check = if digest.is_some() { check } else { !check };

    let mut bytes = [0; DIGEST_BYTES];
    bytes[..8].copy_from_slice(&word);
    bytes[8..].copy_from_slice(&check.to_le_bytes());
    bytes
}

/// Every function blocks on the disk.
#[derive(Debug)]
pub(super) struct NoteFile {
    file: File,
    start: u64,
    boot: u64,
}

impl NoteFile {
    /// Returns the previous incarnation's note and digest, and whether they have all their writes.
    pub(super) fn read(dir: &AuditDir, client: u64) -> Option<((Note, Option<u64>), bool)> {
        let bytes = paxos_env::fs::read(dir.path().join(NAME)).ok()?;
        let (head, rest) = bytes.split_first_chunk::<BYTES>()?;
        let (start, boot, note) = decode(head)?;
        let digest = rest.first_chunk().copied().map(u64::from_le_bytes);
        let digest = digest.filter(|_| encode_digest(head, digest) == rest);

        let is_current = boot == CLOSED || boot != UNKNOWN_BOOT && boot == machine_boot();
        (start.checked_add(1) == Some(NodeClient(client).start_number()))
            .then_some(((note, digest), is_current))
    }

    pub(super) fn create(
        dir: &AuditDir,
        client: u64,
        note: Note,
        digest: Option<u64>,
    ) -> io::Result<Self> {
        let start = NodeClient(client).start_number();
        let boot = machine_boot();
        let open = || File::options().write(true).open(dir.path().join(NAME));

        // The note must not count as current unless it can be kept up to date.
        let head = encode(start, UNKNOWN_BOOT, note);
        dir.write(NAME, &[&head, &encode_digest(&head, digest)], Durability::New)?;
        let created = Self { file: open()?, start, boot };
        created.write(note, digest)?;
        Ok(created)
    }

    pub(super) fn write(&self, note: Note, digest: Option<u64>) -> io::Result<()> {
        let head = encode(self.start, self.boot, note);
        let mut bytes = [0; BYTES + DIGEST_BYTES];
        bytes[..BYTES].copy_from_slice(&head);
        bytes[BYTES..].copy_from_slice(&encode_digest(&head, digest));
        self.file.write_all_at(&bytes, 0)
    }

    pub(super) fn close(mut self, note: Note, digest: Option<u64>) -> io::Result<()> {
        self.boot = CLOSED;
        self.write(note, digest)?;
        if digest.is_none() {
            // Release 0.1.8 ignores a longer file.
            self.file.set_len(BYTES as u64)?;
        }
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::GroupId;

    use super::*;

    #[test]
    fn note_counts_only_if_it_is_intact_and_of_the_previous_incarnation() -> io::Result<()> {
        let scratch = tempfile::tempdir()?;
        let dir = AuditDir::of(scratch.path(), GroupId::new(7));
        let read = |start: u64| NoteFile::read(&dir, 0x7_0000 | start);
        let progress = Progress { applied: 5, last_panic: 4 };
        let note =
            Note { build: 6, progress, unknown_through: 3, foreign_through: 2, decided_panic: 1 };

        let mut file = NoteFile::create(&dir, 8, Note::default(), None)?;
        file.write(note, Some(0))?;
        assert_eq!(read(9), Some(((note, Some(0)), machine_boot() != UNKNOWN_BOOT)));
        assert_eq!(read(10), None);

        file.boot ^= 2;
        file.write(note, None)?;
        assert_eq!(read(9), Some(((note, None), false)));
        file.close(note, None)?;
        assert_eq!(read(9), Some(((note, None), true)));

        let bytes = paxos_env::fs::read(dir.path().join(NAME))?;
        assert!(bytes.iter().step_by(8).take(WORDS).eq(&[1, 8, 1, 6, 5, 4, 3, 2, 1]));
        for at in 0..BYTES {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged).or(decode(&bytes[..at])), None);
        }
        Ok(())
    }
}
