//! Runs a [`TableApp`], with the record of its history and rows of all sizes in further tables.

use core::marker::PhantomData;
use core::time::Duration;
use std::panic::resume_unwind;
use std::time::SystemTime;

use async_trait::async_trait;
use paxos_core::ids::{ClusterId, GroupId};
use paxos_core::sim::Rng;

use super::costs::{self, Work};
use super::derived::Derived;
use super::tracked::{self, Look, Reply, Sample, Write};
use super::{
    Build, MALFORMED, PANIC, Release, Replayed, derived, sized, timer_command, triggers_bug,
};
use super::{
    Call, Client, Command, Expected, Followed, Kind, Layout, Program, Workload, boxed, decode,
    encode, limited,
};
use crate::app::{Context, Query};
use crate::equal_states::migration_step::MigrationStep;
use crate::service::{Group, HostService, Kinds, Opener, ServiceError, connect_host};
use crate::settings::Settings;
use crate::sim::app::digest;
use crate::sim::cluster::checks::recorder::{self, FOUNDING, Head, STEP};
use crate::sim::digest_of;
use crate::tables::api::migration::Obstacle;
use crate::tables::api::progress::PROGRESS;
use crate::tables::{
    AnyIndex, AnyTable, Migration, Table, TableApp, Tables, Transaction, View, Watch,
};
use crate::types::codec::program::SIMULATED_BUILD;
use crate::types::error::{ClientError, Rejection};

/// One row, with the history and the number of injected divergences.
const RECORD: Table<u8, (Head, u64)> = Table::new("paxos-simulator");

/// A key of [`RECORD`] that only a panicking command writes.
const UNDONE: u8 = 1;

fn read_record(view: &View) -> (Head, u64) {
    assert!(!view.contains(RECORD, &UNDONE), "a command that panicked has left a row");
    view.get(RECORD, &0_u8).unwrap_or_default()
}

struct Tracked<A>(PhantomData<A>);

impl<A: TableApp> Tracked<A> {
    /// Adds an entry to the history, and returns that with the number of injected divergences.
    fn record(tx: &mut Transaction, cx: &Context, id: String) -> (Head, u64) {
        let (head, corruption) = read_record(tx);
        let record = (recorder::extend(head, id, *cx), corruption + tracked::take_corruption());
        tx.insert(RECORD, &0_u8, &record);
        record
    }

    /// Joins no history, and leaves an injected divergence to the next command.
    fn write_and_panic(tx: &mut Transaction, seed: u64) -> ! {
        tx.insert(RECORD, &UNDONE, &(Head::default(), 0));
        sized::write(tx, seed);
        Derived::<A>::write(tx, seed);

        // This calls no panic hook. Any other panic does, and so fails the seed.
        resume_unwind(Box::new("the simulator has injected this panic"))
    }
}

impl<A: TableApp> TableApp for Tracked<A> {
    type Command = Write<A::Command>;
    type Reply = Reply<Result<A::Reply, A::Error>>;
    type Error = ();

    const TABLES: &'static [&'static dyn AnyTable] = A::TABLES;
    const WATCHED: &'static [&'static dyn AnyTable] = &[&sized::ROWS];
    const REMOVED_FIELDS: &'static [&'static str] = A::REMOVED_FIELDS;
    /// Small, so that commands and reads reach the disk.
    const CACHE_BYTES: usize = 32 << 10;

    fn apply(tx: &mut Transaction, cx: &Context, write: Self::Command) -> Result<Self::Reply, ()> {
        if write.id == PANIC || (triggers_bug(&write.id) && Build::current() == Build::Faulty) {
            Self::write_and_panic(tx, digest_of(&cx.slot()));
        }
        if write.id.ends_with(MALFORMED) && Build::current() == Build::Strict {
            return Err(());
        }

        let cx = cx.with_level(cx.level().min(A::LEVEL));
        costs::spend_on_command(&write.id);
        write.check_timer(&cx, || A::next_timer(tx));
        let (head, corruption) = Self::record(tx, &cx, write.id);
        sized::write(tx, digest_of(&head));
        Derived::<A>::write(tx, digest_of(&head));

        let of_app = tx.attempt(|tx| A::apply(tx, &cx, write.command));
        Ok(Reply { sample: Sample { head, digest: digest(&of_app) as u64, corruption }, of_app })
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Self::Command)> {
        Write::of_timer(A::next_timer(view))
    }

    fn found(tx: &mut Transaction, cx: &Context, entry: &[u8]) {
        if tx.found(entry) > 0 {
            Self::record(tx, &cx.with_level(cx.level().min(A::LEVEL)), FOUNDING.to_owned());
        }
    }

    fn migration_step(
        tx: &mut Transaction,
        cx: &Context,
        step: MigrationStep,
    ) -> Result<(), Obstacle> {
        Self::record(tx, &cx.with_level(cx.level().min(A::LEVEL)), format!("{STEP}{}", step.rows));
        costs::spend(Work::MigrationStep);
        tx.take_step(step)
    }

    fn indexes() -> Vec<&'static dyn AnyIndex> {
        A::indexes().into_iter().chain(derived::indexes()).collect()
    }

    fn migrations() -> Vec<&'static dyn Migration> {
        A::migrations().into_iter().chain(Derived::<A>::migrations()).collect()
    }

    fn adds_data(write: &Self::Command) -> bool {
        A::adds_data(&write.command)
    }

    fn level_of(write: &Self::Command) -> u32 {
        A::level_of(&write.command)
    }

    fn level() -> u32 {
        A::LEVEL + Release::current().extra_level()
    }

    fn is_under_test() -> bool {
        true
    }

    fn tables() -> Vec<&'static dyn AnyTable> {
        let mut tables = A::tables();
        tables.push(&RECORD);
        tables.extend(sized::TABLES);
        tables.extend(derived::tables());
        tables
    }
}

impl Query<View> for Look {
    type Answer = Sample;

    fn answer(self, view: &View) -> Sample {
        self.spend();
        let (head, corruption) = read_record(view);
        let own = view.digest(
            &[&[&RECORD as &dyn AnyTable, &PROGRESS][..], &sized::TABLES, &derived::TABLES]
                .concat(),
        );
        let digest = view.scanned_digest().wrapping_sub(own);
        Sample { head, digest: digest as u64, corruption }
    }
}

pub(crate) struct TableProgram<A: TableApp> {
    pub(crate) workload: Workload<A::Command>,
}

#[async_trait]
impl<A: TableApp> Program for TableProgram<A> {
    async fn open(&self, settings: Settings, layout: Layout) -> Result<HostService, ServiceError> {
        SIMULATED_BUILD.get_or_init(|| super::build::identity);

        let mut kinds = Kinds::new();
        if let Some(kind) = layout.created {
            kinds = kinds.tables::<Tracked<A>>(kind.name()).queries::<Tables<Tracked<A>>, Look>();
            kinds = kinds.feed::<Tables<Tracked<A>>, _>(|write| Some(write.id));
        }

        let opener = Opener::new(settings);
        if layout.main.is_none() {
            let opener = opener.kinds(kinds.level(Tracked::<A>::level()));
            return opener.host().await.inspect(HostService::serve_clients);
        }

        let node = opener.kinds(kinds).tables::<Tracked<A>>().await?;
        node.serve_queries::<Look>();
        node.serve_feed(|write| Some(write.id));
        node.while_leading(tracked::record_token(node.host()));
        Ok(node.host())
    }

    async fn local(
        &self,
        host: &HostService,
        group: GroupId,
        _: Kind,
    ) -> Result<Box<dyn Client>, String> {
        let group = host.group::<Tables<Tracked<A>>>(group).await;
        group.map(boxed).map_err(|error| error.to_string())
    }

    async fn connect(
        &self,
        settings: Settings,
        group: GroupId,
        _: Kind,
    ) -> Option<Box<dyn Client>> {
        let client = connect_host(settings).await.ok()?;
        client.group::<Tables<Tracked<A>>>(group).await.ok().map(boxed)
    }

    fn draw(&self, rng: &mut Rng) -> Option<Vec<u8>> {
        (self.workload)(rng).as_ref().map(encode)
    }

    fn replay(&self, commands: &[(Context, Replayed<'_>)]) -> Vec<Expected> {
        let mut tx = Transaction::new::<A>();
        let apply = |(cx, entry): &(Context, Replayed<'_>)| {
            let command = match entry {
                Replayed::Command(bytes) => Some(decode(bytes)),
                Replayed::Timer => timer_command(cx, A::next_timer(&tx)),
                Replayed::Step(_) | Replayed::Founding => None,
            };
            tx.enter(cx);
            if let Replayed::Step(rows) = entry {
                tx.migrate(*rows).expect("the reference panics at a row that it cannot pass");
            } else if let Replayed::Founding = entry {
                tx.found(&[]);
            }

            let reply = command.map(|command| tx.attempt(|tx| A::apply(tx, cx, command)));
            Expected {
                reply: reply.as_ref().map_or(0, digest) as u64,
                state: tx.digest(&A::tables()) as u64,
            }
        };
        commands.iter().map(apply).collect()
    }

    fn level(&self) -> u32 {
        A::LEVEL
    }

    fn has_tables(&self) -> bool {
        true
    }
}

#[async_trait]
impl<A: TableApp> Client for Group<Tables<Tracked<A>>> {
    async fn send(&self, call: Call, timeout: Option<Duration>) -> Result<Sample, ClientError> {
        let group = limited(self, timeout);
        let Command { id, bytes } = match call {
            Call::Command(command) => command,
            Call::Query(slow) => return group.query(Look(slow)).await,
        };
        let reply = group.execute(Write { id, command: decode(&bytes) }).await?;
        // The app's own error is inside the reply. A refusal, like a rejection, must have no effect.
        let refused = |()| Rejection::Answer("the strict build has refused it".to_owned());
        Ok(reply.map_err(refused).map_err(ClientError::Rejected)?.sample)
    }

    fn remote_cluster(&self) -> Option<ClusterId> {
        self.connected_cluster()
    }

    fn followed(&self) -> Option<&dyn Followed> {
        Some(self)
    }

    fn watch_rows(&self) -> Option<Watch<String, String>> {
        Some(self.watch(sized::ROWS, ..))
    }
}
