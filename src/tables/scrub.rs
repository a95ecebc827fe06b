//! The scrub of the tables. A pass reads every row, and then the pages that redb may have taken
//! from its cache.

use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::database::End;
use super::rows::{self, ROW};
use super::state::State;
use super::store::Store;
use crate::types::machine::files::{Scrubbed, StateFiles};

const STEP_BYTES: usize = 1 << 20;
/// The first byte of a cursor that holds a page's number. Any other cursor is a row's key.
const PAGE: u8 = ROW + 1;

pub(super) struct Scrubber(Weak<Store>);

impl Scrubber {
    pub(super) fn new(store: &Arc<Store>) -> Self {
        Self(Arc::downgrade(store))
    }
}

impl StateFiles for Scrubber {
    fn scrub(&self, cursor: &[u8]) -> io::Result<Scrubbed> {
        let mut state = self.0.upgrade().map(|store| store.state()).unwrap_or_default();
        state.layers.clear();
        match step(&state, cursor) {
            Err(_) if state.is_closed() => Ok(Scrubbed::default()),
            outcome => outcome,
        }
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
