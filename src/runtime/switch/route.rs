//! The switch's record of one running group.

use core::sync::atomic::{AtomicBool, Ordering};
use core::task::Waker;
use std::collections::VecDeque;
use std::sync::Arc;

use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::membership::Member;
use paxos_core::port::TransportEvent;
use smallvec::SmallVec;

use crate::types::cluster::replica_ids::host_of;

/// A link to a peer: the peer's incarnation, and a number that no other link has.
pub(super) type Link = (Incarnation, u64);

/// One of a group's peers.
#[derive(Debug)]
pub(super) struct RoutePeer {
    pub(super) id: ReplicaId,
    pub(super) host: ReplicaId,
    /// The link that the group was last told of.
    link: Option<Link>,
    /// The incarnation of the peer's host in which this replica has stopped.
    pub(super) stopped_in: Option<Incarnation>,
}

/// What a group's driver reads in each turn, without the switch's lock. Changed only under that lock.
#[derive(Debug)]
pub(super) struct Flags {
    /// Set when the driver must look at the state of its host and peers.
    pub(super) notice: AtomicBool,
    /// Clear only while polling the route would give nothing.
    pub(super) may_have_events: AtomicBool,
}

/// A group's queue of events and its peers.
#[derive(Debug)]
pub(super) struct Route {
    /// The id of the local replica.
    pub(super) replica: ReplicaId,
    pub(super) inbox: VecDeque<TransportEvent>,
    /// The waker of the group's driver.
    pub(super) waker: Waker,
    pub(super) flags: Arc<Flags>,
    /// The group's other members, and any other replica that has sent it a frame. Of the replicas
    /// on one host, only the latest is kept.
    pub(super) peers: SmallVec<RoutePeer, 2>,
    /// The switch's count of link changes when the group was last told of them.
    pub(super) links_seen: Option<u64>,
    pub(super) is_quiescent: bool,
    /// Whether the group has had a request since it was last quiescent.
    pub(super) is_busy: bool,
    /// The host of the leader that the group knew when it became quiescent.
    pub(super) leader: Option<ReplicaId>,
}

impl Route {
    pub(super) fn new(replica: ReplicaId) -> Self {
        Self {
            replica,
            inbox: VecDeque::new(),
            waker: Waker::noop().clone(),
            flags: Arc::new(Flags { notice: false.into(), may_have_events: true.into() }),
            peers: SmallVec::new(),
            links_seen: None,
            is_quiescent: false,
            is_busy: false,
            leader: None,
        }
    }

    pub(super) fn peer(&self, id: ReplicaId) -> Option<&RoutePeer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub(super) fn peer_on(&self, host: ReplicaId) -> Option<&RoutePeer> {
        self.peers.iter().find(|peer| peer.host == host)
    }

    /// Records a peer, in place of an earlier replica on its host. Returns `false` if a later one is
    /// known.
    pub(super) fn add_peer(&mut self, id: ReplicaId, host: ReplicaId) -> bool {
        if let Some(index) = self.peers.iter().position(|peer| peer.host == host) {
            if self.peers[index].id >= id {
                return self.peers[index].id == id;
            }

            let earlier = self.peers.remove(index);
            if earlier.link.is_some() {
                let reason = "its host has a later replica".into();
                self.inbox.push_back(TransportEvent::Down { peer: earlier.id, reason });
            }
            self.notify();
        }

        self.peers.push(RoutePeer { id, host, link: None, stopped_in: None });
        self.links_seen = None;
        self.mark_events();
        true
    }

    /// Records the members that are not on the `own` host.
    pub(super) fn add_members<'a>(
        &mut self,
        own: ReplicaId,
        members: impl Iterator<Item = &'a Member>,
    ) {
        for member in members.filter(|member| host_of(member) != own) {
            self.add_peer(member.id, host_of(member));
        }
    }

    /// Returns the host of a replica, or `None` if a later replica has taken its place there.
    pub(super) fn host_of(&self, id: ReplicaId) -> Option<ReplicaId> {
        self.peer(id).map(|peer| peer.host).or_else(|| self.peer_on(id).is_none().then_some(id))
    }

    /// Queues `Down` and `Up` for the links that have changed since the group was last told.
    /// Queuing them only on demand lets a quiescent group sleep through a link that flaps.
    pub(super) fn update_links(&mut self, changes: u64, link: impl Fn(ReplicaId) -> Option<Link>) {
        if self.links_seen.replace(changes) == Some(changes) {
            return;
        }

        for known in &mut self.peers {
            let peer = known.id;
            let current = link(known.host);
            let before = core::mem::replace(&mut known.link, current);
            if before == current {
                continue;
            }
            let down = |_| TransportEvent::Down { peer, reason: "the hosts' link ended".into() };
            let up = |(incarnation, _)| TransportEvent::Up { peer, incarnation };
            self.inbox.extend(before.map(down).into_iter().chain(current.map(up)));
        }
    }

    pub(super) fn push(&mut self, event: TransportEvent) {
        self.inbox.push_back(event);
        self.mark_events();
        self.waker.wake_by_ref();
    }

    /// Makes the driver's next poll take the lock. It does not wake the driver.
    pub(super) fn mark_events(&self) {
        self.flags.may_have_events.store(true, Ordering::Release);
    }

    pub(super) fn notify(&self) {
        self.flags.notice.store(true, Ordering::Release);
        self.mark_events();
        self.waker.wake_by_ref();
    }
}
