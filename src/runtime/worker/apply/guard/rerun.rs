//! Replays the log on a second state machine, to find out which of two disputed states it gives.
//!
//! # Invariants
//!
//! - It changes neither the replica's state, nor its sessions, catalog or metrics.

use core::any::Any;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryStreamExt as _};
use paxos_core::ids::Slot;
use paxos_core::session::{Bounds, SessionTable};
use paxos_core::value::{self, Value};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::equal_states::audit::{Depth, Replayable, StringHash};
use crate::runtime::mailbox::{Control, OpenSnapshot, PageRequest};
use crate::runtime::shared::Shared;
use crate::runtime::snapshot::image::{self, ReadMode};
use crate::runtime::wire::replay;
use crate::runtime::worker::dedup::{Dedup, Disposition, SessionState};
use crate::runtime::worker::thread::on_thread;
use crate::types::codec::CommandCodec;
use crate::types::machine::any::AnyMachine;
use crate::types::machine::catalog::CatalogMachine;
use crate::types::machine::{Batch, StateMachine};

/// The part of a replay that knows the state machine's types.
pub(crate) trait SecondMachine: Send + Sync {
    /// Takes the machine to replay on, unless it has another type.
    fn adopt(&mut self, machine: Box<dyn Any + Send>);

    fn machine(&mut self) -> Option<&mut AnyMachine>;

    fn nesting_max(&self) -> usize;

    /// Decodes the commands of a batch that `dedup` has let through, and applies them.
    fn apply(
        &mut self,
        slot: Slot,
        batch: &value::Batch,
        dedup: &Dedup,
    ) -> io::Result<BoxFuture<'_, ()>>;
}

pub(crate) struct Second<M: StateMachine> {
    pub(crate) machine: Option<Box<M>>,
    pub(crate) codec: Arc<dyn CommandCodec<M::Command>>,
}

impl<M: StateMachine> SecondMachine for Second<M> {
    fn adopt(&mut self, machine: Box<dyn Any + Send>) {
        self.machine = machine.downcast().ok();
    }

    fn machine(&mut self) -> Option<&mut AnyMachine> {
        Some(self.machine.as_deref_mut()?)
    }

    fn nesting_max(&self) -> usize {
        self.codec.nesting_max()
    }

    fn apply(
        &mut self,
        slot: Slot,
        batch: &value::Batch,
        dedup: &Dedup,
    ) -> io::Result<BoxFuture<'_, ()>> {
        let machine = self.machine.as_deref_mut().ok_or_else(unsupported)?;
        let mut commands = Vec::new();
        for (command, disposition) in batch.commands().iter().zip(dedup.dispositions()) {
            if *disposition == Disposition::Apply {
                replay::decode(&*self.codec, command, &mut commands).map_err(io::Error::other)?;
            }
        }

        let batch = Batch { slot, clock: batch.clock(), commands };
        Ok(Box::pin(async move {
            if !batch.commands.is_empty() {
                machine.apply(batch).await;
            }
        }))
    }
}

fn unsupported() -> io::Error {
    io::Error::other("the state machine is not an `App`")
}

pub(super) struct Rerun {
    pub(super) state: Arc<dyn Replayable>,
    pub(super) initial: Option<Bytes>,
    pub(super) bounds: Bounds,
    pub(super) shared: Arc<Shared>,
}

impl Rerun {
    /// Returns the digest of the state that the log gives after `through`, if it can be replayed.
    pub(super) async fn digest(
        self,
        mut second: Box<dyn SecondMachine>,
        through: Slot,
    ) -> Option<u64> {
        let replay = async move { self.run(&mut *second, through).await }.boxed();
        let digest = if paxos_env::is_simulated() {
            replay.await
        } else {
            let runtime = Handle::current();
            on_thread(move || runtime.block_on(replay)).await
        };

        digest.inspect_err(|error| tracing::warn!(%error, "cannot replay the disputed slots")).ok()
    }

    async fn run(&self, second: &mut dyn SecondMachine, through: Slot) -> io::Result<u64> {
        let (mut slot, session_state, image) = self.agreed_state().await?;
        second.adopt(self.state.machine(&image)?);
        drop(image);

        let meters = Arc::new(self.shared.meters.sharing_histograms());
        let mut dedup = Dedup::new(session_state, self.shared.known, second.nesting_max(), meters);
        dedup.catalog = Some(Arc::new(IgnoredCatalog));
        while slot < through {
            let remaining = (through.number() - slot.number()) as usize;
            for value in self.page(slot.next()).await?.iter().take(remaining) {
                slot = slot.next();
                if let Value::Batch(batch) = value {
                    dedup
                        .decide(batch)
                        .map_err(|_| io::Error::other(format!("cannot read {slot}")))?;
                    second.machine().ok_or_else(unsupported)?.raised(dedup.level().machine);
                    second.apply(slot, batch, &dedup)?.await;
                }
            }
        }

        let access = second.machine().and_then(|machine| machine.state_access());
        let access = access.ok_or_else(unsupported)?;
        let inspection = access.inspector.inspect(Depth::Thorough, StringHash::Chained).await?;
        Ok(inspection.fingerprint.digest())
    }

    /// Returns the newest snapshot that a majority has confirmed, or else the initial state.
    async fn agreed_state(&self) -> io::Result<(Slot, SessionState, Bytes)> {
        let OpenSnapshot { meta, reader } = match self.ask(Control::LendAgreed).await? {
            Ok(snapshot) => snapshot,
            Err(reason) => {
                let initial = self.initial.clone().ok_or_else(|| io::Error::other(reason))?;
                return Ok((
                    Slot::ZERO,
                    SessionState::new(SessionTable::new(self.bounds)),
                    initial,
                ));
            }
        };

        let stream = image::stream(reader, &meta, ReadMode::Inline);
        let (head, mut rest) = image::open(stream, &meta).await.map_err(io::Error::other)?;
        let mut image = Vec::new();
        while let Some(chunk) = rest.try_next().await? {
            image.extend_from_slice(&chunk);
        }

        let table = head.table(self.bounds).map_err(io::Error::other)?;
        let session_state = SessionState { table, level: head.level, catalog_image: None };
        Ok((meta.slot, session_state, image.into()))
    }

    async fn page(&self, from: Slot) -> io::Result<Vec<Value>> {
        let page = self.ask(|answer| Control::Page(PageRequest { from, answer })).await?;
        let values = page.ok().filter(|values| !values.is_empty());
        values.ok_or_else(|| io::Error::other(format!("the log no longer holds {from}")))
    }

    async fn ask<T>(&self, control: impl FnOnce(oneshot::Sender<T>) -> Control) -> io::Result<T> {
        let (answer_tx, answer_rx) = oneshot::channel();
        self.shared.request(control(answer_tx));
        let answer = self.shared.unless_stopped(answer_rx).await;
        answer.ok_or_else(|| io::Error::other("the node has stopped"))
    }
}

#[derive(Debug)]
struct IgnoredCatalog;

impl CatalogMachine for IgnoredCatalog {
    fn apply(&self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn snapshot(&self) -> Result<Bytes, String> {
        Ok(Bytes::new())
    }

    fn restore(&self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}
