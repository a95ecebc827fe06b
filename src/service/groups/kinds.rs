//! The kinds of groups that an application runs.

use core::any::Any;
use core::fmt;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::GroupId;

use crate::admin::Handler;
use crate::app::{App, Replicated};
use crate::codec::{Cbor, Postcard};
use crate::host::{GroupBuilder, Host};
use crate::machine::StateMachine;
use crate::node::Node;
use crate::service::first_level;
use crate::settings::{Codec, Settings};
use crate::shared::Shared;

/// A node whose state machine may be of any type.
pub(in crate::service) trait AnyNode: Any + Send + Sync {
    fn shared(&self) -> Arc<Shared>;
    fn handler(&self) -> Handler;
    fn raise_to_first_level(&self);
}

impl<M: StateMachine> AnyNode for Node<M> {
    fn shared(&self) -> Arc<Shared> {
        Self::shared(self)
    }

    fn raise_to_first_level(&self) {
        first_level::raise(self);
    }

    fn handler(&self) -> Handler {
        Handler::new(self, None)
    }
}

type Starting = BoxFuture<'static, Result<Arc<dyn AnyNode>, String>>;
type Start = Box<dyn Fn(&Host, GroupId, &Settings) -> Starting + Send + Sync>;

/// The state machine of each kind of group, by the name given to [`crate::HostService::create`].
///
/// Every host needs the same kinds. The function for a kind is called whenever a host starts a
/// replica of it, also after a restart, and must return the same initial state for the same id.
/// Registering a name again replaces its function.
#[derive(Default)]
#[must_use = "pass it to `open_host`"]
pub struct Kinds(BTreeMap<String, Start>);

impl fmt::Debug for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Kinds {
    /// Creates an empty set of kinds.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a kind that runs an [`App`]. [`crate::HostService::app`] returns its groups.
    pub fn app<A: App>(
        self,
        kind: &str,
        new: impl Fn(GroupId) -> A + Send + Sync + 'static,
    ) -> Self {
        self.register(kind, move |group, builder, settings| {
            let machine = Replicated::new(new(group)).drop_fields(&settings.drop_fields);
            async { Ok(builder.start(machine).await?) }
        })
    }

    /// Registers a kind that runs a [`StateMachine`]. [`crate::HostService::node`] returns its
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

    /// Like [`Kinds::machine`], for a state machine whose creation is asynchronous or can fail, or
    /// that needs its own options or codec. `start` must end in [`GroupBuilder::start`].
    pub fn custom<M: StateMachine, F>(
        self,
        kind: &str,
        start: impl Fn(GroupId, GroupBuilder<M>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Node<M>, Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        self.register(kind, move |group, builder, _| start(group, builder))
    }

    fn register<M: StateMachine, F>(
        mut self,
        kind: &str,
        start: impl Fn(GroupId, GroupBuilder<M>, &Settings) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Node<M>, Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let erased = move |host: &Host, group, settings: &Settings| {
            let builder = host.group(group).commit_delay(settings.commit_delay);
            let builder = builder.audit_in(settings.dir.clone());
            let builder = match settings.codec {
                Codec::Cbor => builder.codec(Cbor),
                Codec::Postcard => builder.codec(Postcard),
            };
            let erase = |node| Arc::new(node) as Arc<dyn AnyNode>;
            start(group, builder, settings)
                .map(move |node| node.map(erase).map_err(|why| why.to_string()))
                .boxed()
        };
        self.0.insert(kind.to_owned(), Box::new(erased));
        self
    }

    pub(in crate::service) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the function that starts a replica of this kind, or why there is none.
    pub(in crate::service) fn find(&self, kind: &str) -> Result<&Start, String> {
        let missing =
            || format!("the kind {kind:?} is not registered on this host, which has {self:?}");
        self.0.get(kind).ok_or_else(missing)
    }
}
