//! Sorted runs of rows in a temporary file: those that commits have replaced under an open copy, or
//! the entries of an index that is being built.
//!
//! The file has no name, and therefore never outlives the process. Reading merges the runs, and keeps
//! only each run's next key and a short buffer in memory.

use core::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::path::PathBuf;

use bytes::{Buf as _, BufMut as _, Bytes};
use paxos_env::fs::{self, File};
use paxos_storage::private;

use super::database::remove_if_present;
use super::rows::{Change, Row};

/// A record begins with a checksum of the rest, the lengths of its key and value, and the hash.
const HEAD_BYTES: usize = CHECKSUM_BYTES + 4 + 4 + 8;
const CHECKSUM_BYTES: usize = 4;
/// The value's length for a key that had no row.
const ABSENT: u32 = u32::MAX;
const BUFFER_BYTES: usize = 256 << 10;
/// A run reads ahead by its share of the first amount, up to the second.
const READ_AHEAD_BYTES: usize = 512 << 10;
const RUN_READ_AHEAD_BYTES_MAX: usize = 16 << 10;

pub(crate) struct SavedRows {
    /// The file's name until it is open.
    path: PathBuf,
    /// What an error says has failed.
    purpose: &'static str,
    /// `None` until a row is saved.
    file: Option<File>,
    len: u64,
    runs: BinaryHeap<Reverse<Run>>,
}

/// The unread records of one call of [`SavedRows::append`]. Of two runs with the same key, the earlier sorts first.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct Run {
    next_key: Bytes,
    rest: Unread,
    next_head: [u8; HEAD_BYTES],
}

/// A range of the file, which begins with the bytes in `buffer`.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct Unread {
    start: u64,
    end: u64,
    buffer: Bytes,
}

impl Unread {
    /// Removes the first `len` bytes. If it must read the file, it tries to read at least `read_bytes`.
    fn take(&mut self, len: usize, file: &File, read_bytes: usize) -> io::Result<Bytes> {
        if self.buffer.len() < len {
            let rest = usize::try_from(self.end - self.start).unwrap_or(usize::MAX);
            if len > rest {
                return Err(io::Error::other("a record has a wrong length"));
            }

            let mut buffer = vec![0; read_bytes.clamp(len, rest)];
            file.read_exact_at(&mut buffer, self.start)?;
            self.buffer = buffer.into();
        }

        self.start += len as u64;
        Ok(self.buffer.split_to(len))
    }
}

/// The error has no kind that means damage, because the tables themselves are intact.
fn failed(purpose: &'static str) -> impl Fn(io::Error) -> io::Error + Copy {
    move |error| io::Error::other(format!("cannot {purpose}: {error}"))
}

/// Returns the lengths of a record's key and value, and its hash.
fn parse(head: &[u8; HEAD_BYTES]) -> (usize, Option<usize>, u64) {
    let mut fields = &head[CHECKSUM_BYTES..];
    let key_len = fields.get_u32_le() as usize;
    let value_len = Some(fields.get_u32_le()).filter(|len| *len != ABSENT);
    (key_len, value_len.map(|len| len as usize), fields.get_u64_le())
}

fn put_record(out: &mut Vec<u8>, key: &[u8], row: Option<&Row>) {
    let start = out.len();
    out.put_u32_le(0);
    out.put_u32_le(key.len() as u32);
    out.put_u32_le(row.map_or(ABSENT, |row| row.value.len() as u32));
    out.put_u64_le(row.map_or(0, |row| row.hash));
    out.extend_from_slice(key);
    out.extend_from_slice(row.map_or(&[], |row| &row.value));

    let (checksum, rest) = out[start..].split_at_mut(CHECKSUM_BYTES);
    checksum.copy_from_slice(&crc32c::crc32c(rest).to_le_bytes());
}

impl SavedRows {
    pub(crate) fn new(path: PathBuf, purpose: &'static str) -> Self {
        Self { path, purpose, file: None, len: 0, runs: BinaryHeap::new() }
    }

    /// Saves a run, which is sorted by key. No other thread may be creating a file of this name.
    pub(crate) fn append(
        &mut self,
        rows: impl Iterator<Item = io::Result<(Bytes, Change)>>,
    ) -> io::Result<()> {
        let failed = failed(self.purpose);
        let start = self.len;
        let mut buffer = Vec::new();
        for row in rows {
            let (key, row) = row?;
            put_record(&mut buffer, &key, row.as_ref());
            if buffer.len() >= BUFFER_BYTES {
                self.write(&mut buffer).map_err(failed)?;
            }
        }

        self.write(&mut buffer).map_err(failed)?;
        self.add_run(Unread { start, end: self.len, buffer: Bytes::new() }).map_err(failed)
    }

    /// Removes the first key unless it is after `limit`, and returns its earliest content.
    pub(crate) fn take_first(
        &mut self,
        limit: Option<&[u8]>,
    ) -> io::Result<Option<(Bytes, Change)>> {
        let first = self.runs.peek().map(|run| run.0.next_key.clone());
        let Some(key) = first.filter(|key| limit.is_none_or(|limit| key[..] <= *limit)) else {
            return Ok(None);
        };

        let failed = failed(self.purpose);
        let earliest = self.take_record().map_err(failed)?;
        while self.runs.peek().is_some_and(|run| run.0.next_key == key) {
            self.take_record().map_err(failed)?;
        }
        Ok(Some((key, earliest)))
    }

    fn write(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        if buffer.is_empty() {
            return Ok(());
        }

        if self.file.is_none() {
            remove_if_present(&self.path)?;
            self.file = Some(private::create_env_file(&self.path)?);
            fs::remove_file(&self.path)?;
        }

        self.file().write_all_at(buffer, self.len)?;
        self.len += buffer.len() as u64;
        buffer.clear();
        Ok(())
    }

    fn file(&self) -> &File {
        self.file.as_ref().expect("a run has been written")
    }

    fn read(&self, from: &mut Unread, len: usize) -> io::Result<Bytes> {
        let share = READ_AHEAD_BYTES / (self.runs.len() + 1);
        from.take(len, self.file(), share.min(RUN_READ_AHEAD_BYTES_MAX))
    }

    fn add_run(&mut self, mut rest: Unread) -> io::Result<()> {
        if rest.start == rest.end {
            return Ok(());
        }

        let mut next_head = [0; HEAD_BYTES];
        next_head.copy_from_slice(&self.read(&mut rest, HEAD_BYTES)?);
        let (key_len, ..) = parse(&next_head);
        let next_key = self.read(&mut rest, key_len)?;
        self.runs.push(Reverse(Run { next_key, rest, next_head }));
        Ok(())
    }

    fn take_record(&mut self) -> io::Result<Change> {
        let Reverse(mut run) = self.runs.pop().expect("the caller has seen its key");
        let (_, value_len, hash) = parse(&run.next_head);
        let value = self.read(&mut run.rest, value_len.unwrap_or(0))?;

        let (stored, fields) = run.next_head.split_at(CHECKSUM_BYTES);
        let checksum = [fields, &run.next_key, &value].into_iter().fold(0, crc32c::crc32c_append);
        if checksum.to_le_bytes() != stored {
            return Err(io::Error::other("a record has a wrong checksum"));
        }

        self.add_run(run.rest)?;
        Ok(value_len.map(|_| Row { value, hash }))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::collections::BTreeMap;

    use testkit::Rng;

    use super::*;

    #[test]
    fn merged_runs_give_the_earliest_content_of_each_key() {
        let dir = tempfile::tempdir().unwrap();
        let mut saved = SavedRows::new(dir.path().join("runs"), "test");
        let mut model = BTreeMap::new();
        let mut rng = Rng::new(1, 1);
        let content = |change: Change| change.map(|row| (row.value, row.hash));

        for hash in 0..60 {
            let mut run = BTreeMap::new();
            for _ in 0..rng.below(40) {
                let key = Bytes::from(rng.below(1000).to_string().repeat(rng.pick(&[1, 1, 900])));
                let len = rng.pick(&[0, 1, 700, RUN_READ_AHEAD_BYTES_MAX + 1]);
                let row = Row { value: vec![rng.below(256) as u8; len].into(), hash };
                run.insert(key, rng.permille(800).then_some(row));
            }
            saved.append(run.clone().into_iter().map(Ok)).unwrap();
            for (key, change) in run {
                model.entry(key).or_insert(content(change));
            }

            for _ in 0..if hash == 59 { model.len() + 1 } else { 5 } {
                let first = saved.take_first(None).unwrap();
                assert_eq!(first.map(|(key, change)| (key, content(change))), model.pop_first());
            }
        }
    }
}
