//! Runs a [`TableApp`] in the simulators.

use core::any::Any;
use core::fmt;
use core::marker::PhantomData;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use paxos_core::ids::{LogClock, Slot};
use serde::{Deserialize, Serialize};

use super::app::rollout::{self, AnyApp, Image, Logged, NextTimer, Release};
use super::app::{Replay, UPGRADE, UPGRADE_AND_ROLLBACK, digest, logged_commands};
use super::cluster::ClusterSimulation;
use super::failure::show;
use super::witness::explains;
use super::{Question, Rng, Simulation};
use crate::app::{Answer, Context, QueryHandler, Read, Reply, due_clock};
use crate::tables::{TableApp, Transaction, View};
use crate::types::codec::{Cbor, DEFAULT_NESTING_MAX, cbor};
use crate::types::machine::{Batch, SnapshotError, SnapshotStream, StateDigest, StateMachine};

impl<A: TableApp<Command: Clone>> Simulation<TablesInMemory<A>> {
    /// Like [`Simulation::for_app`], for a [`TableApp`] (feature `tables`). The first argument only
    /// names its type.
    ///
    /// After every slot, the replicas' rows and replies are compared. The tables are in memory, so
    /// this tests the app alone. `with_operator` adds the real files. A seed also fails if a range, in
    /// a command or in a read, differs from what its key's `Ord` gives. Timers fire on simulated time,
    /// and a migration takes a step of two rows before each command.
    pub fn for_tables(
        _app: A,
        workload: impl Fn(&mut Rng) -> Question<A::Command, Read<View>> + Send + Sync + 'static,
    ) -> Self {
        let mut simulation = Self::new(TablesInMemory::new, workload)
            .codec(Cbor)
            .raise_level(A::LEVEL)
            .digest(|machine| machine.tx.digest(&A::tables()) as u64);
        simulation.setting.unordered = Some(|reply| digest(reply.as_ref()).to_le_bytes().into());
        simulation.setting.is_error = |reply| Result::is_err(reply.as_ref());
        simulation.setting.show_reply = |reply| show(reply.as_ref());
        simulation
    }

    /// Adds an invariant of the tables, which is checked as that of an [`crate::App`] is.
    ///
    /// In a rollout it also checks the new release's tables, through its migrations, unless the new
    /// release has [its own](Self::invariant_after_upgrade). That ends if a migration moves one of this
    /// release's tables, or if this release can no longer read a row.
    #[must_use]
    pub fn invariant(
        mut self,
        check: impl Fn(&View) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let check = Arc::new(check);
        let in_rollout = Arc::clone(&check);
        self.setting.invariants.push(Arc::new(move |machine| check(&machine.tx)));
        self.setting
            .rollout_invariants
            .old
            .push(Arc::new(move |state| check_as::<A>(view_of(state), &*in_rollout)));
        self
    }

    /// Adds an invariant of the new release's tables in a rollout. It is checked from the raise on, and
    /// so also while migrations run. The old release's invariants then apply only to that release.
    #[must_use]
    pub fn invariant_after_upgrade(
        mut self,
        check: impl Fn(&View) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.setting.rollout_invariants.new.push(Arc::new(move |state| check(view_of(state))));
        self
    }

    /// Checks that each history is linearizable, as for an [`crate::App`]: every read must return
    /// what the tables held at some time while it was in progress.
    #[must_use]
    pub fn linearizable_as_app(mut self) -> Self
    where
        A::Command: fmt::Debug,
        A::Reply: fmt::Debug,
        A::Error: fmt::Debug,
    {
        self.setting.checks.push(Arc::new(|_, history, log, moments| {
            let mut tx = Transaction::new::<A>();
            let mut views = vec![tx.copy()];
            for (cx, command) in logged_commands::<TablesInMemory<A>>(history, log, moments) {
                drop(tx.apply_simulated::<A>(&cx, command.clone()));
                views.push(tx.copy());
            }
            explains(&Replay::new(views), history, log)
        }));
        self
    }

    /// Also tests a rolling upgrade to another release, as for an [`crate::App`]. The first argument
    /// only names that release's type, and `workload` draws its commands.
    ///
    /// The rollout begins once the old release's level is raised. Each restart checks all stored
    /// rows, and replays the commands after them, as after a crash. A seed fails if a release cannot
    /// read a command, a reply or a row, if it would drop a row's data, or if replies or tables differ.
    /// The failure names the step and the table.
    #[must_use]
    pub fn upgrade_to<B: TableApp>(
        self,
        _app: B,
        workload: impl Fn(&mut Rng) -> B::Command + Send + Sync + 'static,
    ) -> Self {
        self.roll_out(UPGRADE, release::<A, B>, workload, B::level_of)
    }

    /// Like `upgrade_to`, but rolls all replicas back and upgrades them again before anything is sent
    /// that only the new release reads.
    #[must_use]
    pub fn upgrade_and_roll_back<B: TableApp>(
        self,
        _app: B,
        workload: impl Fn(&mut Rng) -> B::Command + Send + Sync + 'static,
    ) -> Self {
        self.roll_out(UPGRADE_AND_ROLLBACK, release::<A, B>, workload, B::level_of)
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

fn view_of(state: &dyn AnyApp) -> &View {
    state.as_any().downcast_ref().expect("both releases have tables")
}

/// Checks an invariant of the release `A` on tables that a later release may have written.
fn check_as<A: TableApp>(
    view: &View,
    check: &dyn Fn(&View) -> Result<(), String>,
) -> Result<(), String> {
    let checked = || view.as_seen_by::<A>().map_or(Ok(()), |tx| check(&tx));
    catch_unwind(AssertUnwindSafe(checked)).unwrap_or_else(|panic| {
        // A read unwinds at a row that it cannot decode.
        if view.has_rows_of::<A>() {
            resume_unwind(panic);
        }
        Ok(())
    })
}

/// One replica's tables in a rollout.
struct RolledOut<A>(Transaction, PhantomData<A>);

fn release<Old: TableApp, New: TableApp>(release: Release) -> Box<dyn AnyApp> {
    match release {
        Release::Old => Box::new(RolledOut::<Old>(Transaction::new::<Old>(), PhantomData)),
        Release::New => Box::new(RolledOut::<New>(Transaction::new::<New>(), PhantomData)),
    }
}

impl<A: TableApp> AnyApp for RolledOut<A> {
    fn as_any(&self) -> &dyn Any {
        let view: &View = &self.0;
        view
    }

    fn timer(&self) -> Option<NextTimer> {
        let (due, command) = A::next_timer(&self.0)?;
        Some((due_clock(due), A::level_of(&command), cbor::encode(&command).ok()?))
    }

    fn is_error(&self, reply: &[u8]) -> bool {
        let reply = cbor::decode::<Result<A::Reply, A::Error>>(reply, DEFAULT_NESTING_MAX);
        reply.is_ok_and(|reply| reply.is_err())
    }

    fn execute(&mut self, (cx, command): &Logged) -> Result<Vec<u8>, String> {
        rollout::execute(command, |command| self.0.apply_simulated::<A>(cx, command))
    }

    fn accepts(&self, command: &[u8]) -> bool {
        rollout::accepts::<A::Command>(command)
    }

    fn read_reply(&self, reply: &[u8]) -> Result<u128, String> {
        rollout::read_reply::<Result<A::Reply, A::Error>>(reply)
    }

    fn snapshot(&self) -> Result<Image, String> {
        Ok(Box::new(self.0.copy()))
    }

    fn restore(&mut self, image: &Image) -> Result<(), String> {
        let view: &View = image.downcast_ref().expect("both releases have tables");
        self.0 = view.reopen::<A>().map_err(|error| format!("cannot open the tables: {error}"))?;
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        self.0.digests().dump()
    }

    fn record(&self) -> Result<Vec<u8>, String> {
        Ok(self.0.digests().record())
    }

    fn check_replay(&self, record: &[u8]) -> Result<(), String> {
        let table = self.0.digests().changed_table(record).map_err(|error| error.to_string())?;
        rollout::require_unchanged(table)
    }

    fn state_digest(&self) -> u128 {
        self.0.digests().sum()
    }

    fn own_digest(&self) -> Option<StateDigest> {
        None
    }

    fn highest_level(&self) -> u32 {
        A::LEVEL
    }

    fn has_tables(&self) -> bool {
        true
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
        Reply::new(self.tx.apply_simulated::<A>(&cx, command))
    }
}

#[async_trait]
impl<A: TableApp> StateMachine for TablesInMemory<A> {
    type Command = A::Command;
    type Reply = Reply<Result<A::Reply, A::Error>>;
    type Query = Read<View>;
    type Answer = Answer;

    fn removed_fields() -> &'static [&'static str] {
        A::REMOVED_FIELDS
    }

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
        read.answer(&self.tx, self.tx.state.slot, &QueryHandler::new())
    }

    fn next_timer(&self) -> Option<(LogClock, A::Command)> {
        let (due, command) = A::next_timer(&self.tx)?;
        Some((due_clock(due), command))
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
        let image = postcard::to_vec(&self.applied).map_err(io::Error::other);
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
