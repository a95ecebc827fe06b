//! [`Replicated`]: the state machine that runs an [`App`].
//!
//! # Invariants
//!
//! - The clock that the app sees never goes back, and is part of every snapshot.
//! - A snapshot's stream ends without an error only after its bytes have been decoded once.
//! - A failed restore leaves the state as it was.

use core::fmt;
use core::ops::Deref;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::ready;
use futures::stream::{self, StreamExt};
use paxos_core::ids::{LogClock, Slot};
use tokio::sync::oneshot;

use super::record::LiveState;
use super::spare::Spare;
use super::upkeep::{Upkeep, Urgency};
use super::{Answer, App, Context, QueryHandler, Read, Reply, due_clock, image};
use crate::equal_states::audit::{Pauses, StateAccess, Subject};
use crate::runtime::worker::thread::on_thread;
use crate::types::machine::hooks::Hooks;
use crate::types::machine::{
    Batch, CommandSpans, SnapshotError, SnapshotStream, StateDigest, StateMachine,
};

/// The size of a snapshot stream's chunks, which the node writes at a limited rate.
const CHUNK_BYTES: usize = 64 << 10;

/// The [`StateMachine`] that runs an [`App`]. To start it with [`crate::Node::builder`], also give
/// the builder the [`crate::Cbor`] codec.
#[doc(hidden)]
pub struct Replicated<A> {
    /// Shared with the thread that encodes a snapshot, while the apply task waits for it.
    /// A panic in `apply` poisons this lock, which keeps a half-changed state from being recorded.
    state: Arc<RwLock<A>>,
    /// The slot of the last batch since a restore, or zero. Changed only under the write lock.
    slot: Arc<AtomicU64>,
    /// The last slot that the state is known to include.
    included: Slot,
    /// The highest clock of any applied batch.
    clock: LogClock,
    level: u32,
    /// The level of the host's program, if this is its catalog.
    host_level: Option<u32>,
    queries: QueryHandler<A>,
    drop_fields: Vec<String>,
    pauses: Arc<Pauses>,
    upkeep: Arc<Upkeep>,
    spare: Arc<Spare>,
}

impl<A: App> Replicated<A> {
    /// Wraps the initial state, which must be the same on every replica.
    pub fn new(state: A) -> Self {
        Self {
            state: Arc::new(RwLock::new(state)),
            slot: Arc::default(),
            included: Slot::ZERO,
            clock: LogClock::default(),
            level: 0,
            host_level: None,
            queries: QueryHandler::new(),
            drop_fields: Vec::new(),
            pauses: Arc::default(),
            upkeep: Arc::default(),
            spare: Arc::default(),
        }
    }

    /// Continues from the clock of a snapshot.
    pub(super) fn with_clock(self, clock: LogClock) -> Self {
        Self { clock, ..self }
    }

    /// Makes this the catalog of a host whose program supports `level`.
    pub(crate) fn for_host(self, level: u32) -> Self {
        Self { host_level: Some(level), ..self }
    }

    /// Makes this a created group. It keeps no memory for its next image, because that of all groups
    /// together could double what a host needs.
    pub(crate) fn for_created_group(self) -> Self {
        Self { spare: Arc::new(Spare::off()), ..self }
    }

    /// Lets a snapshot be restored without these fields, as [`crate::Settings::drop_fields`] does.
    #[must_use]
    pub fn drop_fields(mut self, names: &[String]) -> Self {
        self.drop_fields = names.to_vec();
        self
    }

    /// Returns the highest clock of any applied batch.
    #[cfg(feature = "sim")]
    pub(crate) fn clock(&self) -> LogClock {
        self.clock
    }

    /// Returns the state of a machine that has not been started.
    #[cfg(feature = "sim")]
    pub(crate) fn into_state(self) -> A {
        let state = Arc::into_inner(self.state).expect("only a started machine shares its state");
        state.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(test)]
    pub(super) fn spare(&self) -> Arc<Spare> {
        Arc::clone(&self.spare)
    }

    /// Borrows the app's state.
    pub fn state(&self) -> impl Deref<Target = A> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the state, for reads that need no request.
    pub(crate) fn shared_state(&self) -> Arc<RwLock<A>> {
        Arc::clone(&self.state)
    }

    pub(crate) fn state_access(&self) -> StateAccess {
        let live = || LiveState {
            state: self.shared_state(),
            slot: Arc::clone(&self.slot),
            drop_fields: self.drop_fields.clone(),
            upkeep: Arc::clone(&self.upkeep),
            spare: Arc::clone(&self.spare),
            urgency: Urgency::Awaited,
        };
        let replayable = Arc::new(live());
        let pauses = Arc::clone(&self.pauses);
        let inspector = Box::new(live());
        StateAccess { subject: Subject::App, inspector, replayable, pauses }
    }

    /// Answers remote queries with a handler that other machines share.
    pub(crate) fn with_queries(mut self, queries: QueryHandler<A>) -> Self {
        self.queries = queries;
        self
    }

    /// Returns the handler of remote queries.
    pub(crate) fn queries(&self) -> QueryHandler<A> {
        self.queries.clone()
    }
}

impl<A> fmt::Debug for Replicated<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicated")
            .field("clock", &self.clock)
            .field("level", &self.level)
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl<A: App> StateMachine for Replicated<A> {
    type Command = A::Command;
    type Reply = Reply<A::Reply>;
    type Query = Read<A>;
    type Answer = Answer;

    fn removed_fields() -> &'static [&'static str] {
        A::REMOVED_FIELDS
    }

    async fn apply(&mut self, batch: Batch<A::Command>) -> Vec<Self::Reply> {
        self.included = batch.slot;
        self.clock = self.clock.max(batch.clock);
        let cx = Context::at_millis(batch.slot, self.clock.millis()).with_level(self.level);
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        self.slot.store(batch.slot.number(), Ordering::Relaxed);
        let spans = CommandSpans::current();
        let run =
            |(index, command)| Reply::new(spans.in_scope(index, || state.apply(&cx, command)));
        batch.commands.into_iter().enumerate().map(run).collect()
    }

    async fn query(&self, read: Read<A>) -> Answer {
        read.answer(&self.state(), self.included, &self.queries)
    }

    fn skipped(&mut self, through: Slot) {
        // After a recovery, a feed cannot begin in the slots that were skipped up to the floor.
        self.included = through;
    }

    fn next_timer(&self) -> Option<(LogClock, A::Command)> {
        let (due, command) = self.state().next_timer()?;
        Some((due_clock(due), command))
    }

    fn level(&self) -> u32 {
        self.host_level.unwrap_or_else(|| self.state().level())
    }

    fn is_in_memory(&self) -> bool {
        // A host creates and deletes files as its catalog changes.
        self.host_level.is_none()
    }

    fn level_of(command: &A::Command) -> u32 {
        A::level_of(command)
    }

    fn adds_data(command: &A::Command) -> bool {
        A::adds_data(command)
    }

    fn raised(&mut self, level: u32) {
        self.level = level;
    }

    fn digest(&self) -> Option<StateDigest> {
        self.state().digest()
    }

    #[inline]
    fn hooks() -> Hooks<Self> {
        Hooks {
            state_access: Some(Self::state_access),
            lent_state: Some(|machine| machine.shared_state()),
            tables: None,
        }
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let clock = self.clock;
        let spare = Arc::clone(&self.spare);
        if let Some(fork) = self.state().fork() {
            // Commands copy every part that they change for as long as the fork exists, so it ends
            // with this closure.
            let encode = move || image::encode_into(spare.take(), &fork, clock);
            return Ok(verified_stream(self, Duration::ZERO, encode));
        }

        let state = Arc::clone(&self.state);
        let upkeep = Arc::clone(&self.upkeep);
        let encode = move || {
            let state = state.read().unwrap_or_else(PoisonError::into_inner);
            let encode = || image::encode_into(spare.take(), &*state, clock);
            let (image, cost) = upkeep.run(Urgency::Awaited, encode);
            Ok((image?, cost))
        };
        let (image, cost) = on_thread(encode).await.map_err(SnapshotError::Io)?;
        self.pauses.on_serialized(image.len(), cost);

        Ok(verified_stream(self, cost, move || Ok(image)))
    }

    async fn restore(&mut self, at: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut image = Vec::new();
        while let Some(chunk) = from.next().await {
            image.extend_from_slice(&chunk.map_err(SnapshotError::Io)?);
        }

        let state = Arc::clone(&self.state);
        let slot = Arc::clone(&self.slot);
        let drop_fields = self.drop_fields.clone();
        // Dropping the old state takes time and stack too.
        let replace = move || {
            let (restored, clock) = image::decode(&image, &drop_fields)?;
            let mut state = state.write().unwrap_or_else(PoisonError::into_inner);
            *state = restored;
            slot.store(0, Ordering::Relaxed);
            Ok(clock)
        };
        self.clock = on_thread(replace).await.map_err(SnapshotError::Io)?;
        self.included = at;
        Ok(())
    }
}

/// Streams the image that `encode` returns while a thread verifies it, so that the node writes it
/// meanwhile. The node discards what it has written if the stream fails. `spent` is the CPU time
/// that the snapshot has taken so far.
fn verified_stream<A: App>(
    machine: &Replicated<A>,
    spent: Duration,
    encode: impl FnOnce() -> io::Result<Vec<u8>> + Send + 'static,
) -> SnapshotStream {
    let (parts_tx, parts_rx) = oneshot::channel();
    let upkeep = Arc::clone(&machine.upkeep);
    let spare = Arc::clone(&machine.spare);
    let finish = move || {
        let image = spare.lend(encode()?);
        // The node may have given up the snapshot.
        let _ = parts_tx.send(image::protect(&image));
        image::verify::<A>(&image)
    };

    let verdict = stream::once(on_thread(move || upkeep.finish_snapshot(spent, finish)));
    let failure = verdict.filter_map(|verdict| ready(verdict.err().map(Err)));
    // If no parts arrive, the verdict has the cause.
    let parts = stream::once(parts_rx).flat_map(|parts| stream::iter(parts.unwrap_or_default()));
    let spare = Arc::clone(&machine.spare);
    let parts = parts.inspect(move |part: &Bytes| spare.on_snapshot(part.len()));
    stream::select(failure, parts.flat_map(chunks)).boxed()
}

fn chunks(image: Bytes) -> SnapshotStream {
    let len = image.len();
    let chunk = move |start| Ok(image.slice(start..len.min(start + CHUNK_BYTES)));
    stream::iter((0..len).step_by(CHUNK_BYTES).map(chunk)).boxed()
}
