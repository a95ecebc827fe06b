//! The switch: lets the groups of a host share one transport.
//!
//! It routes received frames by group, serves the groups in turn when a lane is full, exchanges one
//! heartbeat with each peer host, and wakes quiescent groups when a peer comes or goes. It uses no
//! runtime, so the simulator can poll it.
//!
//! # Invariants
//!
//! - A frame reaches only the replica that it is addressed to, never a later one of its group.
//! - A group sees `Up` for a peer before the first frame of that link.
//! - A group that does not take its frames delays the others only once the frames queued for all
//!   groups exceed [`QUEUED_BYTES_MAX`].
//! - Every change of a peer's link or liveness epoch reaches each group that has this peer.

#[cfg_attr(
    not(feature = "service"),
    allow(dead_code, unreachable_pub, reason = "only the service makes calls")
)]
mod calls;
mod duplicates;
mod lanes;
mod links;
mod pacer;
mod port;
mod route;
mod state;
#[cfg(test)]
mod tests;

#[cfg(feature = "service")]
pub(crate) use self::calls::Incoming;
#[cfg(feature = "service")]
pub use self::calls::{CALL_BYTES_MAX, CallError};
pub(crate) use self::port::{GroupLink, GroupPort};

use core::fmt;
use core::task::{Context, Poll};
use core::time::Duration;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{GroupId, Incarnation};
use paxos_core::membership::Member;
use paxos_core::port::{Format, Released, Transport, TransportCounters};
use tokio::sync::oneshot;

use self::state::State;
use crate::base::clock::Clock;
use crate::base::delay::SharedDelay;
use crate::base::links::Links;
use crate::runtime::wire::liveness::Liveness;

/// The transport is not polled while this many received bytes wait for their groups.
const QUEUED_BYTES_MAX: usize = 32 << 20;

/// The settings of a switch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SwitchOptions {
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout: Duration,
    /// Whether `election_timeout` holds however long a round trip takes.
    pub(crate) is_timeout_fixed: bool,
    /// The number of groups that may be starting, or reacting to a change of peers, at once.
    pub(crate) waking_max: usize,
    /// The number of busy groups for each unit of the host's stretch.
    pub(crate) groups_per_stretch: usize,
    /// The memory that the active groups share for cached values and proposals in flight.
    pub(crate) memory_bytes: usize,
}

/// Counts of a switch's groups.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct GroupCounts {
    pub(crate) running: usize,
    pub(crate) quiescent: usize,
}

/// A handle to a switch. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Switch(Arc<Mutex<State>>);

impl fmt::Debug for Switch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Switch").finish_non_exhaustive()
    }
}

impl Switch {
    /// Creates a switch without links. The caller must poll [`Switch::poll_run`].
    pub(crate) fn new(
        transport: Box<dyn Transport>,
        incarnation: Incarnation,
        clock: Arc<dyn Clock>,
        options: SwitchOptions,
    ) -> Self {
        Self(Arc::new(Mutex::new(State::new(transport, incarnation, clock, options))))
    }

    /// Makes the switch watch the time of the host's writes too.
    pub(crate) fn watch_writes(&self, write_time: Arc<SharedDelay>) {
        self.lock().write_time = write_time;
    }

    /// Starts the transport, unless that was done. The first group to start does it too.
    pub(crate) fn start_transport(&self) {
        self.lock().start_transport();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Routes frames and runs the timers. Ready when the transport has stopped or was closed.
    pub(crate) fn poll_run(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.lock().poll_run(cx)
    }

    /// Collects the groups' small frames until [`Switch::end_round`].
    pub(crate) fn begin_round(&self) {
        self.lock().is_in_round = true;
    }

    /// Sends the collected frames. `delay` is the longest wait of a driver for this round.
    pub(crate) fn end_round(&self, delay: Duration) {
        let mut state = self.lock();
        state.stretch.on_delay(delay);
        state.send_collected();
        // A transport may rely on a poll after each send.
        state.pump();
    }

    /// Ends the epochs with all peers, so that no heartbeat of this host's groups stands. Rule Z9.
    pub(crate) fn end_epochs(&self) {
        let mut state = self.lock();
        state.peers.values_mut().filter_map(|peer| peer.liveness.as_mut()).for_each(Liveness::end);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().transport.is_none()
    }

    /// Resolves when it is the group's turn to start. Fails if the switch closes first.
    pub(crate) fn admit(&self, group: GroupId) -> oneshot::Receiver<()> {
        let (sender, turn) = oneshot::channel();
        let mut state = self.lock();
        if state.transport.is_some() {
            state.pacer.queue_start(group, sender);
            state.pace();
        }
        turn
    }

    /// Connects a replica. Any earlier one of its group must have dropped its port.
    pub(crate) fn connect(&self, format: &Format) -> (GroupPort, GroupLink) {
        let Format { group, replica, .. } = *format;
        let flags = self.lock().add_route(format);
        let port = GroupPort::new(self.clone(), group, replica, Arc::clone(&flags));
        (port, GroupLink::new(self.clone(), group, flags))
    }

    pub(crate) fn is_connected(&self, group: GroupId) -> bool {
        self.lock().routes.contains_key(&group)
    }

    /// Sets the hosts to keep links with, including this one.
    pub(crate) fn set_hosts(&self, hosts: &[Member]) {
        self.lock().set_hosts(hosts);
    }

    /// Sets the addresses at which to dial hosts before those given to [`Switch::set_hosts`]. Until
    /// that is called, the hosts are those in `membership`.
    #[cfg(feature = "service")]
    pub(crate) fn set_learned_addresses(
        &self,
        membership: &paxos_core::membership::Membership,
        learned: &std::collections::BTreeMap<paxos_core::ids::ReplicaId, String>,
    ) {
        let mut state = self.lock();
        if state.learned != *learned {
            state.learned.clone_from(learned);
            state.hosts.get_or_insert_with(|| membership.members().cloned().collect());
            state.update_members();
        }
    }

    /// Also keeps links with `newcomers`, until group 0 has advanced from `membership` to `epoch`.
    /// Returns false, and does nothing, if that epoch is covered already.
    #[cfg(feature = "service")]
    pub(crate) fn admit_newcomers(
        &self,
        membership: &paxos_core::membership::Membership,
        epoch: paxos_core::ids::Epoch,
        newcomers: Vec<Member>,
    ) -> bool {
        let mut state = self.lock();
        if epoch <= state.hosts_epoch {
            return false;
        }

        state.hosts_epoch = epoch;
        state.newcomers = newcomers;
        state.hosts.get_or_insert_with(|| membership.members().cloned().collect());
        state.update_members();
        true
    }

    #[cfg(all(test, feature = "service"))]
    pub(crate) fn has_newcomers(&self) -> bool {
        !self.lock().newcomers.is_empty()
    }

    /// Makes every group prefer another leader, or stop doing so.
    pub(crate) fn set_draining(&self, is_draining: bool) {
        let mut state = self.lock();
        if core::mem::replace(&mut state.is_draining, is_draining) != is_draining {
            state.notify_groups(None);
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.lock().is_draining
    }

    pub(crate) fn links(&self) -> Arc<Links> {
        Arc::clone(&self.lock().links)
    }

    pub(crate) fn counts(&self) -> GroupCounts {
        let state = self.lock();
        GroupCounts { running: state.routes.len(), quiescent: state.quiescent }
    }

    pub(crate) fn counters(&self) -> TransportCounters {
        self.lock().transport.as_ref().map_or_default(|transport| transport.counters())
    }

    /// Drops the transport, which stops every group. Resolves when its sockets are closed.
    pub(crate) fn close(&self) -> Released {
        self.lock().close()
    }
}
