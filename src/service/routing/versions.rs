//! Reads that report the version of their state, and waits for a later one. Waiters and session
//! tokens are built on both (protocol.md, "Versions").
//!
//! # Invariants
//!
//! - Only ordinary reads see the state, so a replica that refuses those shows nothing here.
//! - A wait is no request of the replica, so a quiescent group stays quiescent.

use core::time::Duration;

use bytes::Bytes;
use paxos_core::ids::{ClusterId, GroupId, Slot};
use paxos_env::time;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::MAIN_GROUP;
use super::target::{Hosted, Pinned, Replica, Target, begin, needs_other_replica};
use crate::app::{self, Read};
use crate::equal_states::visibility::Use;
use crate::low_level::node::FeedPosition;
use crate::low_level::node::access::{Closing, NodeAccess};
use crate::low_level::remote::client::routed::Versioned;
use crate::low_level::remote::server::executor::{Executor, Requester};
use crate::low_level::remote::wire::{Operation, Outcome, Request, Version};
use crate::runtime::pipeline::timeline::{Kind, Timeline};
use crate::service::groups::Groups;
use crate::service::state::State;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;
use crate::types::request::Consistency;

/// How long a read waits for its floor before it becomes linearizable, which covers every floor that
/// exists. A forged one therefore holds nothing until the timeout.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(50);

/// Identifies one log of a group. Each recovery starts another, which may reuse slots.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct LogId {
    /// The id that the group had before any recovery.
    pub(super) original: GroupId,
    pub(super) recoveries: u32,
}

impl LogId {
    /// The recovery of the main group makes a new cluster instead.
    pub(super) const MAIN: Self = Self { original: MAIN_GROUP, recoveries: 0 };

    pub(super) fn of(groups: &Groups, group: GroupId) -> Self {
        let mut log = Self { original: group, recoveries: 0 };
        while log.original != MAIN_GROUP
            && let Some(original) = groups.catalog().predecessor(log.original)
        {
            log = Self { original, recoveries: log.recoveries + 1 };
        }
        log
    }

    pub(super) fn at(self, slot: Slot) -> Version {
        Version { recoveries: self.recoveries, slot }
    }

    /// Returns the position before `slot`.
    pub(super) fn position(self, cluster: ClusterId, slot: Slot) -> FeedPosition {
        FeedPosition { cluster, group: self.original, recoveries: self.recoveries, slot, index: 0 }
    }

    /// Runs a read on a replica that has reached `floor`, or a linearizable one if there is none.
    async fn read<T, F: Future<Output = Result<T, ClientError>>>(
        self,
        access: &NodeAccess,
        floor: Option<Version>,
        read: impl FnOnce(Consistency) -> F,
    ) -> Result<Versioned<T>, ClientError> {
        let slot = match floor {
            Some(floor) if floor.recoveries > self.recoveries => {
                // This host has yet to learn that its replica was replaced.
                return Err(ClientError::Rejected(Rejection::Unreachable));
            }
            Some(floor) if floor.recoveries == self.recoveries || floor == Version::default() => {
                let catch_up = || timeout(CATCH_UP_TIMEOUT, self.reach(access, floor));
                let is_reached = access.applied() >= floor.slot
                    || access.home().create(catch_up).await == Ok(true);
                is_reached.then_some(floor.slot)
            }
            Some(_) | None => None,
        };

        let included = access.applied();
        let value = read(slot.map_or(Consistency::Linearizable, Consistency::AtLeast)).await?;
        let version = self.at(access.state_slot());
        Ok(Versioned { original: self.original, included, version, value })
    }

    /// Waits until the replica has reached `version`. Returns false if it stops first.
    pub(super) async fn reach(self, access: &NodeAccess, version: Version) -> bool {
        let is_reached = || self.at(access.applied()) >= version;
        let mut events = access.watch_events();
        drop(events.wait_for(|_| is_reached() || access.closing() != Closing::No).await);
        is_reached()
    }

    /// Answers a long poll. It fails if the replica may be missing commands, so that the caller moves
    /// to another.
    pub(super) async fn answer_wait(
        self,
        access: &NodeAccess,
        version: Version,
        limit: Duration,
    ) -> Outcome {
        let committed = access.published(|published| published.status.committed);
        // The rest of the time is for the answer's way back.
        let reached = timeout(limit / 4 * 3, self.reach(access, version)).await;

        let applied = access.applied();
        let is_behind = applied < committed || self.recoveries < version.recoveries;
        let rejection = match reached {
            Ok(false) => Rejection::Stopped,
            Err(_) if access.events().leader.is_none() => Rejection::NoLeader,
            Err(_) if is_behind => Rejection::TimedOut,
            Ok(true) | Err(_) => {
                let version = self.at(applied);
                let value = Bytes::new();
                let original = self.original;
                return Ok(Versioned { original, included: applied, version, value }.encode());
            }
        };
        Err(ClientError::Rejected(rejection))
    }

    /// Answers a request whose operation [is versioned](Operation::is_versioned).
    pub(super) async fn answer(
        self,
        access: &NodeAccess,
        executor: &dyn Executor,
        request: Request,
        requester: Requester,
    ) -> Outcome {
        if let Operation::Wait(version) = request.operation {
            return self.answer_wait(access, version, request.timeout).await;
        }
        let Operation::VersionedRead(floor, query) = request.operation else {
            unreachable!("the operation is versioned");
        };

        let read = |consistency| {
            let operation = Operation::Read(consistency, query);
            executor.execute(Request { operation, ..request }, requester)
        };
        Ok(self.read(access, floor, read).await?.try_map(|done| Ok(done.payload))?.encode())
    }
}

fn read_kind(floor: Option<Version>) -> Kind {
    Kind::Read(floor.map_or(Consistency::Linearizable, |floor| Consistency::AtLeast(floor.slot)))
}

fn groups(state: &State) -> &Groups {
    state.groups.get().expect("a host that has found a group has started")
}

impl<M: StateMachine> Target<M> {
    fn log_of(&self, replica: &Replica<M>) -> LogId {
        let (Self::Pinned(Pinned { routing, .. }) | Self::Hosted(Hosted { routing, .. })) = self
        else {
            unreachable!("a remote client has no replica");
        };
        LogId::of(groups(&routing.state), replica.node.identity.group)
    }

    /// Returns the cluster, and the log to which requests go now. A remote client asks a replica,
    /// unless `group` is the main one.
    pub(super) async fn locate(
        &self,
        group: GroupId,
        kind: Kind,
    ) -> Result<(ClusterId, LogId), ClientError> {
        match self {
            Self::Pinned(pinned) => {
                let replica = pinned.started(kind).await?;
                if replica.access.closing() != Closing::No {
                    return Err(ClientError::Rejected(Rejection::Stopped));
                }
                Ok((replica.node.identity.cluster, self.log_of(replica)))
            }
            Self::Hosted(Hosted { routing, .. }) => {
                let format = routing.state.format.get().expect("a started host is a member");
                let groups = groups(&routing.state);
                Ok((format.cluster, LogId::of(groups, groups.current_id(group))))
            }
            Self::Remote(remote) if group == MAIN_GROUP => Ok((remote.cluster, LogId::MAIN)),
            Self::Remote(remote) => {
                let operation = Operation::Wait(Version::default());
                let Versioned { original, version, .. } = remote
                    .channel
                    .read_versioned(operation, remote.routed.timeout(), Timeline::default())
                    .await?;
                Ok((remote.cluster, LogId { original, recoveries: version.recoveries }))
            }
        }
    }

    /// Waits until the local replica has reached `version`. Returns false if it is gone.
    pub(super) async fn reach_locally(&self, version: Version) -> bool {
        let Some(replica) = self.replica() else { return false };
        self.log_of(&replica).reach(&replica.access, version).await
    }

    /// Waits until some replica has reached `version`. Returns false if the wait ended otherwise.
    pub(super) async fn reach(&self, version: Version) -> bool {
        match self {
            Self::Hosted(hosted)
                if hosted.settled().is_none_or(|replica| replica.access.refuses(Use::Request)) =>
            {
                hosted.channel.reach(version).await
            }
            Self::Remote(remote) => remote.channel.reach(version).await,
            Self::Pinned(_) | Self::Hosted(_) => self.reach_locally(version).await,
        }
    }
}

impl<A: 'static, M: StateMachine<Query = Read<A>>> Target<M> {
    /// Runs `read` on the local replica once it has reached `floor`, or else linearizably.
    pub(super) async fn read_versioned<T: Send + 'static>(
        &self,
        floor: Option<Version>,
        read: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<Versioned<T>, ClientError> {
        let replica = self.started(read_kind(floor)).await?;
        let read = |consistency| app::read_with(&replica.client, consistency, read);
        self.log_of(&replica).read(&replica.access, floor, read).await
    }
}

impl<M: StateMachine<Query: Serialize, Answer: DeserializeOwned>> Target<M> {
    /// Runs `query` on some replica that has reached `floor`, or else linearizably.
    pub(super) async fn query_versioned(
        &self,
        floor: Option<Version>,
        query: M::Query,
    ) -> Result<Versioned<M::Answer>, ClientError> {
        let (routed, channel, local) = match self {
            Self::Pinned(pinned) => {
                return self.query_on(pinned.started(read_kind(floor)).await?, floor, query).await;
            }
            Self::Hosted(hosted) => {
                hosted
                    .check_queries()
                    .or_else(|error| hosted.begin(read_kind(floor)).check(Err(error)))?;
                (&hosted.routed, &hosted.channel, hosted.settled())
            }
            Self::Remote(remote) => (&remote.routed, &remote.channel, None),
        };
        let event = begin(read_kind(floor), channel.group);
        let operation = Operation::VersionedRead(floor, event.check(routed.encode_query(&query))?);

        let mut timeout = routed.timeout();
        if let Some(replica) = local {
            let began = time::now();
            let outcome = event.lend(self.query_on(&replica, floor, query)).await;
            timeout = timeout.saturating_sub(time::since(began));
            if !needs_other_replica(&outcome) || timeout.is_zero() {
                return event.check(outcome);
            }
        }
        let answer = channel.read_versioned(operation, timeout, event.clone()).await;
        let answer = event.check(answer)?;
        event.set_slot(answer.included);

        let outcome = answer.try_map(|answer| routed.decode_answer(&answer));
        event.finish(&outcome);
        outcome
    }

    async fn query_on(
        &self,
        replica: &Replica<M>,
        floor: Option<Version>,
        query: M::Query,
    ) -> Result<Versioned<M::Answer>, ClientError> {
        let read = |consistency| replica.client.read(consistency, query);
        self.log_of(replica).read(&replica.access, floor, read).await
    }
}
