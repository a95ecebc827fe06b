//! What a node says about itself. The driver writes it, and its supervisor once the driver has ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
#[cfg(feature = "ctl")]
use paxos_core::ids::Time;
use paxos_core::ids::{Incarnation, ReplicaId, Slot};
use paxos_core::membership::Membership;
use tokio::sync::{Notify, oneshot, watch};

use super::Shared;
use crate::runtime::pipeline::timeline::Timeline;
use crate::runtime::status::{Leadership, NodeEventState, NodeStatus, Published};
use crate::types::error::StopReason;
use crate::types::metrics::Metrics;

pub(crate) const LINKS_KEPT: usize = 32;

/// Keeps [`crate::Node::stopped`] waiting. Its holder drops it a bounded time after the node stops.
pub(crate) type EndGuard = watch::Receiver<()>;

#[derive(Debug)]
pub(super) struct Status {
    published: Mutex<Published>,
    /// The apply task writes its applied slot.
    events: watch::Sender<NodeEventState>,
    leadership: watch::Sender<Leadership>,
    /// Notifies one task when the leader or the published memberships have changed.
    roles_changed: Notify,
    /// Notified when the host of a main group is drained.
    drained: Notify,
    /// In group 0, the first [`LINKS_KEPT`] incarnations of peers that have ever had a link.
    links_so_far: Mutex<BTreeSet<u64>>,
    stopped: watch::Sender<Option<StopReason>>,
    /// Each receiver is an [`EndGuard`].
    guards: watch::Sender<()>,
}

impl Status {
    pub(super) fn new(published: Published) -> Self {
        let applied = published.status.applied;
        Self {
            published: Mutex::new(published),
            events: watch::Sender::new(NodeEventState { applied, ..NodeEventState::default() }),
            leadership: watch::Sender::new(Leadership::Unknown),
            roles_changed: Notify::new(),
            drained: Notify::new(),
            links_so_far: Mutex::default(),
            stopped: watch::Sender::new(None),
            guards: watch::Sender::new(()),
        }
    }
}

impl Shared {
    pub(in crate::runtime) fn announce_leader(
        &self,
        leadership: Leadership,
        is_reconfigured: bool,
    ) {
        let (leader, is_leader) = match leadership {
            Leadership::Leads(ballot) => (Some(ballot), true),
            Leadership::Follows(ballot) => (Some(ballot), false),
            Leadership::Unknown => (None, false),
        };
        let has_changed = self.leadership() != leadership;
        if has_changed {
            self.visibility.change(|facts| facts.has_leader = leader.is_some());
            self.status
                .events
                .send_modify(|state| (state.leader, state.is_leader) = (leader, is_leader));
            self.status.leadership.send_replace(leadership);
        }
        if has_changed || is_reconfigured {
            self.status.roles_changed.notify_one();
        }
    }

    /// Also wakes those who watch a node that knew no leader, so that they see it closing.
    pub(in crate::runtime) fn withdraw_leader(&self) {
        self.announce_leader(Leadership::Unknown, false);
        self.status.events.send_modify(|_| {});
        self.status.leadership.send_modify(|_| {});
    }

    pub(in crate::runtime) fn announce_drained(&self) {
        self.status.drained.notify_one();
    }

    pub(in crate::runtime) fn announce_stop(&self, reason: StopReason) {
        self.status.stopped.send_replace(Some(reason));
    }

    /// Publishes the applied slot to watchers. Notifying is costly, so it needs a watcher.
    pub(in crate::runtime) fn announce_applied(&self, applied: Slot) {
        // A receiver that is counted too late reads the state after this change.
        self.status.events.send_if_modified(|state| {
            state.applied = applied;
            self.status.events.receiver_count() > 0
        });
    }

    pub(in crate::runtime) fn note_link(&self, incarnation: Incarnation) {
        let mut links = self.status.links_so_far.lock();
        if links.len() < LINKS_KEPT {
            links.insert(incarnation.bits());
        }
    }

    #[inline]
    pub(in crate::runtime) fn is_watched(&self) -> bool {
        self.status.events.receiver_count() > 0
    }

    pub(crate) fn events(&self) -> NodeEventState {
        *self.status.events.borrow()
    }

    pub(crate) fn watch_events(&self) -> watch::Receiver<NodeEventState> {
        self.status.events.subscribe()
    }

    pub(crate) fn leadership(&self) -> Leadership {
        *self.status.leadership.borrow()
    }

    pub(crate) fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.status.leadership.subscribe()
    }

    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        self.status.stopped.borrow().clone()
    }

    pub(crate) fn watch_stop(&self) -> watch::Receiver<Option<StopReason>> {
        self.status.stopped.subscribe()
    }

    #[cfg(feature = "service")]
    pub(crate) fn roles_changed(&self) -> &Notify {
        &self.status.roles_changed
    }

    #[cfg(feature = "service")]
    pub(crate) fn drained(&self) -> &Notify {
        &self.status.drained
    }

    #[cfg(feature = "service")]
    pub(crate) fn links_so_far(&self) -> BTreeSet<u64> {
        self.status.links_so_far.lock().clone()
    }

    /// Waits for the driver's reply, or returns `None` if the node stops first. Cancel safe.
    pub(crate) async fn unless_stopped<T>(&self, answer: oneshot::Receiver<T>) -> Option<T> {
        let mut stopped = self.status.stopped.subscribe();
        tokio::select! {
            biased;
            answer = answer => answer.ok(),
            _ = stopped.wait_for(Option::is_some) => None,
        }
    }

    /// Returns a guard for background work that has something to release after the node stops.
    pub(crate) fn delay_end(&self) -> EndGuard {
        self.status.guards.subscribe()
    }

    /// Waits until no [`EndGuard`] is left. Cancel safe.
    pub(crate) async fn ended(&self) {
        self.status.guards.closed().await;
    }

    pub(crate) fn status(&self) -> NodeStatus {
        let mut status = self.published(|published| NodeStatus {
            replica: published.status.clone(),
            room: published.disk_space,
            snapshots: published.snapshots.clone(),
            comparison: published.comparison,
            mismatches: published.mismatches.clone(),
            clock: published.clock,
            level: self.level(),
            known: self.known,
            stopped: None,
        });

        status.stopped = self.stop_reason();
        let replica = &mut status.replica;
        replica.applied = self.applied();
        replica.committed = replica.committed.max(replica.applied);
        status
    }

    /// Returns the time at which the status was last known to be current.
    #[cfg(feature = "ctl")]
    pub(crate) fn published_at(&self) -> Time {
        self.published(|status| if status.is_quiescent { self.clock.now() } else { status.at })
    }

    pub(crate) fn metrics(&self) -> Metrics {
        let (core, transport) = self.published(|published| (published.core, published.transport));
        self.meters.snapshot(core, transport)
    }

    pub(crate) fn membership(&self) -> Membership {
        self.published(|published| published.membership.clone())
    }

    pub(crate) fn memberships(&self) -> Vec<(Option<Slot>, Arc<Membership>)> {
        self.published(|published| published.memberships.clone())
    }

    pub(crate) fn is_voter(&self, id: ReplicaId) -> bool {
        self.published(|published| published.membership.voter_index(id).is_some())
    }

    /// Returns the host of a member, or `replica` itself if it is none.
    #[cfg(feature = "service")]
    pub(crate) fn host_of(&self, replica: ReplicaId) -> ReplicaId {
        use crate::types::cluster::replica_ids::{RETURNED_ID_MIN, host_of};

        if replica < RETURNED_ID_MIN {
            return replica;
        }
        self.published(|published| {
            let mut members = published.memberships.iter().flat_map(|(_, known)| known.members());
            members.find(|member| member.id == replica).map_or(replica, host_of)
        })
    }

    /// Returns the host of the leader, if one is known.
    #[cfg(feature = "service")]
    pub(crate) fn leader_host(&self) -> Option<ReplicaId> {
        let ballot = self.events().leader?;
        Some(self.host_of(ballot.leader()))
    }

    /// Notes in a request's timeline that this node serves it.
    #[cold]
    pub(crate) fn identify_in(&self, timeline: &Timeline) {
        let (group, node) = self.published(|published| (published.group, published.status.replica));
        #[cfg(feature = "service")]
        let node = self.host_of(node);
        timeline.set_node(node);
        timeline.set_group(group);
    }

    /// Locks the published state.
    pub(crate) fn published<T>(&self, read: impl FnOnce(&mut Published) -> T) -> T {
        read(&mut self.status.published.lock())
    }
}
