//! The scrub of the tables. A pass reads every row, and then the pages that redb may have taken
//! from its cache.

use std::io;
use std::panic::catch_unwind;
use std::path::Path;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use paxos_env::fs;

use super::store::Store;
use crate::operations::backup::state_damage::StateDamage;
use crate::operations::backup::state_files::TABLES;
use crate::tables::storage::database::{Database, End};
use crate::tables::storage::rows::{self, ROW};
use crate::tables::storage::state::State;
use crate::types::error::panic_message;
use crate::types::machine::files::{Scrubbed, StateFiles};

const STEP_BYTES: usize = 1 << 20;
/// The first byte of a cursor that holds a page's number. Any other cursor is a row's key.
const PAGE: u8 = ROW + 1;

pub(crate) struct Scrubber(Weak<Store>);

impl Scrubber {
    pub(crate) fn new(store: &Arc<Store>) -> Self {
        Self(Arc::downgrade(store))
    }
}

impl StateFiles for Scrubber {
    fn scrub(&self, cursor: &[u8]) -> io::Result<Scrubbed> {
        let mut state = self.0.upgrade().map_or_default(|store| store.state());
        state.layers.clear();
        match step(&state, cursor) {
            Err(_) if state.is_closed() => Ok(Scrubbed::default()),
            outcome => outcome,
        }
    }
}

impl StateDamage {
    /// Makes one pass over the tables of a stopped replica, if it has any.
    pub(crate) fn of_tables(dir: &Path) -> Option<String> {
        let pass = || -> io::Result<()> {
            let database = Database::open_read_only(dir, STEP_BYTES)?;
            let state = State::of(&database)?;
            let mut next = Some(Vec::new());
            while let Some(cursor) = next {
                next = step(&state, &cursor)?.next;
            }
            Ok(())
        };

        let path = Some(dir.join(TABLES)).filter(|path| fs::is_present(path))?;
        let cause = match catch_unwind(pass) {
            Ok(result) => result.err()?.to_string(),
            Err(panic) => panic_message(&*panic),
        };
        Some(format!("{} cannot be read: {cause}", path.display()))
    }
}

fn page_cursor(page: u64) -> Vec<u8> {
    [&[PAGE][..], &page.to_le_bytes()].concat()
}

fn step(state: &State, cursor: &[u8]) -> io::Result<Scrubbed> {
    let Some(reader) = &state.reader else { return Ok(Scrubbed::default()) };
    if let Some(page) = cursor.strip_prefix(&[PAGE]).and_then(<[u8]>::first_chunk) {
        let (bytes, next) = reader.file.scrub(u64::from_le_bytes(*page))?;
        return Ok(Scrubbed { bytes, next: next.map(page_cursor) });
    }

    let last_key = cursor.starts_with(&[ROW]).then(|| Bytes::copy_from_slice(cursor));
    let mut scan = state.scan(rows::after(last_key));
    let mut bytes = 0;
    while let Some((key, row)) = scan.next(End::Front)? {
        bytes += key.len() + row.value.len();
        if bytes >= STEP_BYTES {
            return Ok(Scrubbed { bytes: bytes as u64, next: Some(key.into()) });
        }
    }
    Ok(Scrubbed { bytes: bytes as u64, next: Some(page_cursor(0)) })
}
