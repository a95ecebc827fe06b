//! The kinds of groups that an application runs.

use core::any::{Any, TypeId, type_name};
use core::fmt;
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::GroupId;
use paxos_core::value::{CommandKind, Level};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::app::feed::Selection;
use crate::app::{App, Query, QueryHandler, Replicated};
use crate::low_level::host::{GroupBuilder, Host};
use crate::low_level::node::Node;
use crate::low_level::node::access::NodeAccess;
use crate::low_level::remote::server::executor::{Executor, NodeExecutor, QueryCodec};
use crate::operations::admin::Handler;
use crate::service::directory::state_dir::StateDir;
use crate::service::groups::{Groups, auto_raise, first_level};
use crate::service::screen::decode::{self, CommandScreen, QueryDecoder};
use crate::service::types::{AppType, GroupType};
use crate::settings::{Codec, Settings};
use crate::types::codec::{Cbor, Postcard};
use crate::types::error::ClientError;
use crate::types::machine::StateMachine;

/// A node whose state machine may be of any type.
pub(crate) trait AnyNode: Any + Send + Sync {
    fn access(&self) -> NodeAccess;
    fn handler(&self) -> Handler;
    fn raise_to_first_level(&self, is_first_start: bool, groups: Weak<Groups>);
    fn raise_automatically(&self);
    fn barrier(&self) -> BoxFuture<'_, Result<(), ClientError>>;
    /// Commits and applies a command that changes nothing in any release.
    fn use_up_slot(&self) -> BoxFuture<'_, Result<(), ClientError>>;
}

impl<M: StateMachine> AnyNode for Node<M> {
    fn access(&self) -> NodeAccess {
        Self::access(self)
    }

    fn raise_to_first_level(&self, is_first_start: bool, groups: Weak<Groups>) {
        first_level::raise(self, is_first_start, Some(groups));
    }

    fn raise_automatically(&self) {
        auto_raise::start(self);
    }

    fn barrier(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        async { self.client().barrier().await.map(drop) }.boxed()
    }

    fn use_up_slot(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        let command = CommandKind::Raise { level: Level::default() };
        async move { self.client().execute_control(command).await.map(drop) }.boxed()
    }

    fn handler(&self) -> Handler {
        Handler::new(self, None)
    }
}

type Starting = BoxFuture<'static, Result<Arc<dyn AnyNode>, String>>;
type Start = Box<dyn Fn(&Host, GroupId, &Settings, &StateDir) -> Starting + Send + Sync>;

/// A registered kind.
pub(crate) struct Kind {
    pub(crate) name: String,
    /// The type of its [`Node`].
    pub(crate) node_type: TypeId,
    pub(crate) machine_name: &'static str,
    pub(crate) is_internal: bool,
    pub(crate) is_on_disk: bool,
    /// Returns the executor of routed requests for a node of this kind.
    pub(crate) executor: fn(&Kinds, &dyn AnyNode) -> Box<dyn Executor>,
    pub(crate) screen_commands: CommandScreen,
    has_own_codec: Arc<AtomicBool>,
    start: Start,
}

impl Kind {
    /// Returns whether a local replica has started with another codec than that of the settings.
    pub(crate) fn has_own_codec(&self) -> bool {
        self.has_own_codec.load(Ordering::Relaxed)
    }
}

fn executor<M: StateMachine>(kinds: &Kinds, node: &dyn AnyNode) -> Box<dyn Executor> {
    let node = (node as &dyn Any).downcast_ref().expect("a kind starts nodes of one type");
    Box::new(NodeExecutor::<M>::new(node, kinds.query_codec().cloned()))
}

/// The kind of the main group, for [`crate::HostClient::group_of_kind`].
pub(crate) const MAIN_KIND: &str = "main";

/// The state machine of each kind of group, by the name given to [`crate::HostService::create`].
///
/// Every host needs the same kinds. The function for a kind is called whenever a host starts a
/// replica of it, also after a restart, and must return the same initial state for the same id.
/// Registering a name again replaces its function.
#[derive(Default)]
#[must_use = "pass it to `Opener::kinds`"]
pub struct Kinds {
    by_name: BTreeMap<String, Kind>,
    pub(crate) level: u32,
    pub(crate) is_dumped: bool,
    /// The [`QueryHandler`] of each type of app.
    query_handlers: BTreeMap<TypeId, Box<dyn Any + Send + Sync>>,
    /// The [`QueryCodec`] of each type of state machine that serves queries.
    query_codecs: BTreeMap<TypeId, Box<dyn Any + Send + Sync>>,
    /// The same for the screen of clients, by the type of [`Node`].
    pub(crate) query_decoders: BTreeMap<TypeId, QueryDecoder>,
    /// The change feed of each type of [`Node`] that serves one.
    pub(crate) feeds: BTreeMap<TypeId, Selection>,
    /// The memory for recent changes that all tables of the node share. Only they know its type.
    #[cfg(feature = "tables")]
    pub(crate) recent_changes: std::sync::OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl fmt::Debug for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.by_name.keys()).finish()
    }
}

impl Kinds {
    /// Creates an empty set of kinds.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the highest level that this release of a program of [`crate::Opener::host`] supports,
    /// for changes that need every host upgraded. See [`crate::HostService::level`]. A program with
    /// a main group declares it in [`App::level`] instead.
    pub fn level(self, level: u32) -> Self {
        Self { level, ..self }
    }

    /// Declares that a backup holds the application's own [`crate::service::Dump`] in place of the
    /// created groups. Every host must then call [`crate::HostService::serve_dumps`].
    pub fn dumped(self) -> Self {
        Self { is_dumped: true, ..self }
    }

    /// Registers a kind that runs an [`App`]. [`crate::HostService::group`] returns its groups.
    pub fn app<A: App>(
        mut self,
        kind: &str,
        new: impl Fn(GroupId) -> A + Send + Sync + 'static,
    ) -> Self {
        let queries = self.query_handler::<A>();
        self.machine_queries::<Replicated<A>>().register(
            kind,
            move |group, builder, settings, dir| {
                let machine = Replicated::new(new(group)).drop_fields(&settings.drop_fields);
                let machine = machine.with_queries(queries.clone()).for_created_group();
                let checked = dir.check_no_tables();
                async move {
                    checked?;
                    Ok(builder.start(machine).await?)
                }
            },
        )
    }

    /// Registers a kind that runs a [`StateMachine`]. [`crate::HostService::group`] returns its
    /// groups.
    pub fn machine<M: StateMachine>(
        self,
        kind: &str,
        new: impl Fn(GroupId) -> M + Send + Sync + 'static,
    ) -> Self {
        self.custom(kind, move |group, builder| {
            let machine = new(group);
            async { Ok(builder.start(machine).await?) }
        })
    }

    /// Registers a kind whose state machine keeps its state in files, and implements
    /// [`StateMachine::sync_state`]. See docs/on-disk-state.md.
    ///
    /// `open` may block. It gets the replica's directory, which has none of the machine's files at
    /// first, and is deleted when the replica is retired. If the files do not fit the log, or `open`
    /// fails with [damage](StateDir::report), the replica is rebuilt from its peers.
    pub fn on_disk<M: StateMachine>(
        self,
        kind: &str,
        open: impl Fn(GroupId, &StateDir) -> io::Result<M> + Send + Sync + 'static,
    ) -> Self {
        self.on_disk_with(kind, open, |builder| builder)
    }

    /// Like [`Kinds::on_disk`], for a kind that sets its own options or codec in `configure`.
    ///
    /// A kind that sets its own codec serves only the hosts that have a replica.
    pub fn on_disk_with<M: StateMachine>(
        self,
        kind: &str,
        open: impl Fn(GroupId, &StateDir) -> io::Result<M> + Send + Sync + 'static,
        configure: impl Fn(GroupBuilder<M>) -> GroupBuilder<M> + Send + Sync + 'static,
    ) -> Self {
        let open = Arc::new(open);
        let mut kinds = self.register(kind, move |group, builder, _, dir| {
            let builder = configure(builder);
            let open = Arc::clone(&open);
            let dir = dir.clone();
            async move { Ok(dir.start(builder, move |dir| open(group, dir)).await?) }
        });

        kinds.by_name.entry(kind.to_owned()).and_modify(|kind| kind.is_on_disk = true);
        kinds
    }

    /// Like [`Kinds::machine`], for a state machine whose creation is asynchronous or can fail, or
    /// that needs its own options or codec. `start` must end in [`GroupBuilder::start`].
    ///
    /// A kind that sets its own codec serves only the hosts that have a replica.
    pub fn custom<M: StateMachine, F>(
        self,
        kind: &str,
        start: impl Fn(GroupId, GroupBuilder<M>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Node<M>, Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        self.register(kind, move |group, builder, _, _| start(group, builder))
    }

    /// Lets [`crate::Group`] handles send queries of type `Q` to the groups of all kinds that run
    /// `A`. Call it for each type. Each needs a name of its own: see [`Query`].
    pub fn queries<A: AppType, Q: Query<A::State>>(mut self) -> Self {
        self.query_handler::<A>().add::<Q>(A::Machine::removed_fields());
        self
    }

    /// Lets [`crate::Group`] handles send queries to the groups of all kinds that run `M`.
    pub fn machine_queries<M>(mut self) -> Self
    where
        M: StateMachine<Query: DeserializeOwned, Answer: Serialize>,
    {
        self.query_codecs.insert(TypeId::of::<M>(), Box::new(QueryCodec::<M>::new()));
        let decoder = self.query_decoders.entry(TypeId::of::<Node<M>>());
        decoder.or_insert_with(QueryDecoder::of_machine::<M>);
        self
    }

    /// Serves a change feed of the groups of all kinds that run `T`, as
    /// [`crate::Service::serve_feed`] does for the main group.
    pub fn feed<T: GroupType, E: Serialize + DeserializeOwned + 'static>(
        mut self,
        select: impl Fn(T::Request) -> Option<E> + Send + Sync + 'static,
    ) -> Self {
        let selection = Selection::new::<T::Machine, E>(select);
        self.feeds.insert(TypeId::of::<Node<T::Machine>>(), selection);
        self
    }

    /// Like [`Kinds::feed`], with the group's level, as in [`crate::Service::serve_feed_with_level`].
    pub fn feed_with_level<T: GroupType, E: Serialize + DeserializeOwned + 'static>(
        mut self,
        select: impl Fn(T::Request, u32) -> Option<E> + Send + Sync + 'static,
    ) -> Self {
        let selection = Selection::with_level::<T::Machine, E>(select);
        self.feeds.insert(TypeId::of::<Node<T::Machine>>(), selection);
        self
    }

    /// Keeps remote clients out of the groups of a kind. Hosts still reach them.
    ///
    /// # Panics
    ///
    /// Panics unless `kind` has been registered, because a misspelled name would leave them open.
    pub fn internal(mut self, kind: &str) -> Self {
        let Some(registered) = self.by_name.get_mut(kind) else {
            panic!("the kind {kind:?} must be registered before it is made internal");
        };
        registered.is_internal = true;
        self
    }

    pub(crate) fn query_handler<A: AppType>(&mut self) -> QueryHandler<A::State> {
        let handler = self.query_handlers.entry(TypeId::of::<A>());
        let handler = handler.or_insert_with(|| Box::new(QueryHandler::<A::State>::new()));
        let handler: &QueryHandler<_> =
            handler.downcast_ref().expect("handlers are stored by their type");

        let decoder = QueryDecoder::of_app(handler.clone());
        self.query_decoders.insert(TypeId::of::<Node<A::Machine>>(), decoder);
        handler.clone()
    }

    pub(crate) fn query_codec<M: StateMachine>(&self) -> Option<&Arc<QueryCodec<M>>> {
        self.query_codecs.get(&TypeId::of::<M>())?.downcast_ref()
    }

    pub(crate) fn register<M: StateMachine, F>(
        mut self,
        kind: &str,
        start: impl Fn(GroupId, GroupBuilder<M>, &Settings, &StateDir) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Node<M>, Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let has_own_codec = Arc::new(AtomicBool::new(false));
        let codec_flag = Arc::clone(&has_own_codec);
        let erased = move |host: &Host, group, settings: &Settings, dir: &StateDir| {
            let builder = host.group(group).commit_delay(settings.commit_delay);
            let builder = builder.queue_delay_max(settings.queue_delay_max);
            let builder = builder.audit(settings.audit_options());
            let builder = match settings.codec {
                Codec::Cbor => builder.codec(Cbor),
                Codec::Postcard => builder.codec(Postcard),
            };

            let codec = Arc::clone(&builder.codec);
            let codec_flag = Arc::clone(&codec_flag);
            let erase = move |node: Node<M>| {
                codec_flag.fetch_or(!Arc::ptr_eq(&node.codec(), &codec), Ordering::Relaxed);
                Arc::new(node) as Arc<dyn AnyNode>
            };
            start(group, builder, settings, dir)
                .map(move |node| node.map(erase).map_err(|reason| reason.to_string()))
                .boxed()
        };

        let registered = Kind {
            name: kind.to_owned(),
            node_type: TypeId::of::<Node<M>>(),
            machine_name: type_name::<M>(),
            is_internal: self.by_name.get(kind).is_some_and(|earlier| earlier.is_internal),
            is_on_disk: false,
            executor: executor::<M>,
            screen_commands: decode::screen_commands::<M>,
            has_own_codec,
            start: Box::new(erased),
        };
        self.by_name.insert(kind.to_owned(), registered);
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns the function that starts a replica of this kind, or why there is none.
    pub(crate) fn find(&self, kind: &str) -> Result<&Start, String> {
        self.kind(kind).map(|kind| &kind.start)
    }

    pub(crate) fn kind(&self, kind: &str) -> Result<&Kind, String> {
        let missing =
            || format!("the kind {kind:?} is not registered on this host, which has {self:?}");
        self.by_name.get(kind).ok_or_else(missing)
    }
}
