//! The record of an app's state, and its comparison with the state that a replay gives.
//!
//! The record holds the whole state, so that the next release can read it as it would a snapshot.
//! Renames and conversions then apply to both sides. These functions need a large stack.

use core::any::Any;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::io;
use std::sync::{Arc, RwLock, RwLockReadGuard, TryLockError};

use paxos_core::ids::{LogClock, Slot};
use paxos_env::thread;

use super::image::{self, NESTING_MAX};
use super::inspect::{cpu_time, encode, summarize, summarize_restored};
use super::spare::Spare;
use super::upkeep::{Upkeep, Urgency};
use super::{App, Replicated, footprint};
use crate::equal_states::audit::{Capture, Fingerprint, Measurement, Replayable};
use crate::runtime::worker::thread::side_by_side;
use crate::types::codec::CodecError;
use crate::types::codec::cbor::{self, STORED_NESTING_MAX, diff, loss};
use crate::types::codec::program::program;

/// A stopping node tries to lock its state this often, since `apply` may never return.
const LOCK_ATTEMPTS: u32 = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(1);

#[cfg(any(test, feature = "sim"))]
pub(crate) fn of<A: App>(state: &A) -> Result<Vec<u8>, CodecError> {
    append_state(digests(state)?, state)
}

/// Returns the first part of a record. The previous release reads it after a rollback, so it cannot
/// take the faster hash of a quick check.
fn digests<A: App>(state: &A) -> Result<Vec<u8>, CodecError> {
    let (fingerprint, _) = summarize(state)?;
    Ok(postcard::to_vec(&fingerprint).expect("a fingerprint is plain data"))
}

fn append_state<A: App>(mut buffer: Vec<u8>, state: &A) -> Result<Vec<u8>, CodecError> {
    cbor::append(state, NESTING_MAX, &mut buffer).map(|()| buffer)
}

/// Returns the path of a field in which `state` differs from a record of any release.
pub(crate) fn changed_field<A: App>(
    record: &[u8],
    state: &A,
    drop_fields: &[String],
) -> Result<Option<String>, CodecError> {
    let (recorded, stored) = postcard::take_from_bytes::<Fingerprint>(record)
        .map_err(|error| CodecError(format!("the record is unreadable: {error}")))?;
    let (in_memory, paths) = summarize(state)?;
    if in_memory.fields == recorded.fields {
        return Ok(None);
    }

    let replayed = encode(state)?;
    let Ok(expected) = cbor::decode::<A>(stored, STORED_NESTING_MAX) else {
        // Without a snapshot in the way, a release may run although it cannot read that state.
        let (restored, _) = summarize_restored::<A>(&replayed)?;
        let field = in_memory.differing_field(&recorded);
        let field = field.filter(|_| restored.differs_from(&recorded));
        let path = field.map(|index| name(&paths[index]));
        return Ok(path.or_else(|| diff::missing_value(stored, &replayed)));
    };

    let allowed = image::droppable::<A>(drop_fields);
    let is_cut = !loss::dropped(stored, &expected, &allowed, STORED_NESTING_MAX)?.is_empty();
    let converted = encode(&expected)?;
    drop(expected);

    let added = diff::Added::between(stored, &converted);
    if let Some(path) = compare::<A>(&recorded, &converted, &replayed, &added)? {
        return Ok(Some(path));
    }
    let is_renamed_without_alias = is_cut && !added.is_empty();
    Ok(is_renamed_without_alias.then(|| diff::missing_value(stored, &replayed)).flatten())
}

/// Compares two encodings of one release, except in the fields that the release has added.
fn compare<A: App>(
    recorded: &Fingerprint,
    converted: &[u8],
    replayed: &[u8],
    added: &diff::Added,
) -> Result<Option<String>, CodecError> {
    let (mut expected, paths) = summarize_restored::<A>(converted)?;
    let (found, _) = summarize_restored::<A>(replayed)?;
    for field in &mut expected.fields {
        // The order counts only where it did before: a set may have become a `Vec`.
        let before = recorded.fields.iter().find(|before| before.path == field.path);
        field.exact.take_if(|exact| before.and_then(|before| before.exact) != Some(*exact));
    }

    let Some(index) = expected.differing_field_of_one_type(&found) else { return Ok(None) };
    if added.is_empty() {
        return Ok(Some(name(&paths[index])));
    }

    // The exact digests that remain cover no added field.
    expected.fields.iter_mut().for_each(|field| field.portable = None);
    if let Some(index) = expected.differing_field_of_one_type(&found) {
        return Ok(Some(name(&paths[index])));
    }
    let restored = encode(&cbor::decode::<A>(replayed, STORED_NESTING_MAX)?)?;
    Ok(added.first_other_path(converted, &restored))
}

fn name(path: &str) -> String {
    if path.is_empty() { "self" } else { path }.to_owned()
}

/// The state of a running [`Replicated`], or a fork of it.
pub(super) struct LiveState<A> {
    pub(super) state: Arc<RwLock<A>>,
    pub(super) slot: Arc<AtomicU64>,
    pub(super) drop_fields: Vec<String>,
    pub(super) upkeep: Arc<Upkeep>,
    pub(super) spare: Arc<Spare>,
    pub(super) urgency: Urgency,
}

impl<A> LiveState<A> {
    pub(super) fn with_fork(&self, fork: A) -> Self {
        Self {
            state: Arc::new(RwLock::new(fork)),
            slot: Arc::new(AtomicU64::new(self.slot.load(Ordering::Relaxed))),
            drop_fields: Vec::new(),
            upkeep: Arc::clone(&self.upkeep),
            spare: Arc::clone(&self.spare),
            urgency: Urgency::Background,
        }
    }

    fn lock(&self) -> io::Result<RwLockReadGuard<'_, A>> {
        for _ in 0..LOCK_ATTEMPTS {
            match self.state.try_read() {
                Ok(state) => return Ok(state),
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_PAUSE),
                Err(TryLockError::Poisoned(_)) => break,
            }
        }
        Err(io::Error::other("`apply` has not finished its last command"))
    }
}

impl<A: App> Replayable for LiveState<A> {
    fn slot(&self) -> Slot {
        Slot::new(self.slot.load(Ordering::Relaxed))
    }

    fn program(&self) -> u64 {
        program::<A>().unwrap_or_default()
    }

    fn fork(&self) -> Option<Box<dyn Replayable>> {
        let fork = self.lock().ok()?.fork()?;
        Some(Box::new(self.with_fork(fork)))
    }

    fn capture(&self) -> io::Result<Capture> {
        let state = self.lock()?;
        let hash = || digests(&*state);
        let append = || append_state(self.spare.take(), &*state);
        let ((digests, encoded), cost) = match self.urgency {
            // Both only read the state, so commands need wait only for the longer one.
            Urgency::Awaited => {
                let ((digests, hashing), (encoded, encoding)) = side_by_side(
                    || self.upkeep.run(self.urgency, hash),
                    || self.upkeep.run(self.urgency, append),
                );
                ((digests, encoded), hashing + encoding)
            }
            // In one run, because each lowers the thread's priority further.
            Urgency::Background => self.upkeep.run(self.urgency, || (hash(), append())),
        };
        Ok(Capture {
            slot: self.slot(),
            digests: digests.map_err(io::Error::other)?,
            state: self.spare.lend(encoded.map_err(io::Error::other)?),
            cost,
        })
    }

    fn snapshot_cost(&self) -> Duration {
        self.upkeep.snapshot_cost()
    }

    fn measure(&self, values_max: u64) -> Option<Measurement> {
        let state = self.lock().ok()?;
        let began = cpu_time();
        let bytes = footprint::of(&*state, values_max)?;
        Some(Measurement { bytes, cost: cpu_time().saturating_sub(began) })
    }

    fn changed_field(&self, record: &[u8]) -> io::Result<Option<String>> {
        changed_field(record, &*self.lock()?, &self.drop_fields).map_err(io::Error::other)
    }

    fn image(&self) -> io::Result<Vec<u8>> {
        image::encode(&*self.lock()?, LogClock::default())
    }

    fn machine(&self, image: &[u8]) -> io::Result<Box<dyn Any + Send>> {
        let (state, clock) = image::decode::<A>(image, &self.drop_fields)?;
        Ok(Box::new(Replicated::new(state).with_clock(clock)))
    }
}

#[cfg(test)]
mod tests;
