//! Runs a [`TableApp`], with the record of its history and rows of all sizes in further tables.

use core::marker::PhantomData;

use async_trait::async_trait;
use paxos_core::ids::{ClusterId, GroupId};
use paxos_core::sim::Rng;

use super::sized;
use super::tracked::{self, Look, Reply, Sample, Write};
use super::{Client, Command, Expected, Kind, Layout, Program, Workload, boxed, decode, encode};
use crate::app::{Context, Query};
use crate::service::{Group, HostService, Kinds, Opener, ServiceError, connect_host};
use crate::settings::Settings;
use crate::sim::app::digest;
use crate::sim::cluster::checks::recorder::{self, Head};
use crate::sim::digest_of;
use crate::tables::{AnyTable, Table, TableApp, Tables, Transaction, View};
use crate::types::error::ClientError;

/// One row, with the history and the number of injected divergences.
const RECORD: Table<u8, (Head, u64)> = Table::new("paxos-simulator");

struct Tracked<A>(PhantomData<A>);

impl<A: TableApp> TableApp for Tracked<A> {
    type Command = Write<A::Command>;
    type Reply = Reply<Result<A::Reply, A::Error>>;
    type Error = ();

    const TABLES: &'static [&'static dyn AnyTable] = A::TABLES;
    const REMOVED_FIELDS: &'static [&'static str] = A::REMOVED_FIELDS;
    /// Small, so that commands and reads reach the disk.
    const CACHE_BYTES: usize = 32 << 10;

    fn apply(tx: &mut Transaction, cx: &Context, write: Self::Command) -> Result<Self::Reply, ()> {
        let cx = cx.with_level(cx.level().min(A::LEVEL));
        let (head, corruption) = tx.get(RECORD, &0_u8).unwrap_or_default();
        let head = recorder::extend(head, write.id, cx);
        let corruption = corruption + tracked::take_corruption();
        tx.insert(RECORD, &0_u8, &(head, corruption));
        sized::write(tx, digest_of(&head));

        let of_app = tx.attempt(|tx| A::apply(tx, &cx, write.command));
        Ok(Reply { sample: Sample { head, digest: digest(&of_app) as u64, corruption }, of_app })
    }

    fn adds_data(write: &Self::Command) -> bool {
        A::adds_data(&write.command)
    }

    fn level_of(write: &Self::Command) -> u32 {
        A::level_of(&write.command)
    }

    fn level() -> u32 {
        A::LEVEL + tracked::release()
    }

    fn is_under_test() -> bool {
        true
    }

    fn tables() -> Vec<&'static dyn AnyTable> {
        let mut tables = A::tables();
        tables.push(&RECORD);
        tables.extend(sized::TABLES);
        tables
    }
}

impl Query<View> for Look {
    type Answer = Sample;

    fn answer(self, view: &View) -> Sample {
        let (head, corruption) = view.get(RECORD, &0_u8).unwrap_or_default();
        let own = view.digest(&[&RECORD]).wrapping_add(view.digest(&sized::TABLES));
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
        let mut kinds = Kinds::new();
        if let Some(kind) = layout.created {
            kinds = kinds.tables::<Tracked<A>>(kind.name()).queries::<Tables<Tracked<A>>, Look>();
        }

        let opener = Opener::new(settings);
        if layout.main.is_none() {
            let opener = opener.kinds(kinds.level(Tracked::<A>::level()));
            return opener.host().await.inspect(HostService::serve_clients);
        }

        let node = opener.kinds(kinds).tables::<Tracked<A>>().await?;
        node.serve_queries::<Look>();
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

    fn replay(&self, commands: &[(Context, &[u8])]) -> Vec<Expected> {
        let mut tx = Transaction::new::<A>();
        let apply = |(cx, bytes): &(Context, &[u8])| {
            let reply = tx.attempt(|tx| A::apply(tx, cx, decode(bytes)));
            Expected { reply: digest(&reply) as u64, state: tx.digest(&A::tables()) as u64 }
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
    async fn send(&self, command: Option<Command>) -> Result<Sample, ClientError> {
        let Some(Command { id, bytes }) = command else { return self.query(Look).await };
        let reply = self.execute(Write { id, command: decode(&bytes) }).await?;
        Ok(reply.expect("the app's own error is inside the reply").sample)
    }

    fn remote_cluster(&self) -> Option<ClusterId> {
        self.connected_cluster()
    }
}
