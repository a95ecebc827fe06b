//! The program that the simulated machines run: the user's [`App`], with a record of its history.
//!
//! Only this folder is generic. The rest of the simulator sees a [`Program`].

mod build;
pub(crate) mod costs;
#[cfg(feature = "tables")]
mod derived;
mod on_disk;
mod release;
#[cfg(feature = "tables")]
pub(crate) mod sized;
#[cfg(feature = "tables")]
mod tables;
mod tracked;

use core::time::Duration;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use paxos_core::ids::{ClusterId, GroupId};
use paxos_core::sim::Rng;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::build::{Build, FILE_LABEL, MALFORMED, triggers_bug};
use self::costs::SlowQuery;
use self::on_disk::{OnDisk, STATE_FILE};
pub(crate) use self::on_disk::{SEGMENT, SEGMENT_FILE};
pub(crate) use self::release::Release;
#[cfg(feature = "tables")]
pub(crate) use self::tables::TableProgram;
use self::tracked::{Look, Tracked, Write};
pub(crate) use self::tracked::{Sample, corrupt_next_apply};
use crate::app::{App, Context, Query};
use crate::low_level::node::{CommandStream, FeedPosition};
use crate::operations::backup::state_files::TABLES;
use crate::service::{
    AppType, Group, GroupType, HostService, Kinds, Machine, Opener, ServiceError, connect,
    connect_host,
};
use crate::settings::Settings;
use crate::sim::app::{digest, state_digest};
use crate::sim::cluster::checks::timers;
use crate::types::codec::{DEFAULT_NESTING_MAX, cbor};
use crate::types::error::ClientError;
use crate::types::request::Consistency;

pub(crate) const MAIN: GroupId = GroupId::new(0);

/// The names of the files that hold a state on disk. A state has one of them.
pub(crate) const STATE_FILES: [&str; 2] = [STATE_FILE, TABLES];

pub(crate) fn is_state_file(path: &Path) -> bool {
    STATE_FILES.iter().any(|name| path.ends_with(name))
}

/// Where a group keeps its state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    InMemory,
    OnDisk,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::InMemory => "in-memory",
            Self::OnDisk => "on-disk",
        }
    }
}

/// The groups that a cluster runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) main: Option<Kind>,
    pub(crate) created: Option<Kind>,
    pub(crate) size: StateSize,
    /// Whether an app's state on disk includes a [`SEGMENT_FILE`].
    pub(crate) has_segments: bool,
}

/// The size that a large state claims to have, so that a seed need not write that much.
pub(crate) const LARGE_STATE_BYTES: u64 = 9 << 20;

/// How an app's state on disk presents itself. A large one streams its copies.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum StateSize {
    Small,
    Large,
    LargeWithHoldings,
}

impl Layout {
    pub(crate) fn kind_of(self, group: GroupId) -> Option<Kind> {
        if group == MAIN { self.main } else { self.created }
    }
}

/// An encoded command of the app.
#[derive(Clone)]
pub(crate) struct Command {
    /// A unique text, by which the command can be found in a log.
    pub(crate) id: String,
    pub(crate) bytes: Vec<u8>,
}

/// What a client sends.
pub(crate) enum Call {
    Command(Command),
    /// Reads the whole state.
    Query(Option<SlowQuery>),
}

impl From<Option<Command>> for Call {
    fn from(command: Option<Command>) -> Self {
        command.map_or(Self::Query(None), Self::Command)
    }
}

/// The id of every command that writes rows and then panics. It includes no other command's id,
/// because the checks search the logs for those.
pub(crate) const PANIC: &str = "panic";

/// An entry of a history, for the reference copy.
#[derive(Clone, Copy)]
pub(crate) enum Replayed<'a> {
    Command(&'a [u8]),
    Timer,
    #[cfg_attr(not(feature = "tables"), expect(dead_code, reason = "only tables migrate"))]
    Step(u16),
    /// A founding entry that has ended the migrations up to the level of its context.
    Founding,
}

/// The digests of the reference copy's reply to a command, and of its state afterwards.
#[derive(Clone, Copy)]
pub(crate) struct Expected {
    pub(crate) reply: u64,
    pub(crate) state: u64,
}

#[async_trait]
pub(crate) trait Program: Send + Sync {
    async fn open(&self, settings: Settings, layout: Layout) -> Result<HostService, ServiceError>;

    async fn local(
        &self,
        host: &HostService,
        group: GroupId,
        kind: Kind,
    ) -> Result<Box<dyn Client>, String>;

    async fn connect(
        &self,
        settings: Settings,
        group: GroupId,
        kind: Kind,
    ) -> Option<Box<dyn Client>>;

    /// Draws a command from the workload, or `None` for a read.
    fn draw(&self, rng: &mut Rng) -> Option<Vec<u8>>;

    /// Applies commands to a new reference copy.
    fn replay(&self, commands: &[(Context, Replayed<'_>)]) -> Vec<Expected>;

    /// Returns the level of the first [`Release`].
    fn level(&self) -> u32;

    /// Returns whether it keeps every group in tables on disk.
    fn has_tables(&self) -> bool {
        false
    }
}

/// A handle of one group.
#[async_trait]
pub(crate) trait Client: Send + Sync {
    async fn send(&self, call: Call, timeout: Option<Duration>) -> Result<Sample, ClientError>;

    fn remote_cluster(&self) -> Option<ClusterId>;

    fn followed(&self) -> Option<&dyn Followed> {
        None
    }

    /// Watches the rows of all sizes, if the group is on tables.
    #[cfg(feature = "tables")]
    fn watch_rows(&self) -> Option<crate::tables::Watch<String, String>> {
        None
    }
}

/// A handle of a group whose change feed has the id of each command.
#[async_trait]
pub(crate) trait Followed: Send + Sync {
    async fn look(&self) -> Result<(Sample, FeedPosition), ClientError>;

    async fn look_with(&self, consistency: Consistency) -> Result<Sample, ClientError>;

    fn follow(&self, position: FeedPosition) -> CommandStream<String>;
}

#[async_trait]
impl<T: AppType> Followed for Group<T>
where
    Look: Query<T::State, Answer = Sample>,
{
    async fn look(&self) -> Result<(Sample, FeedPosition), ClientError> {
        self.query_with_position(Look(None)).await
    }

    async fn look_with(&self, consistency: Consistency) -> Result<Sample, ClientError> {
        self.query_with(consistency, Look(None)).await
    }

    fn follow(&self, position: FeedPosition) -> CommandStream<String> {
        self.feed_from(position)
    }
}

pub(crate) struct AppProgram<A: App> {
    pub(crate) make: Arc<dyn Fn() -> A + Send + Sync>,
    pub(crate) workload: Workload<A::Command>,
}

type Workload<C> = Box<dyn Fn(&mut Rng) -> Option<C> + Send + Sync>;

#[async_trait]
impl<A: App> Program for AppProgram<A> {
    async fn open(&self, settings: Settings, layout: Layout) -> Result<HostService, ServiceError> {
        let make = Arc::clone(&self.make);
        let mut kinds = match layout.created {
            None => Kinds::new(),
            Some(kind @ Kind::InMemory) => Kinds::new()
                .app(kind.name(), move |_| Tracked::new(make()))
                .queries::<Tracked<A>, Look>()
                .feed::<Tracked<A>, _>(|write| Some(write.id)),
            Some(kind @ Kind::OnDisk) => Kinds::new()
                .on_disk(kind.name(), move |_, dir| OnDisk::open(dir, make(), layout))
                .machine_queries::<OnDisk<A>>(),
        };
        if layout.main.is_none() {
            kinds = kinds.level(self.level() + Release::current().extra_level());
        }

        let make = Arc::clone(&self.make);
        let opener = Opener::new(settings).kinds(kinds);
        match layout.main {
            None => opener.host().await.inspect(HostService::serve_clients),
            Some(Kind::InMemory) => {
                let node = opener.app(Tracked::new(make())).await?;
                node.serve_queries::<Look>();
                node.serve_feed(|write| Some(write.id));
                node.while_leading(tracked::record_token(node.host()));
                Ok(node.host())
            }
            Some(Kind::OnDisk) => {
                let node = opener.on_disk(move |dir| OnDisk::open(dir, make(), layout)).await?;
                node.serve_clients();
                Ok(node.host())
            }
        }
    }

    async fn local(
        &self,
        host: &HostService,
        group: GroupId,
        kind: Kind,
    ) -> Result<Box<dyn Client>, String> {
        let client = match kind {
            Kind::InMemory => host.group::<Tracked<A>>(group).await.map(boxed),
            Kind::OnDisk => host.group::<Machine<OnDisk<A>>>(group).await.map(boxed),
        };
        client.map_err(|error| error.to_string())
    }

    async fn connect(
        &self,
        settings: Settings,
        group: GroupId,
        kind: Kind,
    ) -> Option<Box<dyn Client>> {
        if group == MAIN && kind == Kind::InMemory {
            return Some(boxed(connect::<Tracked<A>>(settings).await.ok()?.group()));
        }

        let client = connect_host(settings).await.ok()?;
        match kind {
            Kind::InMemory => client.group::<Tracked<A>>(group).await.ok().map(boxed),
            Kind::OnDisk => client.group::<Machine<OnDisk<A>>>(group).await.ok().map(boxed),
        }
    }

    fn draw(&self, rng: &mut Rng) -> Option<Vec<u8>> {
        (self.workload)(rng).as_ref().map(encode)
    }

    fn replay(&self, commands: &[(Context, Replayed<'_>)]) -> Vec<Expected> {
        let mut state = (self.make)();
        let apply = |(cx, entry): &(Context, Replayed<'_>)| {
            let command = match entry {
                Replayed::Command(bytes) => Some(decode(bytes)),
                Replayed::Timer => timer_command(cx, state.next_timer()),
                Replayed::Step(_) | Replayed::Founding => None,
            };
            let reply = command.map(|command| state.apply(cx, command));
            let reply = reply.as_ref().map_or(0, digest);
            Expected { reply: reply as u64, state: state_digest(&state) as u64 }
        };
        commands.iter().map(apply).collect()
    }

    fn level(&self) -> u32 {
        (self.make)().level()
    }
}

fn boxed(client: impl Client + 'static) -> Box<dyn Client> {
    Box::new(client)
}

fn limited<T: GroupType>(group: &Group<T>, timeout: Option<Duration>) -> Group<T> {
    timeout.map_or_else(|| group.clone(), |timeout| group.clone().with_timeout(timeout))
}

fn encode<C: Serialize + DeserializeOwned>(command: &C) -> Vec<u8> {
    cbor::encode(command).expect("the workload's commands can be encoded")
}

fn decode<C: DeserializeOwned>(bytes: &[u8]) -> C {
    cbor::decode(bytes, DEFAULT_NESTING_MAX).expect("encoding has checked the command")
}

/// Returns the command that a timer had in `cx`, where the reference copy names the timer `next`.
fn timer_command<C: DeserializeOwned>(cx: &Context, next: Option<(SystemTime, C)>) -> Option<C> {
    let unwanted = timers::unwanted_command(cx).map(|bytes| decode(&bytes));
    unwanted.or(next.map(|(_, command)| command))
}

#[async_trait]
impl<A: App> Client for Group<Tracked<A>> {
    async fn send(&self, call: Call, timeout: Option<Duration>) -> Result<Sample, ClientError> {
        let group = limited(self, timeout);
        let Command { id, bytes } = match call {
            Call::Command(command) => command,
            // A closure soon runs on its caller's task, which a query never does.
            Call::Query(None) if group.is_pinned() => {
                return group.read(|state| Look(None).answer(state)).await;
            }
            Call::Query(slow) => return group.query(Look(slow)).await,
        };
        let reply = group.execute(Write { id, command: decode(&bytes) }).await?;
        Ok(reply.sample)
    }

    fn remote_cluster(&self) -> Option<ClusterId> {
        self.connected_cluster()
    }

    fn followed(&self) -> Option<&dyn Followed> {
        Some(self)
    }
}

#[async_trait]
impl<A: App> Client for Group<Machine<OnDisk<A>>> {
    async fn send(&self, call: Call, timeout: Option<Duration>) -> Result<Sample, ClientError> {
        let group = limited(self, timeout);
        let Command { id, bytes } = match call {
            Call::Command(command) => command,
            Call::Query(slow) => return group.query(slow).await,
        };
        group.execute(Write { id, command: decode(&bytes) }).await
    }

    fn remote_cluster(&self) -> Option<ClusterId> {
        self.connected_cluster()
    }
}
