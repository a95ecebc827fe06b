//! Delivers one attempt of a request to a host that has a replica of its group.
//!
//! # Invariants
//!
//! - The attempt goes to a further host only if it certainly had no effect on the earlier ones.
//! - The catalog and the hints only choose a host, so it is harmless if they are old.

use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use paxos_core::ids::{GroupId, ReplicaId};
use paxos_env::time;
use tokio::time::timeout_at;

use super::frame::{self, Origin, Reply};
use super::{Routing, serve};
use crate::low_level::node::access::Closing;
use crate::low_level::remote::client::call::note_sent;
use crate::low_level::remote::client::routed::Route;
use crate::low_level::remote::wire::{Operation, Outcome, Request};
use crate::low_level::remote::{GRACE, after};
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::pipeline::request_event::lend;
use crate::runtime::pipeline::timeline::Timeline;
use crate::runtime::switch::{CALL_BYTES_MAX, CallError};
use crate::service::control::calls;
use crate::service::groups::{GroupError, Groups};
use crate::types::error::{ClientError, Rejection, Uncertainty};

/// The [`Route`] of a host, for its own handles or for one remote client.
pub(super) struct Router {
    pub(super) routing: Arc<Routing>,
    pub(super) origin: Origin,
    /// The caller's fair share of a local replica.
    pub(super) bucket: ClientBucket,
}

#[async_trait]
impl Route for Router {
    async fn attempt(
        &self,
        group: GroupId,
        operation: Operation,
        timeout: Duration,
        patience: Option<Duration>,
        timeline: &Timeline,
    ) -> Outcome {
        let began = time::now();
        let deadline = after(began, timeout);
        let groups =
            self.routing.state.groups.get().filter(|groups| groups.hosts.closing() == Closing::No);
        let groups = groups.ok_or(ClientError::Rejected(Rejection::Stopped))?;
        let group = groups.current_id(group);
        let first_limit =
            patience.map_or(deadline, |patience| after(began, patience).min(deadline));
        let hosts =
            self.routing.hosts(groups, group, first_limit).await.map_err(ClientError::Rejected)?;

        let mut rejection = Rejection::Unreachable;
        for (index, host) in hosts.iter().copied().enumerate() {
            let now = time::now();
            let request = Request {
                number: 0,
                timeout: deadline.saturating_duration_since(now),
                patience: patience.map(|_| first_limit.saturating_duration_since(now)),
                group: Some(group),
                operation: operation.clone(),
            };
            let Reply { leader, outcome } = self.send(groups, host, request, timeline).await;

            let has_failed = match &outcome {
                Err(ClientError::Rejected(Rejection::Stopped | Rejection::Unreachable)) => continue,
                Err(ClientError::Rejected(Rejection::NotRouted)) => {
                    rejection = Rejection::NotRouted;
                    continue;
                }
                Err(ClientError::Rejected(rejection)) => rejection.is_unavailable(),
                Err(ClientError::Unknown(_)) => true,
                Ok(_)
                | Err(ClientError::ReplyNotKept { .. } | ClientError::PartlyApplied { .. }) => {
                    false
                }
            };

            let next = if has_failed {
                hosts[(index + 1) % hosts.len()]
            } else {
                // A local replica reaches the leader by itself.
                leader.filter(|_| host != groups.host.id()).unwrap_or(host)
            };
            let has_timed_out = matches!(
                outcome,
                Err(ClientError::Unknown(Uncertainty::Timeout)
                    | ClientError::Rejected(Rejection::TimedOut))
            );
            self.routing.set_hint(group, next, has_timed_out.then_some(host));
            return outcome;
        }
        Err(ClientError::Rejected(rejection))
    }
}

impl Routing {
    /// Returns the hosts that may have a replica, in the order to try them.
    pub(super) async fn hosts(
        &self,
        groups: &Arc<Groups>,
        group: GroupId,
        deadline: Instant,
    ) -> Result<Vec<ReplicaId>, Rejection> {
        let mut hosts = match timeout_at(deadline.into(), groups.hosts_of(group)).await {
            Ok(Ok(hosts)) => hosts,
            Ok(Err(GroupError::Unknown(_))) => return Err(Rejection::UnknownGroup),
            Ok(Err(GroupError::Retired(_))) => return Err(Rejection::RetiredGroup),
            Ok(Err(GroupError::Unavailable(_))) | Err(_) => return Err(Rejection::Unreachable),
            Ok(Err(error)) => return Err(Rejection::GroupRefused(error.to_string())),
        };

        let first = self.hint(group).unwrap_or_else(|| groups.host.id());
        let position = hosts.iter().position(|host| *host == first);
        hosts.rotate_left(position.unwrap_or(0));
        Ok(hosts)
    }

    /// Like [`Routing::hosts`], for a feed or a watch. A watch outlives a restore, and so must wait
    /// for a group that is not listed yet.
    pub(super) async fn hosts_for_page(
        &self,
        groups: &Arc<Groups>,
        group: GroupId,
        deadline: Instant,
    ) -> Result<Vec<ReplicaId>, Rejection> {
        match self.hosts(groups, group, deadline).await {
            Err(Rejection::UnknownGroup) if groups.may_be_restored(group) => {
                Err(Rejection::Unreachable)
            }
            hosts => hosts,
        }
    }
}

impl Router {
    async fn send(
        &self,
        groups: &Groups,
        host: ReplicaId,
        request: Request,
        timeline: &Timeline,
    ) -> Reply {
        if host == groups.host.id() {
            return lend(
                timeline,
                serve::execute(groups, request, self.origin, self.bucket, || ()),
            )
            .await;
        }
        if timeline.is_on() {
            note_sent(timeline, request.group.unwrap_or_default(), host, &request.operation);
        }

        let lost = || failed(ClientError::Unknown(Uncertainty::LinkLost));
        let rejection = match self.call(groups, host, request).await {
            Ok(body) => return Reply::decode(&body).unwrap_or_else(lost),
            Err(CallError::Disconnected(_) | CallError::Failed(_)) => return lost(),
            Err(CallError::TimedOut(..)) => {
                return failed(ClientError::Unknown(Uncertainty::Timeout));
            }
            Err(CallError::Unreachable(_)) => Rejection::Unreachable,
            Err(CallError::NotServed(_)) => Rejection::NotRouted,
            Err(CallError::Overloaded(_)) => Rejection::Busy,
            Err(CallError::TooLarge(bytes)) => {
                // The transport's frames may be smaller than a call's limit.
                Rejection::TooLarge { bytes, bytes_max: CALL_BYTES_MAX.min(bytes - 1) }
            }
        };
        failed(ClientError::Rejected(rejection))
    }

    async fn call(
        &self,
        groups: &Groups,
        host: ReplicaId,
        request: Request,
    ) -> Result<Bytes, CallError> {
        let limit = request.timeout.saturating_add(GRACE);
        let silence = request.patience.map_or(limit, |patience| patience.saturating_add(GRACE));
        let body = frame::encode_request(self.origin, request);
        let switch = &groups.host.resources().switch;
        switch.call_while_working(host, calls::ROUTING, body, limit, silence).await
    }
}

fn failed(error: ClientError) -> Reply {
    Reply { leader: None, outcome: Err(error) }
}
