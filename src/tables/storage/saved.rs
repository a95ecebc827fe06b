//! Sorted runs of rows in a temporary file: those that commits have replaced under an open copy, or
//! the entries of an index that is being built.
//!
//! The file has no name, and therefore never outlives the process. Reading merges the runs, and keeps
//! only each run's next key in memory.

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
    start: u64,
    end: u64,
    next_head: [u8; HEAD_BYTES],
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

        self.write(&mut buffer).and_then(|()| self.add_run(start, self.len)).map_err(failed)
    }

    /// Removes the first key unless it is after `limit`, and returns its earliest content.
    pub(crate) fn take_first(
        &mut self,
        limit: Option<&Bytes>,
    ) -> io::Result<Option<(Bytes, Change)>> {
        let first = self.runs.peek().map(|run| run.0.next_key.clone());
        let Some(key) = first.filter(|key| limit.is_none_or(|limit| key <= limit)) else {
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

    fn add_run(&mut self, start: u64, end: u64) -> io::Result<()> {
        if start == end {
            return Ok(());
        }

        let mut next_head = [0; HEAD_BYTES];
        self.file().read_exact_at(&mut next_head, start)?;
        let (key_len, value_len, _) = parse(&next_head);
        if (HEAD_BYTES + key_len + value_len.unwrap_or(0)) as u64 > end - start {
            return Err(io::Error::other("a record has a wrong length"));
        }

        let mut key = vec![0; key_len];
        self.file().read_exact_at(&mut key, start + HEAD_BYTES as u64)?;
        self.runs.push(Reverse(Run { next_key: key.into(), start, end, next_head }));
        Ok(())
    }

    fn take_record(&mut self) -> io::Result<Change> {
        let Reverse(run) = self.runs.pop().expect("the caller has seen its key");
        let (key_len, value_len, hash) = parse(&run.next_head);
        let value_start = run.start + (HEAD_BYTES + key_len) as u64;
        let mut value = vec![0; value_len.unwrap_or(0)];
        self.file().read_exact_at(&mut value, value_start)?;

        let (stored, fields) = run.next_head.split_at(CHECKSUM_BYTES);
        let checksum = [fields, &run.next_key, &value].into_iter().fold(0, crc32c::crc32c_append);
        if checksum.to_le_bytes() != stored {
            return Err(io::Error::other("a record has a wrong checksum"));
        }

        self.add_run(value_start + value.len() as u64, run.end)?;
        Ok(value_len.map(|_| Row { value: value.into(), hash }))
    }
}
