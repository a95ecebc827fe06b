//! The links to the peers: owns the transport, and what is known of each peer's incarnation,
//! release and settings. Every frame leaves through it.

mod commit_delay;
mod heartbeats;
mod peer_config;
mod promises;
mod refusals;
mod send;
mod shared_links;
pub(super) mod upgrade;

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::config::Config;
use paxos_core::ids::{Incarnation, ReplicaId, Slot, Time};
use paxos_core::message::Message;
use paxos_core::port::{Lane, Transport};
use paxos_core::replica::Replica;

use self::commit_delay::CommitDelay;
use self::heartbeats::Heartbeats;
use self::peer_config::PeerConfigs;
use self::refusals::Refusal;
use self::upgrade::Releases;
use crate::base::clock::earliest;
use crate::runtime::driver::Env;
use crate::runtime::wire::backlog::Backlog;
use crate::runtime::wire::frame::PeerConfig;
use crate::runtime::wire::in_transit::InTransit;
use crate::types::options::NodeOptions;

pub(super) struct Links {
    transport: Box<dyn Transport>,
    backlog: Backlog,
    in_transit: BTreeMap<ReplicaId, InTransit>,
    /// The incarnation of each connected peer.
    incarnations: BTreeMap<ReplicaId, Incarnation>,
    heartbeats: Heartbeats,
    releases: Releases,
    /// The peers that have announced a release before 0.1.8. No frame passes either way.
    outdated: BTreeSet<ReplicaId>,
    peer_configs: PeerConfigs,
    commit_delay: CommitDelay,
    /// Present while `Accept`s wait for the replica's last output, so that they can be joined.
    held_accepts: Option<Vec<Message>>,
    /// The last link that the transport refused.
    refusal: Option<Refusal>,
    /// The last slot whose value was too large for the transport.
    unsendable: Option<Slot>,
}

impl Links {
    pub(super) fn new(
        transport: Box<dyn Transport>,
        config: &Config,
        options: &NodeOptions,
    ) -> Self {
        let own_config = PeerConfig::of(config, options, transport.frame_bytes_max());
        Self {
            transport,
            backlog: Backlog::new(backlog_bytes_max(config)),
            in_transit: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            heartbeats: Heartbeats::default(),
            releases: Releases::default(),
            outdated: BTreeSet::new(),
            peer_configs: PeerConfigs::new(own_config),
            commit_delay: CommitDelay::default(),
            held_accepts: None,
            refusal: None,
            unsendable: None,
        }
    }

    pub(super) fn transport(&self) -> &dyn Transport {
        &*self.transport
    }

    /// For its events and its members. A frame sent through it bypasses the backlog.
    pub(super) fn transport_mut(&mut self) -> &mut dyn Transport {
        &mut *self.transport
    }

    pub(super) fn releases(&self) -> &Releases {
        &self.releases
    }

    pub(super) fn peer_configs(&self) -> &PeerConfigs {
        &self.peer_configs
    }

    pub(super) fn incarnations(&self) -> &BTreeMap<ReplicaId, Incarnation> {
        &self.incarnations
    }

    /// Returns whether a frame waits for room in its lane.
    pub(super) fn holds_frames(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        earliest([self.backlog.retry_at(), self.commit_delay.due(), self.releases.wake_at()])
    }

    pub(super) fn is_up(&self, peer: ReplicaId) -> bool {
        self.incarnations.contains_key(&peer)
    }

    pub(super) fn connected(&self) -> impl Iterator<Item = ReplicaId> {
        self.incarnations.keys().copied()
    }

    pub(super) fn incarnation_of(&self, peer: ReplicaId) -> Option<Incarnation> {
        self.incarnations.get(&peer).copied()
    }

    /// Returns whether a frame is from the connected incarnation. An earlier one may have run another
    /// release, or had another state.
    pub(super) fn is_from_current(&self, from: ReplicaId, origin: Incarnation) -> bool {
        self.incarnation_of(from) == Some(origin)
    }

    /// Returns whether the log lane to `peer` is full.
    pub(super) fn is_blocked(&self, peer: ReplicaId) -> bool {
        self.backlog.is_blocked(peer)
    }

    /// Returns whether the link is new, so that what was known of the peer no longer holds.
    pub(super) fn on_up(&mut self, env: &Env, peer: ReplicaId, incarnation: Incarnation) -> bool {
        // A host logs its links once for all groups.
        if !env.shares_transport() {
            tracing::info!(replica = env.id.number(), %peer, life = %incarnation, "link up");
        }
        self.heartbeats.forget(peer);
        self.forget_outdated(env, peer);

        let is_new = self.incarnations.insert(peer, incarnation) != Some(incarnation);
        if is_new && env.group.number() == 0 {
            env.shared.note_link(incarnation);
        }
        is_new
    }

    pub(super) fn on_link_down(&mut self, env: &Env, peer: ReplicaId, reason: &str) {
        if !env.shares_transport() {
            tracing::info!(replica = env.id.number(), %peer, reason, "link down");
        }
        self.incarnations.remove(&peer);
        self.releases.on_down(peer);
        self.forget_outdated(env, peer);
    }

    /// Drops the frames for a link that has ended or was replaced.
    pub(super) fn drop_frames_to(&mut self, env: &Env, replica: &Replica, peer: ReplicaId) {
        self.backlog.on_down(peer, &env.shared.meters);
        self.in_transit.remove(&peer);
        // A slow peer may now be needed for a quorum.
        self.discard_committed_accepts(replica);
    }

    pub(super) fn on_drained(&mut self, peer: ReplicaId, lane: Lane) {
        self.backlog.on_drained(peer, lane);
    }

    /// Forgets the frames on their way. Under a new ballot, the same slots are new proposals.
    pub(super) fn forget_in_transit(&mut self) {
        self.in_transit.values_mut().for_each(|in_transit| in_transit.forget_through(Slot::MAX));
    }
}

/// Returns the limit on the bytes held for one lane. It is above all that flow control lets a leader
/// have outstanding for a peer, with framing and retransmissions.
fn backlog_bytes_max(config: &Config) -> usize {
    config.window_bytes_max.saturating_add(config.message_bytes_max()).saturating_mul(2)
}

#[cfg(test)]
mod tests;
