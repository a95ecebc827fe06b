//! The [`Group`] handle: its commands, sessions and leadership.

use core::fmt;
use core::time::Duration;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::Either;
use paxos_core::ids::{GroupId, ReplicaId, SessionId};

use super::target::{Hosted, Pinned, Target};
use super::{GroupType, MAIN_GROUP, Routing};
use crate::low_level::node::Node;
use crate::low_level::remote::client::session::random_id;
use crate::runtime::pipeline::timeline::Kind;
use crate::service::groups::GroupError;
use crate::service::leading::{self, LeaderTask, Leading};
use crate::types::error::{ClientError, PANIC_TAG, Rejection};
use crate::types::machine::StateMachine;
use crate::types::request::{Applied, SessionRequest};

/// A handle of one group, wherever its replicas are. Cheap to clone.
///
/// `T` is the group's [`App`](crate::App), or [`Machine<M>`](super::Machine) for a [`StateMachine`].
///
/// | From | Reaches |
/// |---|---|
/// | [`AppNode::group`](crate::AppNode::group), [`Service::group`](crate::Service::group) | the main group |
/// | [`HostService::group`](crate::HostService::group) | any group |
/// | [`HostClient::group`](super::HostClient::group) | any group that is not internal |
///
/// Requests use the local replica if there is one, and otherwise go to a host that has one. The
/// handle stays valid while replicas move and other hosts fail. It does not keep its own node running.
/// A command, reply or answer that passes between hosts has at most [`crate::service::CALL_BYTES_MAX`] bytes.
///
/// # Example
///
/// ```
/// # async fn run<Counter>(host: paxos::HostService) -> Result<(), Box<dyn std::error::Error>>
/// # where Counter: paxos::App<Command = u64, Reply = u64> {
/// let counter = host.group::<Counter>(paxos::types::cluster::GroupId::new(7)).await?;
/// let total = counter.execute(1).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Cancel safety
///
/// Dropping the future of a command stops its retries. It may still be applied, at most once.
pub struct Group<T: GroupType> {
    id: GroupId,
    pub(super) target: Arc<Target<T::Machine>>,
}

impl<T: GroupType> Clone for Group<T> {
    fn clone(&self) -> Self {
        Self { id: self.id, target: Arc::clone(&self.target) }
    }
}

impl<T: GroupType> fmt::Debug for Group<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Group").field(&self.id).finish()
    }
}

impl<T: GroupType> Group<T> {
    pub(super) fn new(id: GroupId, target: Target<T::Machine>) -> Self {
        Self { id, target: Arc::new(target) }
    }

    /// Returns a handle of the main group, which must run `T`.
    pub(crate) fn main(routing: &Arc<Routing>) -> Self {
        Self::new(MAIN_GROUP, Target::Pinned(Pinned::new(routing, None, None)))
    }

    /// Returns a handle that uses only this replica.
    pub(crate) fn pinned(routing: &Arc<Routing>, node: Arc<Node<T::Machine>>) -> Self {
        Self::new(node.identity.group, Target::Pinned(Pinned::new(routing, Some(node), None)))
    }

    /// Returns the group's id, which is 0 for the main group.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Returns whether this handle uses only its own node's replica.
    #[cfg(feature = "sim")]
    pub(crate) fn is_pinned(&self) -> bool {
        matches!(&*self.target, Target::Pinned(_))
    }

    /// Returns the cluster of a remote client's handle.
    #[cfg(feature = "sim")]
    pub(crate) fn connected_cluster(&self) -> Option<paxos_core::ids::ClusterId> {
        let Target::Remote(remote) = &*self.target else { return None };
        Some(remote.cluster)
    }

    /// Sets the timeout of this handle's requests, five seconds by default. It starts again if the
    /// local replica stops and rejects a request, which then goes to another host.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self::new(self.id, self.target.with_timeout(timeout))
    }

    /// Replicates `command`, applies it exactly once and returns the reply. It is retried through
    /// leader changes, moves and failures of other hosts until the timeout.
    ///
    /// # Errors
    ///
    /// After [`ClientError::Rejected`] the command was not applied, and
    /// [`ClientError::is_retryable`] says whether to send it again. After [`ClientError::Unknown`]
    /// it may have been applied, or may still be. After [`ClientError::ReplyNotKept`] it was.
    pub fn execute(
        &self,
        command: T::Request,
    ) -> impl Future<Output = Result<T::Response, ClientError>> + Send {
        // Each `async fn` around the target's future would hold another copy of the command.
        self.target.execute(command).map(|applied| Ok(Self::response(applied?)?.reply))
    }

    /// Like [`Group::execute`], but also returns the command's slot.
    pub fn execute_at(
        &self,
        command: T::Request,
    ) -> impl Future<Output = Result<Applied<T::Response>, ClientError>> + Send {
        self.target.execute(command).map(|applied| Self::response(applied?))
    }

    /// Applies several commands in order, with no other command between them, for about the cost of
    /// one.
    ///
    /// # Errors
    ///
    /// As [`Group::execute`], for all commands together. If tables refuse or skip some of them, the
    /// others still apply, and the error is [`ClientError::PartlyApplied`].
    pub async fn execute_all(
        &self,
        commands: Vec<T::Request>,
    ) -> Result<Vec<T::Response>, ClientError> {
        let replies = self.target.execute_all(commands).await?;
        let mut responses = Vec::with_capacity(replies.len());
        let mut refused = Vec::new();
        for (position, reply) in replies.into_iter().enumerate() {
            match T::response(reply) {
                Ok(response) => responses.push(response),
                Err(reason) => refused.push((position, reason)),
            }
        }

        if refused.is_empty() {
            Ok(responses)
        } else {
            Err(ClientError::PartlyApplied { refused: refused.into() })
        }
    }

    /// Opens a session of this group that lasts until it is closed or idle for `ttl`.
    ///
    /// [`Group::execute`] needs none. A session is for retries that the caller makes itself: after
    /// [`ClientError::Unknown`], through another handle, or after a restart.
    ///
    /// # Errors
    ///
    /// As [`Group::execute`]. It is always safe to call again.
    pub async fn open_session(&self, ttl: Duration) -> Result<SessionId, ClientError> {
        let session = random_id();
        let opened = match self.target.session_client(Kind::OpenSession).await? {
            Either::Left(local) => local.open_session(session, ttl).await,
            Either::Right(routed) => routed.open_session(session, ttl).await,
        };
        opened.map(|_| session)
    }

    /// Sends a command that is applied at most once, however often and through whichever handles it
    /// is sent with the same `request`.
    ///
    /// # Errors
    ///
    /// [`ClientError::Rejected`] describes only this call, not earlier ones. After
    /// [`ClientError::Unknown`], send the same command with the same `request` again.
    pub async fn execute_in_session(
        &self,
        request: SessionRequest,
        command: T::Request,
    ) -> Result<Applied<T::Response>, ClientError> {
        let applied = match self.target.session_client(Kind::Write).await? {
            Either::Left(local) => local.execute_in_session(request, command).await,
            Either::Right(routed) => routed.execute_in_session(request, command).await,
        };
        Self::response(applied?)
    }

    /// Closes a session, which frees its records.
    ///
    /// # Errors
    ///
    /// As [`Group::execute`]. It is always safe to call again.
    pub async fn close_session(&self, session: SessionId) -> Result<(), ClientError> {
        let closed = match self.target.session_client(Kind::CloseSession).await? {
            Either::Left(local) => local.close_session(session).await,
            Either::Right(routed) => routed.close_session(session).await,
        };
        closed.map(drop)
    }

    /// Runs `task` whenever this host leads the group, as [`crate::Service::while_leading`] does.
    ///
    /// Call it on every host, also on those without a replica: one may move there. The task is
    /// dropped when the group is retired or the host stops. Fencing tokens are ordered per group.
    /// Panics in a created group leave the host ready, with a warning.
    ///
    /// # Errors
    ///
    /// Fails on a remote client, which never leads.
    pub fn while_leading<F>(
        &self,
        task: impl FnMut(Leading) -> F + Send + 'static,
    ) -> Result<LeaderTask, GroupError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        match &*self.target {
            Target::Pinned(Pinned { routing, .. }) | Target::Hosted(Hosted { routing, .. }) => {
                Ok(leading::spawn(Arc::clone(&routing.leader_tasks), self.id, task))
            }
            Target::Remote(_) => Err(GroupError::Refused(
                "a remote client never leads; call `while_leading` on the hosts".to_owned(),
            )),
        }
    }

    /// Returns the host that probably leads the group. A host without a replica guesses from its
    /// last request, and a remote client returns `None`.
    pub fn leader(&self) -> Option<ReplicaId> {
        match (self.target.replica(), &*self.target) {
            (Some(replica), _) => replica.access.leader_host(),
            (None, Target::Hosted(hosted)) => hosted.routing.hint(self.id),
            (None, _) => None,
        }
    }

    /// Returns the low-level node of the local replica, if there is one now: for streams of
    /// commands, snapshots and levels.
    pub fn node(&self) -> Option<Arc<Node<T::Machine>>> {
        self.target.replica().map(|replica| Arc::clone(&replica.node))
    }

    fn response(
        applied: Applied<<T::Machine as StateMachine>::Reply>,
    ) -> Result<Applied<T::Response>, ClientError> {
        let refused = |reason: String| {
            let panic = reason.strip_prefix(PANIC_TAG).map(str::to_owned);
            ClientError::Rejected(panic.map_or(Rejection::Codec(reason), Rejection::Panicked))
        };
        Ok(Applied { slot: applied.slot, reply: T::response(applied.reply).map_err(refused)? })
    }
}
