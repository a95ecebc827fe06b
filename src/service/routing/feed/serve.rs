//! Gets a page of a feed on a host: from its own replica, or else from another that still has the log.
//!
//! # Invariants
//!
//! - A host that a peer asks reads only its own replica.
//! - A position is served only by the log that it names.

mod rows;

use core::any::Any;
use core::time::Duration;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use paxos_env::time;
use tokio::time::{sleep, timeout};

use super::budget::{Recipient, Room};
use super::pages::{Asker, Fetched};
use super::{PAGE_TIMEOUT, wire};
use crate::app::feed::{Page, Selection};
use crate::equal_states::visibility::Use;
use crate::low_level::node::FeedPosition;
use crate::low_level::node::access::{Closing, NodeAccess, Transition};
use crate::low_level::remote::wire::{Done, Outcome};
use crate::runtime::switch::{CallError, Incoming, Switch};
use crate::runtime::wire::call_frame::CallKind;
use crate::service::control::calls;
use crate::service::groups::{Groups, Kind};
use crate::service::routing::frame::{Origin, Reply};
use crate::service::routing::serve::closed_to;
use crate::service::routing::versions::LogId;
use crate::service::routing::{MAIN_GROUP, Routing};
use crate::types::error::{ClientError, Rejection, StreamEnd};
use crate::types::machine::watch::WatchRequest;

/// The limit of a replica's wait for a command. Its answer then shows that it still has a leader.
const WAIT_LIMIT: Duration = Duration::from_secs(2);

const NO_FEED: &str = "the group serves no change feed; call `serve_feed` on every node, right \
                       after it is opened, or `Kinds::feed` for a created group";

/// What a watch gets in place of a page for which the budget has no room.
const NO_ROOM: Fetched = Err(StreamEnd::Rejected(Rejection::Busy));

fn rejected(rejection: Rejection) -> StreamEnd {
    StreamEnd::Rejected(rejection)
}

fn refused(reason: String) -> StreamEnd {
    rejected(Rejection::GroupRefused(reason))
}

/// Returns the kind of a created group, and fails if that is closed to the asker.
fn open_kind(groups: &Groups, asker: Asker) -> Result<Option<&Kind>, StreamEnd> {
    if asker.group == MAIN_GROUP {
        return Ok(None);
    }
    let kind = groups.kind_of(asker.group).map_err(|error| refused(error.to_string()))?;
    closed_to(asker.group, kind, asker.origin).map_or(Ok(Some(kind)), |reason| Err(refused(reason)))
}

/// Converts the error of a replica's read. Another replica may serve after this one has stopped.
fn failed(error: ClientError) -> StreamEnd {
    let ClientError::Rejected(rejection) = error else { return rejected(Rejection::TimedOut) };
    rejected(if rejection == Rejection::Stopped { Rejection::Unreachable } else { rejection })
}

/// Ranks the replicas' errors. One that has read its log outweighs one that is unavailable, or a lost
/// replica would hide a trim for ever, or that a watch cannot begin.
fn weight(end: &StreamEnd, begins_watch: bool) -> u8 {
    match end {
        StreamEnd::Rejected(Rejection::GroupRefused(_)) if begins_watch => 2,
        StreamEnd::Rejected(Rejection::Answer(_) | Rejection::Busy) => 3,
        StreamEnd::Rejected(Rejection::NotRouted | Rejection::GroupRefused(_)) => 0,
        StreamEnd::Rejected(_) | StreamEnd::Stopped => 1,
        StreamEnd::Trimmed { .. } | StreamEnd::OtherLog | StreamEnd::Undecodable { .. } => 4,
    }
}

impl Routing {
    /// Sets what the consumers of the main group see.
    pub(crate) fn serve_feed(&self, selection: Selection) {
        *self.main_feed.lock() = Some(selection);
        self.feed_history.is_served.notify_one();
    }

    fn selection(&self, groups: &Groups, asker: Asker) -> Result<Selection, StreamEnd> {
        let selection = match open_kind(groups, asker)? {
            Some(kind) => groups.kinds.feeds.get(&kind.node_type).cloned(),
            None => self.main_feed.lock().clone(),
        };
        selection.ok_or_else(|| refused(NO_FEED.to_owned()))
    }

    /// Answers a remote client, whose request is a position, empty, or a watch's.
    pub(in crate::service::routing) async fn answer_feed(
        self: Arc<Self>,
        link: u64,
        group: GroupId,
        request: Bytes,
        limit: Duration,
    ) -> Outcome {
        let asker = Asker { group, origin: Origin::RemoteClient };
        let (from, watch) = wire::decode_request(&request).map_err(ClientError::Rejected)?;
        let recipient = Recipient::Client(link);
        let fetch = || Arc::clone(&self).fetch_page(asker, from, None).boxed();
        let fetching = async {
            if let Some(watch) = &watch {
                let fetch = || Arc::clone(&self).fetch_page(asker, from, Some(watch));
                return self.feed_budget.fetch(recipient, limit / 2, NO_ROOM, fetch).await;
            }
            let Some(from) = from else { return (fetch().await, Room::default()) };
            let ask = || self.pages.ask(asker, from, fetch).into_page();
            self.feed_budget.fetch(recipient, limit / 2, Ok(Page::empty(from)), ask).await
        };

        let timed_out = |_| ClientError::Rejected(Rejection::TimedOut);
        let (fetched, room) = timeout(limit, fetching).await.map_err(timed_out)?;
        let done = wire::encode(fetched)?;
        Ok(Done { payload: room.hold(done.payload), ..done })
    }

    /// Returns the page that begins at `from`. Without a position, a feed's is an empty one at the
    /// log's end, and a watch's has the first rows.
    pub(super) async fn fetch_page(
        self: Arc<Self>,
        asker: Asker,
        from: Option<FeedPosition>,
        watch: Option<&WatchRequest>,
    ) -> Fetched {
        let started = timeout(WAIT_LIMIT, self.state.started()).await;
        started.map_err(|_| rejected(Rejection::NoLeader))?.map_err(|_| StreamEnd::Stopped)?;
        let groups = self.state.groups.get().expect("the host has started");
        let group = groups.current_id(asker.group);
        let hosts = self.feed_hosts(groups, group, from).await.map_err(rejected)?;
        if watch.is_some() {
            open_kind(groups, Asker { group, ..asker })?;
        } else {
            self.selection(groups, Asker { group, ..asker })?;
        }

        let mut ends = Vec::new();
        for host in hosts {
            if groups.hosts.closing() != Closing::No {
                return Err(StreamEnd::Stopped);
            }

            let fetched = if host == groups.host.id() {
                self.read_replica(groups, group, from, watch).await
            } else {
                self.ask_host(groups, host, group, wire::encode_call(group, from, watch)).await
            };
            match fetched {
                Ok(page) => return Ok(page),
                Err(end) => ends.push(end),
            }
        }
        let weightiest =
            ends.into_iter().max_by_key(|end| weight(end, watch.is_some() && from.is_none()));
        Err(weightiest.unwrap_or(rejected(Rejection::Unreachable)))
    }

    /// Returns the hosts to ask: this one unless it lags, then the leader, then the others.
    async fn feed_hosts(
        &self,
        groups: &Arc<Groups>,
        group: GroupId,
        from: Option<FeedPosition>,
    ) -> Result<Vec<ReplicaId>, Rejection> {
        if groups.hosts.closing() != Closing::No {
            return Err(Rejection::Stopped);
        }
        let mut hosts = if group == MAIN_GROUP {
            groups.hosts.membership().members().map(|member| member.id).collect()
        } else {
            self.hosts_for_page(groups, group, time::now() + WAIT_LIMIT).await?
        };

        let own = groups.host.id();
        let local = groups.running(group).map(|node| node.access());
        let leader = local.as_ref().and_then(NodeAccess::leader_host);
        hosts.sort_by_key(|host| Some(*host) != leader);
        let lags = local.is_none_or(|access| {
            !access.shows(Use::Page, Slot::ZERO) || from.is_some_and(|from| is_ahead(from, &access))
        });
        hosts.sort_by_key(|host| (*host == own) == lags);
        Ok(hosts)
    }

    async fn ask_host(
        &self,
        groups: &Groups,
        host: ReplicaId,
        group: GroupId,
        request: Bytes,
    ) -> Fetched {
        let switch = &groups.host.resources().switch;
        let due = self.state.request_timeout() + WAIT_LIMIT;
        let reply = match call_for_page(switch, host, request, due).await {
            Ok(body) => Reply::decode(&body),
            Err(CallError::NotServed(_)) => return Err(rejected(Rejection::NotRouted)),
            Err(_) => None,
        };

        let Reply { leader, outcome } = reply.ok_or(rejected(Rejection::Unreachable))?;
        if let Some(leader) = leader {
            self.set_hint(group, leader, None);
        }
        wire::decode(outcome)
    }

    /// Answers another host's call.
    pub(crate) async fn answer_feed_call(self: Arc<Self>, groups: Arc<Groups>, call: Incoming) {
        let switch = &groups.host.resources().switch;
        let Some((group, (from, watch))) = wire::decode_call(&call.request.body) else {
            return switch.answer(&call, Err(CallKind::NotServed));
        };

        let read = || self.read_replica(&groups, group, from, watch.as_ref());
        let no_room = if watch.is_some() { Some(NO_ROOM) } else { from.map(Page::empty).map(Ok) };
        let (fetched, room) = match no_room {
            Some(no_room) => {
                self.feed_budget.fetch(Recipient::Host(call.from), WAIT_LIMIT, no_room, read).await
            }
            None => (read().await, Room::default()),
        };

        let outcome = wire::encode(fetched);
        let leader = groups.running(group).and_then(|node| node.access().leader_host());
        switch.answer(&call, Ok(room.hold(Reply { leader, outcome }.encode())));
    }

    async fn read_replica(
        &self,
        groups: &Groups,
        group: GroupId,
        from: Option<FeedPosition>,
        watch: Option<&WatchRequest>,
    ) -> Fetched {
        if let Some(watch) = watch {
            return self.read_rows(groups, group, from, watch).await;
        }

        let node = groups.running(group).ok_or(rejected(Rejection::Unreachable))?;
        let selection = self.selection(groups, Asker { group, origin: Origin::Host })?;
        let access = node.access();
        if !may_serve(&access) {
            return Err(rejected(Rejection::Unreachable));
        }

        let log = LogId::of(groups, group);
        let end = || log.position(groups.host.cluster(), access.state_slot().next());
        let Some(from) = from else {
            node.barrier().await.map_err(failed)?;
            return Ok(Page::empty(end()));
        };

        check_log(from, end(), group)?;
        if is_ahead(from, &access) {
            node.barrier().await.map_err(failed)?;
            if is_ahead(from, &access) {
                return Err(StreamEnd::OtherLog);
            }
        }

        log.answer_wait(&access, log.at(from.slot), WAIT_LIMIT).await.map_err(failed)?;
        if access.applied() < from.slot {
            return Ok(Page::empty(from));
        }

        let page = selection.read(&*node as &dyn Any, from);
        let reading = async {
            // A group that waits for its peers must not take the turns of the others.
            access.confirm_page(from.slot).await?;
            let _turn = self.feed_budget.turn_to_read().await;
            page.await
        };
        match timeout(access.request_timeout(), reading).await {
            Err(_) => Err(rejected(Rejection::TimedOut)),
            // A replica that has just started cannot reach the peers that may have the slot yet.
            Ok(Err(_)) if access.leader_host().is_none() => Err(rejected(Rejection::NoLeader)),
            Ok(Err(StreamEnd::Stopped)) => Err(rejected(Rejection::Unreachable)),
            Ok(fetched) => fetched,
        }
    }
}

/// Calls a host whose answer leaves within `due`, and waits for as long as that may be under way.
async fn call_for_page(
    switch: &Switch,
    host: ReplicaId,
    request: Bytes,
    due: Duration,
) -> Result<Bytes, CallError> {
    // Answers arrive in order. So once the host's refusal of an empty request is here, no page is on
    // its way. A fixed limit would ask for ever for a page that a thin link cannot carry in that time.
    let overtaken = async {
        sleep(due).await;
        drop(calls::call(switch, host, calls::FEED, Bytes::new(), PAGE_TIMEOUT).await);
    };
    tokio::select! {
        biased;
        reply = switch.call(host, calls::FEED, request) => reply,
        () = overtaken => Err(CallError::TimedOut(host, due)),
    }
}

/// Fails unless `from` is in the log of `own`, which the group with the current id `group` has.
fn check_log(from: FeedPosition, own: FeedPosition, group: GroupId) -> Result<(), StreamEnd> {
    // A stream of the local replica's commands knows only the current id.
    if from.has_log_of(own) || from.has_log_of(FeedPosition { group, recoveries: 0, ..own }) {
        return Ok(());
    }

    // This host may have yet to learn that its replica was replaced.
    let is_successor = from.recoveries > own.recoveries
        && from.has_log_of(FeedPosition { recoveries: from.recoveries, ..own });
    Err(if is_successor { rejected(Rejection::Unreachable) } else { StreamEnd::OtherLog })
}

/// Returns whether the replica lacks a slot before the position.
fn is_ahead(position: FeedPosition, access: &NodeAccess) -> bool {
    position.slot > access.state_slot().next()
}

/// Returns false where reads are refused. Such a replica may be wrong about which commands failed.
pub(super) fn may_serve(access: &NodeAccess) -> bool {
    !access.refuses(Use::Page) && access.transition() != Transition::Joining
}
