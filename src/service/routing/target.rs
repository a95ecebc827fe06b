//! Where a [`super::Group`] sends its requests.
//!
//! # Invariants
//!
//! - A command goes from the local replica to the route only after it was rejected.

use core::time::Duration;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use futures::future::Either;
use parking_lot::RwLock;
use paxos_core::ids::{ClusterId, GroupId};
use paxos_env::time;
use tokio::time::timeout;

use super::feed::Pages;
use super::host_client::WatchedCluster;
use super::lookup::running_node;
use super::{MAIN_GROUP, Routing};
use crate::base::home::HomeRuntime;
use crate::low_level::node::Node;
use crate::low_level::node::access::{Closing, NodeAccess, Transition};
use crate::low_level::node::client::{Client, ReplyTo};
use crate::low_level::remote::client::RemoteClient;
use crate::low_level::remote::client::routed::RoutedChannel;
use crate::low_level::remote::server::executor::NO_QUERIES;
use crate::runtime::pipeline::request_event::RequestEvent;
use crate::runtime::pipeline::timeline::Kind;
use crate::service::groups::GroupError;
use crate::service::state::State;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;
use crate::types::machine::hooks;
use crate::types::request::{Applied, Delivery};

pub(super) enum Target<M: StateMachine> {
    Pinned(Pinned<M>),
    Hosted(Hosted<M>),
    Remote(Remote<M>),
}

/// A group as a remote client reaches it.
pub(super) struct Remote<M: StateMachine> {
    pub(super) cluster: ClusterId,
    pub(super) routed: RemoteClient<M>,
    pub(super) channel: Arc<RoutedChannel>,
    pub(super) pages: Arc<Pages>,
    pub(super) watched: Arc<WatchedCluster>,
}

/// One local replica, for good.
pub(super) struct Pinned<M: StateMachine> {
    pub(super) routing: Arc<Routing>,
    timeout: Option<Duration>,
    /// Empty only for the main group, until it has started.
    replica: OnceLock<Arc<Replica<M>>>,
}

/// A created group, whose replicas move between hosts.
pub(super) struct Hosted<M: StateMachine> {
    pub(super) routing: Arc<Routing>,
    pub(super) routed: RemoteClient<M>,
    pub(super) channel: Arc<RoutedChannel>,
    group: GroupId,
    timeout: Option<Duration>,
    /// The local replica when it was last looked for.
    replica: RwLock<Option<Arc<Replica<M>>>>,
}

pub(super) struct Replica<M: StateMachine> {
    pub(super) node: Arc<Node<M>>,
    pub(super) client: Client<M>,
    pub(super) access: NodeAccess,
}

impl<M: StateMachine> Replica<M> {
    fn new(node: Arc<Node<M>>, mut client: Client<M>, timeout: Option<Duration>) -> Arc<Self> {
        if let Some(timeout) = timeout {
            client = client.with_timeout(timeout);
        }
        Arc::new(Self { access: node.access(), node, client })
    }
}

impl<M: StateMachine> Target<M> {
    pub(super) fn home(&self) -> &HomeRuntime {
        match self {
            Self::Pinned(Pinned { routing, .. }) | Self::Hosted(Hosted { routing, .. }) => {
                &routing.state.home
            }
            Self::Remote(remote) => &remote.channel.home,
        }
    }

    pub(super) fn timeout(&self) -> Duration {
        match self {
            Self::Pinned(pinned) => {
                pinned.timeout.unwrap_or(pinned.routing.state.request_timeout())
            }
            Self::Hosted(Hosted { routed, .. }) | Self::Remote(Remote { routed, .. }) => {
                routed.timeout()
            }
        }
    }

    pub(super) fn with_timeout(&self, timeout: Duration) -> Self {
        match self {
            Self::Pinned(pinned) => {
                let node = pinned.replica.get().map(|replica| Arc::clone(&replica.node));
                Self::Pinned(Pinned::new(&pinned.routing, node, Some(timeout)))
            }
            Self::Hosted(Hosted { routing, routed, channel, group, .. }) => {
                let routed = routed.clone().with_timeout(timeout);
                Self::Hosted(Hosted::new(
                    Arc::clone(routing),
                    *group,
                    routed,
                    Arc::clone(channel),
                    Some(timeout),
                ))
            }
            Self::Remote(remote) => Self::Remote(Remote {
                cluster: remote.cluster,
                routed: remote.routed.clone().with_timeout(timeout),
                channel: Arc::clone(&remote.channel),
                pages: Arc::clone(&remote.pages),
                watched: Arc::clone(&remote.watched),
            }),
        }
    }

    /// Returns the local replica, if there is one now.
    pub(super) fn replica(&self) -> Option<Arc<Replica<M>>> {
        match self {
            Self::Pinned(pinned) => pinned.replica().cloned(),
            Self::Hosted(hosted) => hosted.replica(),
            Self::Remote(_) => None,
        }
    }

    /// Returns the local replica, and waits if it is starting. Without one, the request of this
    /// kind ends here.
    pub(super) async fn started(&self, kind: Kind) -> Result<Arc<Replica<M>>, ClientError> {
        match self {
            Self::Pinned(pinned) => pinned.started(kind).await.cloned(),
            Self::Hosted(hosted) => hosted.started(kind).await,
            Self::Remote(remote) => begin(kind, remote.channel.group)
                .check(Err(ClientError::Rejected(Rejection::NotLocal))),
        }
    }

    /// Returns the client for a session that the caller manages.
    pub(super) async fn session_client(
        &self,
        kind: Kind,
    ) -> Result<Either<&Client<M>, &RemoteClient<M>>, ClientError> {
        match self {
            Self::Pinned(pinned) => Ok(Either::Left(&pinned.started(kind).await?.client)),
            Self::Hosted(Hosted { routed, .. }) | Self::Remote(Remote { routed, .. }) => {
                Ok(Either::Right(routed))
            }
        }
    }

    pub(super) async fn execute(
        &self,
        command: M::Command,
    ) -> Result<Applied<M::Reply>, ClientError> {
        const ONCE: Delivery = Delivery::ExactlyOnce;

        let hosted = match self {
            Self::Pinned(pinned) => {
                let replica = pinned.started(Kind::Write).await?;
                return replica.client.execute_with(ONCE, command).await;
            }
            Self::Remote(remote) => return remote.routed.encode_and_send(ONCE, command).await,
            Self::Hosted(hosted) => hosted,
        };

        let event = hosted.begin(Kind::Write);
        if let Some(Replica { client, .. }) = hosted.settled().as_deref() {
            let began = time::now();
            client.identify_in(&event);
            event.check(client.wait_for_level().await)?;
            event.check(client.check_admission())?;
            let payload = event.check(client.encode(&command))?;
            let outcome = client.execute_encoded(ONCE, payload, ReplyTo::COMMAND, &event).await;
            let Some(routed) = hosted.fallback(&outcome, began) else {
                event.finish_write(&outcome, hooks::is_error_reply::<M>);
                return outcome;
            };
            return event.lend(Box::pin(routed.encode_and_send(ONCE, command))).await;
        }
        event.lend(hosted.routed.encode_and_send(ONCE, command)).await
    }

    pub(super) async fn execute_all(
        &self,
        commands: Vec<M::Command>,
    ) -> Result<Vec<M::Reply>, ClientError> {
        let hosted = match self {
            Self::Pinned(pinned) => {
                return pinned.started(Kind::Write).await?.client.execute_all(commands).await;
            }
            Self::Hosted(hosted) if !commands.is_empty() => hosted,
            Self::Hosted(Hosted { routed, .. }) | Self::Remote(Remote { routed, .. }) => {
                return Box::pin(routed.execute_all(commands)).await;
            }
        };

        let event = hosted.begin(Kind::Write);
        if let Some(Replica { client, .. }) = hosted.settled().as_deref() {
            let began = time::now();
            client.identify_in(&event);
            event.check(client.wait_for_level().await)?;
            event.check(client.check_admission())?;
            let payload = event.check(client.encode_all(&commands))?;
            let outcome = client
                .execute_encoded(Delivery::ExactlyOnce, payload, ReplyTo::GROUP, &event)
                .await;
            let Some(routed) = hosted.fallback(&outcome, began) else {
                event.finish_group::<M>(&outcome);
                return Ok(outcome?.reply);
            };
            return event.lend(Box::pin(routed.execute_all(commands))).await;
        }
        event.lend(Box::pin(hosted.routed.execute_all(commands))).await
    }
}

/// Begins the event of a request that has not found its node yet.
#[inline]
pub(super) fn begin(kind: Kind, group: GroupId) -> RequestEvent {
    let event = RequestEvent::begin(kind);
    event.set_group(group);
    event
}

/// Returns whether a request certainly had no effect, for a reason that concerns only this replica.
pub(super) fn needs_other_replica<T>(outcome: &Result<T, ClientError>) -> bool {
    matches!(outcome, Err(ClientError::Rejected(Rejection::Stopped | Rejection::Diverged)))
}

impl<M: StateMachine> Pinned<M> {
    /// Pins `node`, or the main group's replica if it is `None`.
    pub(super) fn new(
        routing: &Arc<Routing>,
        node: Option<Arc<Node<M>>>,
        timeout: Option<Duration>,
    ) -> Self {
        let replica = node.map(|node| Replica::new(Arc::clone(&node), node.client(), timeout));
        Self {
            routing: Arc::clone(routing),
            timeout,
            replica: replica.map_or_default(OnceLock::from),
        }
    }

    fn replica(&self) -> Option<&Arc<Replica<M>>> {
        self.replica.get().or_else(|| {
            let main = self.routing.state.node()?.handles();
            let replica =
                || Replica::new(Arc::clone(&main.node), main.client.clone(), self.timeout);
            Some(self.replica.get_or_init(replica))
        })
    }

    pub(super) async fn started(&self, kind: Kind) -> Result<&Arc<Replica<M>>, ClientError> {
        if let Some(replica) = self.replica() {
            return Ok(replica);
        }

        let event = begin(kind, MAIN_GROUP);
        let limit = self.timeout.unwrap_or(self.routing.state.request_timeout());
        let state = &self.routing.state;
        let waited = Box::pin(state.home.create(|| timeout(limit, state.started()))).await;
        let rejection = if waited.is_ok() { Rejection::Stopped } else { Rejection::NoLeader };
        event.unless_ok(self.replica().ok_or(ClientError::Rejected(rejection)))
    }
}

impl<M: StateMachine> Hosted<M> {
    pub(super) fn new(
        routing: Arc<Routing>,
        group: GroupId,
        routed: RemoteClient<M>,
        channel: Arc<RoutedChannel>,
        timeout: Option<Duration>,
    ) -> Self {
        Self { routing, routed, channel, group, timeout, replica: RwLock::new(None) }
    }

    /// Fails unless the group's kind serves queries. That is checked also with a local replica, so that
    /// the mistake does not first show when that moves away.
    pub(super) fn check_queries(&self) -> Result<(), ClientError> {
        let codec =
            self.routing.state.groups.get().and_then(|groups| groups.kinds.query_codec::<M>());
        codec
            .map(drop)
            .ok_or_else(|| ClientError::Rejected(Rejection::Answer(NO_QUERIES.to_owned())))
    }

    fn replica(&self) -> Option<Arc<Replica<M>>> {
        let known = self.replica.read().clone();
        if known.as_ref().is_some_and(|replica| replica.access.closing() == Closing::No) {
            return known;
        }

        let node = running_node(&self.routing.state, self.group);
        let found = node.map(|node| Replica::new(Arc::clone(&node), node.client(), self.timeout));
        if known.is_some() || found.is_some() {
            self.replica.write().clone_from(&found);
        }
        found
    }

    /// Returns a client with the rest of the call's timeout, if the local replica has refused a call
    /// that another may answer. A new timeout would let the call last up to twice as long.
    pub(super) fn fallback<T>(
        &self,
        outcome: &Result<T, ClientError>,
        began: Instant,
    ) -> Option<RemoteClient<M>> {
        if !needs_other_replica(outcome) {
            return None;
        }
        let rest = self.routed.timeout().saturating_sub(time::since(began));
        (!rest.is_zero()).then(|| self.routed.clone().with_timeout(rest))
    }

    /// Returns the local replica unless it is moving. One that is about to stop takes no commands in
    /// its own session, because no other replica could retry them.
    pub(super) fn settled(&self) -> Option<Arc<Replica<M>>> {
        self.replica().filter(|replica| replica.access.transition() == Transition::None)
    }

    pub(super) fn begin(&self, kind: Kind) -> RequestEvent {
        begin(kind, self.group)
    }

    async fn started(&self, kind: Kind) -> Result<Arc<Replica<M>>, ClientError> {
        if let Some(replica) = self.replica() {
            return Ok(replica);
        }

        let event = self.begin(kind);
        let state = &self.routing.state;
        let rejection = state.home.call(wait_for_start(state, self.group, self.timeout)).await;
        event.unless_ok(self.replica().ok_or(ClientError::Rejected(rejection)))
    }
}

/// Waits while the local replica is starting. Returns the rejection in case it does not run then.
async fn wait_for_start(state: &State, group: GroupId, limit: Option<Duration>) -> Rejection {
    let groups = state.groups.get().expect("the host has found the group");
    if groups.hosts.closing() != Closing::No {
        return Rejection::Stopped;
    }

    match timeout(limit.unwrap_or(state.request_timeout()), groups.node(group)).await {
        Ok(Ok(node)) if node.access().transition() != Transition::Leaving => Rejection::Stopped,
        Ok(Err(GroupError::Retired(_))) => Rejection::RetiredGroup,
        Ok(Err(error @ GroupError::Failed { .. })) => Rejection::GroupRefused(error.to_string()),
        Ok(_) => Rejection::NotLocal,
        Err(_) => Rejection::TimedOut,
    }
}
