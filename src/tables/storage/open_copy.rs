//! An open copy: the rows of one state, in order, while commands go on.
//!
//! redb frees no page while an older reader lives, which would cost a page for each later change.
//! A copy therefore moves on to each new commit, after it has saved the rows that the commit replaces.
//!
//! # Invariants
//!
//! - For each key after its position, the copy's row is the earliest saved one, or else its state's.
//! - A failure of its own file ends only the copy.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::database::{End, Reader};
use super::rows::{self, Change, ROW};
use super::saved::SavedRows;
use super::state::State;
use crate::service::StateDir;

/// The name of the temporary file, until it is open.
const SAVED: &str = "tables.saved";
/// The most keys that one read passes. Commits wait meanwhile.
const STEP_KEYS_MAX: usize = 4096;
/// The memory for the keys whose rows have been saved, and what each takes beside its bytes.
const SAVED_KEYS_BYTES_MAX: usize = 16 << 20;
const KEY_OVERHEAD: usize = 48;

/// Takes a row's key, value and hash.
type Visit<'a> = dyn FnMut(&[u8], &[u8], u64) -> bool + 'a;

pub(crate) struct OpenCopy(Mutex<io::Result<Progress>>);

struct Progress {
    dir: StateDir,
    /// The copied state's layers, over the latest commit.
    state: State,
    /// The last key that was passed.
    position: Option<Vec<u8>>,
    saved: SavedRows,
    saved_keys: SavedKeys,
}

/// Keys whose rows need not be saved again. Forgetting one costs only space in the file.
#[derive(Default)]
struct SavedKeys {
    keys: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl SavedKeys {
    /// Returns whether the key is new. The lowest keys make room, because the copy passes them first.
    fn insert(&mut self, key: &[u8]) -> bool {
        if self.keys.contains(key) {
            return false;
        }

        self.bytes += key.len() + KEY_OVERHEAD;
        while self.bytes > SAVED_KEYS_BYTES_MAX
            && let Some(lowest) = self.keys.pop_first()
        {
            self.bytes -= lowest.len() + KEY_OVERHEAD;
        }
        self.keys.insert(key.into())
    }
}

impl OpenCopy {
    pub(crate) fn new(dir: &StateDir, state: State) -> Self {
        let saved = SavedRows::new(dir.join(SAVED), "keep the rows that changed during a copy");
        let saved_keys = SavedKeys::default();
        Self(Mutex::new(Ok(Progress {
            dir: dir.clone(),
            state,
            position: None,
            saved,
            saved_keys,
        })))
    }

    /// Moves on to the commit of `written`, which differs from the previous one in `changes`.
    pub(crate) fn follow(&self, changes: &[(Bytes, Change)], written: &Arc<Reader>) {
        let mut guard = self.0.lock();
        if let Ok(progress) = &mut *guard
            && let Err(error) = progress.follow(changes, written)
        {
            *guard = Err(error);
        }
    }

    /// Passes the next rows to `visit` for as long as it returns true, or for a limited number of
    /// keys. Returns whether any may be left. Blocks on the disk.
    pub(crate) fn read(&self, visit: &mut Visit<'_>) -> io::Result<bool> {
        match &mut *self.0.lock() {
            Ok(progress) => progress.read(visit),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }
}

impl Progress {
    fn follow(&mut self, changes: &[(Bytes, Change)], written: &Arc<Reader>) -> io::Result<()> {
        let is_needed = |key: &&Bytes| {
            key[0] == ROW
                && self.position.as_ref().is_none_or(|position| key[..] > position[..])
                && self.state.change(key).is_none()
                && self.saved_keys.insert(key)
        };
        let keys = changes.iter().map(|(key, _)| key).filter(is_needed);
        let replaced = keys.map(|key| {
            let row = reported(&self.dir, &self.state, self.state.row(key))?;
            Ok((key.clone(), row))
        });
        self.saved.append(replaced)?;

        self.state.reader = Some(Arc::clone(written));
        Ok(())
    }

    fn read(&mut self, visit: &mut Visit<'_>) -> io::Result<bool> {
        let start = self.position.as_deref().map(Bytes::copy_from_slice);
        let mut scan = self.state.scan(rows::after(start)).without_new_gaps();
        let mut next_stored = || reported(&self.dir, &self.state, scan.advance(End::Front));

        let mut stored = next_stored()?;
        for _ in 0..STEP_KEYS_MAX {
            let limit = stored.as_ref().map(|(key, _)| key.bytes());
            let saved = self.saved.take_first(limit)?;
            let (key, wants_more) = match (&saved, &stored) {
                (Some((key, change)), _) => {
                    (&key[..], change.as_ref().is_none_or(|row| visit(key, &row.value, row.hash)))
                }
                (None, Some((key, source))) => {
                    let key = key.bytes();
                    let value = reported(&self.dir, &self.state, source.value(key))?;
                    (key, visit(key, &value, source.head().hash))
                }
                (None, None) => return Ok(false),
            };

            let has_passed_stored = limit == Some(key);
            key.clone_into(self.position.get_or_insert_default());
            if !wants_more {
                break;
            }
            if has_passed_stored {
                stored = next_stored()?;
            }
        }
        Ok(true)
    }
}

/// Reports a failed read of the tables, unless they are merely no longer used.
fn reported<T>(dir: &StateDir, state: &State, result: io::Result<T>) -> io::Result<T> {
    result.inspect_err(|error| {
        if !state.is_closed() {
            dir.report(error);
        }
    })
}
