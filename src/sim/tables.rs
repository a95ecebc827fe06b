//! Runs a [`TableApp`] in the simulators.

use core::fmt;
use core::marker::PhantomData;
use std::io;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use paxos_core::ids::Slot;
use serde::{Deserialize, Serialize};

use super::app::digest;
use super::cluster::ClusterSimulation;
use super::{Question, Rng, Simulation};
use crate::app::{Answer, Context, QueryHandler, Read, Reply};
use crate::codec::{Cbor, DEFAULT_NESTING_MAX, cbor};
use crate::machine::{Batch, SnapshotError, SnapshotStream, StateMachine};
use crate::tables::{TableApp, Transaction, View};

impl<A: TableApp<Command: Clone>> Simulation<TablesInMemory<A>> {
    /// Like [`Simulation::for_app`], for a [`TableApp`] (feature `tables`). The first argument only
    /// names its type.
    ///
    /// After every slot, the replicas' rows and replies are compared. The tables are in memory, so
    /// this tests the app alone. `with_operator` adds the real files.
    pub fn for_tables(
        _app: A,
        workload: impl Fn(&mut Rng) -> Question<A::Command, Read<View>> + Send + Sync + 'static,
    ) -> Self {
        let mut simulation = Self::new(TablesInMemory::new, workload)
            .codec(Cbor)
            .raise_level(A::LEVEL)
            .digest(|machine| machine.tx.digest(&A::tables()) as u64);
        simulation.setting.unordered = Some(|reply| digest(reply.as_ref()).to_le_bytes().into());
        simulation
    }

    /// Also runs each seed on a [whole cluster](super::cluster) with an operator, as for an
    /// [`crate::App`]. The tables are then files on simulated disks, which lose power during copies,
    /// and which are damaged, scrubbed and repaired.
    #[must_use]
    pub fn with_operator(self) -> Self {
        let simulation = ClusterSimulation::for_tables::<A>(self.command_workload());
        self.with_cluster(simulation)
    }
}

/// The state machine of [`Simulation::for_tables`]. Its snapshot is the list of all its commands.
pub struct TablesInMemory<A> {
    tx: Transaction,
    applied: Vec<Applied>,
    level: u32,
    app: PhantomData<fn() -> A>,
}

/// An encoded command, with its context.
#[derive(Deserialize, Serialize)]
struct Applied {
    slot: u64,
    millis: u64,
    level: u32,
    command: Vec<u8>,
}

impl<A> fmt::Debug for TablesInMemory<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tx.fmt(f)
    }
}

impl<A: TableApp> TablesInMemory<A> {
    fn new() -> Self {
        Self { tx: Transaction::new::<A>(), applied: Vec::new(), level: 0, app: PhantomData }
    }

    fn execute(&mut self, entry: Applied) -> Reply<Result<A::Reply, A::Error>> {
        let cx = Context::at_millis(Slot::new(entry.slot), entry.millis).with_level(entry.level);
        let command = cbor::decode(&entry.command, DEFAULT_NESTING_MAX);
        let command = command.expect("encoding has checked the command");

        self.applied.push(entry);
        Reply::new(self.tx.attempt(|tx| A::apply(tx, &cx, command)))
    }
}

#[async_trait]
impl<A: TableApp> StateMachine for TablesInMemory<A> {
    type Command = A::Command;
    type Reply = Reply<Result<A::Reply, A::Error>>;
    type Query = Read<View>;
    type Answer = Answer;

    async fn apply(&mut self, batch: Batch<A::Command>) -> Vec<Self::Reply> {
        let slot = batch.slot.number();
        let millis = batch.clock.millis().max(self.applied.last().map_or(0, |last| last.millis));
        let execute = |command: &A::Command| {
            let command = cbor::encode(command).expect("the command came from the log");
            self.execute(Applied { slot, millis, level: self.level, command })
        };
        batch.commands.iter().map(execute).collect()
    }

    async fn query(&self, read: Read<View>) -> Answer {
        read.answer(&self.tx, &QueryHandler::new())
    }

    fn level(&self) -> u32 {
        A::LEVEL
    }

    fn level_of(command: &A::Command) -> u32 {
        A::level_of(command)
    }

    fn raised(&mut self, level: u32) {
        self.level = level;
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let image = postcard::to_stdvec(&self.applied).map_err(io::Error::other);
        Ok(stream::iter([image.map(Into::into)]).boxed())
    }

    async fn restore(&mut self, _: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let chunks: Vec<_> = from.try_collect().await.map_err(SnapshotError::Io)?;
        let applied: Vec<Applied> = postcard::from_bytes(&chunks.concat())
            .map_err(|error| SnapshotError::Io(io::Error::other(error)))?;

        *self = Self { level: self.level, ..Self::new() };
        for entry in applied {
            self.execute(entry);
        }
        Ok(())
    }
}
