//! A group's two ends of the switch: its transport, and its view of the host.

use core::sync::atomic::Ordering;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::{Epoch, GroupId, Incarnation, ReplicaId, Time};
use paxos_core::membership::{FormerMember, Member};
use paxos_core::port::{Frame, Sent, Transport, TransportCounters, TransportEvent};

use crate::base::links::Links;
use crate::runtime::switch::Switch;
use crate::runtime::switch::route::Flags;
use crate::runtime::wire::envelope::Envelope;
use crate::runtime::wire::link_load::LinkLoad;
use crate::runtime::wire::liveness::Liveness;
use crate::runtime::wire::quiescence::Reach;
use crate::types::cluster::replica_ids::{RETURNED_ID_MIN, host_of};

/// The most groups that record at one time. More would save few fsyncs, and delay requests while
/// they all take their steps.
const RECORDS_MAX: usize = 64;

/// One group's [`Transport`]. Dropping it tells the group's peers that it has stopped here.
///
/// The members of group 0 are the hosts: only its addresses and keys reach the shared transport.
#[derive(Debug)]
pub(crate) struct GroupPort {
    switch: Switch,
    group: GroupId,
    replica: ReplicaId,
    /// A transport may rely on a poll after each send.
    has_sent: bool,
    flags: Arc<Flags>,
    /// The waker that the route has.
    waker: Waker,
    counters: TransportCounters,
    /// Whether to report the shared transport's counters in place of the group's own.
    pub(crate) counts_all_groups: bool,
}

impl GroupPort {
    pub(super) fn new(
        switch: Switch,
        group: GroupId,
        replica: ReplicaId,
        flags: Arc<Flags>,
    ) -> Self {
        Self {
            switch,
            group,
            replica,
            has_sent: false,
            flags,
            waker: Waker::noop().clone(),
            counters: TransportCounters::default(),
            counts_all_groups: false,
        }
    }

    fn lists_hosts(&self) -> bool {
        self.group == GroupId::default()
    }
}

impl Transport for GroupPort {
    fn replica(&self) -> ReplicaId {
        self.replica
    }

    fn start(&mut self, _: Incarnation) {
        self.switch.start_transport();
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        let bytes = frame.len() as u64;
        let mut guard = self.switch.lock();
        let state = &mut *guard;
        let returned = (to >= RETURNED_ID_MIN).then(|| state.routes.get(&self.group)?.peer(to));
        let host = returned.flatten().map_or(to, |peer| peer.host);
        let hosts = Envelope { from: state.replica, to: host };
        let frame = Envelope { from: self.replica, to }.wrap(hosts, frame);

        let sent = match (&mut state.transport, state.peers.get_mut(&host)) {
            (Some(transport), Some(peer)) if peer.link.is_some() => {
                if state.is_in_round && peer.lanes.can_collect(&frame) {
                    peer.lanes.collect(self.group, frame);
                    Sent::Queued
                } else {
                    self.has_sent = true;
                    peer.lanes.send(transport.as_mut(), (self.group, host), frame)
                }
            }
            _ => Sent::Down,
        };

        match sent {
            Sent::Queued => {
                self.counters.frames_sent += 1;
                self.counters.bytes_sent += bytes;
            }
            Sent::Full => {
                self.counters.refused_full += 1;
                state.flush(host);
            }
            Sent::Down => self.counters.refused_down += 1,
            Sent::TooLarge => {}
        }
        sent
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        // Most polls find nothing, and all groups of the host compete for the lock.
        let may_have_events = self.has_sent || self.flags.may_have_events.load(Ordering::Acquire);
        if !may_have_events && self.waker.will_wake(cx.waker()) {
            return Poll::Pending;
        }

        self.waker.clone_from(cx.waker());
        let mut state = self.switch.lock();
        if core::mem::take(&mut self.has_sent) {
            state.pump();
        }

        let event = state.take_event(self.group, cx.waker());
        if let Some(TransportEvent::Frame { bytes, .. }) = &event {
            self.counters.frames_received += 1;
            self.counters.bytes_received += bytes.len() as u64;
        }

        if event.is_none() && state.transport.is_some() {
            Poll::Pending
        } else {
            Poll::Ready(event)
        }
    }

    fn counters(&self) -> TransportCounters {
        if self.counts_all_groups { self.switch.counters() } else { self.counters }
    }

    fn set_members(&mut self, members: &[Member]) {
        let mut state = self.switch.lock();
        let own = state.replica;
        if let Some(route) = state.routes.get_mut(&self.group) {
            route.add_members(own, members.iter());
        }
        if self.lists_hosts() {
            state.set_hosts(members);
        }
    }

    fn set_former(&mut self, former: &[FormerMember], notice: &Frame) {
        if let Some(transport) =
            self.switch.lock().transport.as_mut().filter(|_| self.lists_hosts())
        {
            transport.set_former(former, notice);
        }
    }

    fn admits(&self, members: &[Member]) -> Result<(), String> {
        let state = self.switch.lock();
        if self.lists_hosts() {
            return state.transport.as_ref().map_or(Ok(()), |transport| transport.admits(members));
        }

        for member in members.iter().filter(|member| member.id >= RETURNED_ID_MIN) {
            let host = host_of(member);
            if members.iter().any(|other| other.id != member.id && host_of(other) == host) {
                return Err(format!("{host} is the host of {}; choose another host", member.id));
            }
        }

        let (Some(hosts), Some(route)) = (&state.hosts, state.routes.get(&self.group)) else {
            return Ok(());
        };

        // A current member may be a host that is gone, and about to be replaced.
        let is_unknown = |id: &ReplicaId| {
            hosts.iter().all(|host| host.id != *id) && route.peer_on(*id).is_none()
        };
        let unknown = members.iter().map(host_of).find(is_unknown);
        unknown
            .map_or(Ok(()), |id| Err(format!("{id} is not one of the hosts; add the host first")))
    }

    fn locked_out_by(&self, members: &[Member]) -> Vec<ReplicaId> {
        let state = self.switch.lock();
        let transport = state.transport.as_ref().filter(|_| self.lists_hosts());
        transport.map_or_default(|transport| transport.locked_out_by(members))
    }

    fn frame_bytes_max(&self) -> usize {
        let state = self.switch.lock();
        let limit = state.transport.as_ref().map_or(usize::MAX, |shared| shared.frame_bytes_max());
        if self.lists_hosts() { limit } else { limit.saturating_sub(Envelope::LEN) }
    }
}

impl Drop for GroupPort {
    fn drop(&mut self) {
        self.switch.lock().remove_route(self.group);
    }
}

/// The local host's drain state and stretch, and a group's share of its memory.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct HostView {
    pub(crate) is_draining: bool,
    /// The group's share of the host's memory budget.
    pub(crate) memory_bytes: usize,
    pub(crate) stretch: u32,
}

/// The driver's handle to the switch, for quiescence.
#[derive(Clone, Debug)]
pub(crate) struct GroupLink {
    switch: Switch,
    group: GroupId,
    flags: Arc<Flags>,
}

impl GroupLink {
    pub(super) fn new(switch: Switch, group: GroupId, flags: Arc<Flags>) -> Self {
        Self { switch, group, flags }
    }

    /// Returns whether [`GroupLink::look`] may report a change. Poll the group's transport first,
    /// which registers the waker.
    pub(crate) fn has_notice(&self) -> bool {
        self.flags.notice.load(Ordering::Acquire)
    }

    /// Returns whether the host is draining, if that may have changed. For a main group, which does
    /// not [look](GroupLink::look).
    pub(crate) fn take_drain_notice(&self) -> Option<bool> {
        let has_notice = self.has_notice() && self.flags.notice.swap(false, Ordering::AcqRel);
        has_notice.then(|| self.switch.is_draining())
    }

    pub(crate) fn links(&self) -> Arc<Links> {
        self.switch.links()
    }

    /// Returns the measurements that all groups share for the link to a host.
    pub(crate) fn load_to(&self, host: ReplicaId) -> LinkLoad {
        let state = self.switch.lock();
        state.peers.get(&host).map_or_default(|peer| peer.load.clone())
    }

    /// Reports the newest epoch whose members the group has given to its transport.
    pub(crate) fn note_epoch(&self, epoch: Epoch) {
        if self.group == GroupId::default() {
            self.switch.lock().on_hosts_epoch(epoch);
        }
    }

    /// Wakes the host's groups if this is news, because they share the disk.
    pub(crate) fn note_low_disk(&self, is_low: bool) {
        let mut state = self.switch.lock();
        if core::mem::replace(&mut state.is_disk_low, is_low) != is_low {
            state.notify_groups(None);
        }
    }

    /// Marks the group as active, and reports the state of its host and of each of `peers`.
    pub(crate) fn look(
        &self,
        peers: &[ReplicaId],
        is_busy: bool,
        mut report: impl FnMut(ReplicaId, Reach),
    ) -> HostView {
        let mut guard = self.switch.lock();
        let state = &mut *guard;
        let now = state.clock.now();
        self.flags.notice.store(false, Ordering::Release);
        let Some(route) = state.routes.get_mut(&self.group) else { return HostView::default() };
        if core::mem::take(&mut route.is_quiescent) {
            state.quiescent -= 1;
            state.pacer.dequeue(self.group);
        }
        if is_busy && !core::mem::replace(&mut route.is_busy, true) {
            state.busy += 1;
        }

        for &id in peers {
            let reach = route.host_of(id).and_then(|host| state.peers.get(&host)).map(|peer| {
                let stopped_in = route.peer(id).and_then(|peer| peer.stopped_in);
                let liveness = peer.liveness.as_ref();
                let running = liveness.filter(|_| stopped_in != Some(peer.incarnation));
                Reach {
                    is_plain_node: peer.link.is_some() && liveness.is_none(),
                    epoch: running.and_then(|liveness| liveness.epoch(now)),
                    alive: liveness.and_then(|of| Some((peer.incarnation, of.alive_at(now)?))),
                    stretch: liveness.map_or(0, Liveness::stretch),
                    round_trip: liveness.map_or_default(|of| of.round_trip(now)),
                }
            });
            report(id, reach.unwrap_or_default());
        }
        let memory_bytes = state.options.memory_bytes / (state.routes.len() - state.quiescent);
        HostView { is_draining: state.is_draining, memory_bytes, stretch: state.stretch.factor() }
    }

    /// Returns a time within `delay` at which to record the committed prefix. The groups that get
    /// the same time write in one round, and so share an fsync.
    pub(crate) fn join_records(&self, delay: Duration, now: Time) -> Time {
        let mut state = self.switch.lock();
        let (at, count) = &mut state.records;
        if *at <= now || *at > now.after(delay) || *count == RECORDS_MAX {
            *at = now.after(delay);
            *count = 0;
        }
        *count += 1;
        *at
    }

    /// Marks the group as quiescent. The switch notifies it when a peer's state changes.
    pub(crate) fn quiesce(&self, leader: Option<ReplicaId>) {
        let mut guard = self.switch.lock();
        let state = &mut *guard;
        if let Some(route) = state.routes.get_mut(&self.group).filter(|route| !route.is_quiescent) {
            route.is_quiescent = true;
            route.leader = leader.and_then(|id| route.host_of(id));
            route.inbox.shrink_to_fit();
            state.busy -= usize::from(core::mem::take(&mut route.is_busy));
            state.quiescent += 1;
            state.pacer.end_turn(self.group);
            state.pace();
        }
    }
}
