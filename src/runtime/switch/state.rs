//! The switch's state, and its handling of transport events and timers.

use core::sync::atomic::Ordering;
use core::task::{Context, Poll, Waker};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::{Epoch, GroupId, Incarnation, ReplicaId, Time};
use paxos_core::membership::Member;
use paxos_core::port::{Channel, Format, Frame, Released, Transport, TransportEvent};

use crate::base::clock::{Alarm, Clock};
use crate::base::delay::SharedDelay;
use crate::base::links::Links;
use crate::runtime::switch::calls::Calls;
use crate::runtime::switch::lanes::Lanes;
use crate::runtime::switch::pacer::Pacer;
use crate::runtime::switch::route::{Flags, Link, Route};
use crate::runtime::switch::{QUEUED_BYTES_MAX, SwitchOptions};
use crate::runtime::wire::call_frame::CallFrame;
use crate::runtime::wire::envelope::Envelope;
use crate::runtime::wire::link_load::LinkLoad;
use crate::runtime::wire::liveness::Liveness;
use crate::runtime::wire::stretch::Stretch;
use crate::runtime::wire::switch_frame::{
    HostHeartbeat, LINKS, STRETCHES, Stopped, SwitchFrame, announced_host, announces, group_of,
};
use crate::types::options::timeouts::Delays;

/// The number of events routed before other tasks get the lock and the thread.
const EVENTS_MAX: usize = 256;
/// The length of a group's turn in the pacer, in election timeouts.
const TURN_TIMEOUTS: u32 = 4;

/// Another host, or a plain node.
#[derive(Debug)]
pub(super) struct Peer {
    /// The incarnation of its current or last link.
    pub(super) incarnation: Incarnation,
    /// The number of the current link.
    pub(super) link: Option<u64>,
    /// Present once this incarnation is known to be a host of many groups.
    pub(super) liveness: Option<Liveness>,
    /// The epoch that the groups were last notified of.
    notified: Option<u64>,
    pub(super) lanes: Lanes,
    pub(super) load: LinkLoad,
}

/// Everything behind the switch's lock.
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct State {
    /// `None` once the switch is closed.
    pub(super) transport: Option<Box<dyn Transport>>,
    pub(super) replica: ReplicaId,
    pub(super) incarnation: Incarnation,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) options: SwitchOptions,
    pub(super) routes: BTreeMap<GroupId, Route>,
    pub(super) peers: BTreeMap<ReplicaId, Peer>,
    /// All hosts, if they were ever set.
    pub(super) hosts: Option<Vec<Member>>,
    /// The hosts that only a later membership of group 0 has. Rule M13.
    pub(super) newcomers: Vec<Member>,
    /// The latest epoch of group 0 that `hosts` and `newcomers` cover.
    pub(super) hosts_epoch: Epoch,
    /// The addresses to dial before those in `hosts`.
    pub(super) learned: BTreeMap<ReplicaId, String>,
    /// As of the last heartbeat.
    pub(super) links: Arc<Links>,
    pub(super) pacer: Pacer,
    pub(super) calls: Calls,
    /// The number of quiescent routes.
    pub(super) quiescent: usize,
    /// The number of busy routes.
    pub(super) busy: usize,
    pub(super) stretch: Stretch,
    /// The latest time that groups have agreed on for their records, and their number. Rule Z15.
    pub(super) records: (Time, usize),
    /// The time of the journal's writes.
    pub(super) write_time: Arc<SharedDelay>,
    /// The factors that the round trips and the writes called for at the last heartbeat. Rule E15.
    timeout_stretches: [u32; 2],
    /// Whether the drivers are in a round, whose small frames wait for its end.
    pub(super) is_in_round: bool,
    pub(super) is_draining: bool,
    pub(super) is_disk_low: bool,
    is_started: bool,
    link_changes: u64,
    /// The bytes of the frames in all inboxes.
    queued_bytes: usize,
    /// The waker of the task that polls the switch.
    task: Waker,
    alarm: Box<dyn Alarm>,
    next_heartbeat: Time,
}

fn link_of(peers: &BTreeMap<ReplicaId, Peer>, id: ReplicaId) -> Option<Link> {
    peers.get(&id).and_then(|peer| Some((peer.incarnation, peer.link?)))
}

impl State {
    pub(super) fn new(
        transport: Box<dyn Transport>,
        incarnation: Incarnation,
        clock: Arc<dyn Clock>,
        options: SwitchOptions,
    ) -> Self {
        Self {
            replica: transport.replica(),
            transport: Some(transport),
            incarnation,
            options,
            routes: BTreeMap::new(),
            peers: BTreeMap::new(),
            hosts: None,
            newcomers: Vec::new(),
            hosts_epoch: Epoch::FIRST,
            learned: BTreeMap::new(),
            links: Arc::default(),
            pacer: Pacer::new(options.waking_max, options.election_timeout * TURN_TIMEOUTS),
            calls: Calls::new(),
            quiescent: 0,
            busy: 0,
            stretch: Stretch::new(),
            records: (Time::ZERO, 0),
            write_time: Arc::default(),
            timeout_stretches: [1; 2],
            is_in_round: false,
            is_draining: false,
            is_disk_low: false,
            is_started: false,
            link_changes: 0,
            queued_bytes: 0,
            task: Waker::noop().clone(),
            alarm: clock.alarm(),
            next_heartbeat: clock.now(),
            clock,
        }
    }

    pub(super) fn start_transport(&mut self) {
        if !core::mem::replace(&mut self.is_started, true)
            && let Some(transport) = &mut self.transport
        {
            transport.start(self.incarnation);
            self.task.wake_by_ref();
        }
    }

    pub(super) fn poll_run(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.task.clone_from(cx.waker());
        // Frames first: an echo that has already arrived keeps its epoch alive.
        self.pump();

        if self.transport.is_some() && self.alarm.poll_ring(cx).is_ready() {
            self.on_alarm();
            // Poll the new deadline, and the transport after the sends.
            cx.waker().wake_by_ref();
        }
        if self.transport.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Routes the transport's events. Any task may call this; later events wake the switch's own.
    pub(super) fn pump(&mut self) {
        if !self.is_started {
            return;
        }

        for _ in 0..EVENTS_MAX {
            let has_room = self.queued_bytes < QUEUED_BYTES_MAX;
            let Some(transport) = self.transport.as_mut().filter(|_| has_room) else { return };
            match transport.poll_event(&mut Context::from_waker(&self.task)) {
                Poll::Ready(Some(event)) => self.on_event(event),
                Poll::Ready(None) => drop(self.close()),
                Poll::Pending => return,
            }
        }
        self.task.wake_by_ref();
    }

    fn on_event(&mut self, event: TransportEvent) {
        let replica = self.replica.number();
        match event {
            TransportEvent::Frame { from, channel, bytes } => self.on_frame(from, channel, bytes),
            TransportEvent::Up { peer, incarnation } => {
                tracing::info!(replica, %peer, life = %incarnation, "link up");
                self.on_up(peer, incarnation);
            }
            TransportEvent::Down { peer: id, reason } => {
                tracing::info!(replica, peer = %id, reason, "link down");
                self.calls.on_down(id);
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.link = None;
                    peer.lanes = Lanes::default();
                    peer.notified = None;
                    peer.liveness.iter_mut().for_each(Liveness::end);
                    self.link_changes += 1;
                    self.notify_groups(Some(id));
                }
            }
            TransportEvent::Refused { peer, reason } => {
                let name = peer.map_or("unknown".to_owned(), |peer| peer.to_string());
                tracing::warn!(replica, peer = name, reason, "link refused");
                // Group 0 reports it in the host's health.
                if let Some(route) = self.routes.get_mut(&GroupId::default()) {
                    route.push(TransportEvent::Refused { peer, reason });
                }
            }
            TransportEvent::Drained { peer, .. } => self.flush(peer),
        }
    }

    fn on_up(&mut self, id: ReplicaId, incarnation: Incarnation) {
        let known = self.peers.remove(&id).filter(|peer| peer.incarnation == incarnation);
        let lanes = Lanes::default();
        let load = LinkLoad::default();
        let new = Peer { incarnation, link: None, liveness: None, notified: None, lanes, load };
        let peer = self.peers.entry(id).or_insert(known.unwrap_or(new));
        if peer.link.is_none() {
            self.link_changes += 1;
            peer.link = Some(self.link_changes);
            self.calls.on_down(id);
            self.notify_groups(Some(id));
        }
    }

    fn on_frame(&mut self, from: ReplicaId, channel: Channel, mut bytes: Bytes) {
        let hosts = Envelope { from, to: self.replica };
        let (envelope, channel) = Envelope::take(channel, &mut bytes).unwrap_or((hosts, channel));
        let Some(group) = group_of(channel, &bytes) else { return };
        let is_receiver = |route: &Route| route.replica == envelope.to;

        if channel == Channel::Host {
            if let Some(call) = CallFrame::decode(&bytes) {
                return self.on_call(from, call);
            }

            if let Some(origin) = announced_host(&bytes)
                && let Some(liveness) = self.liveness_of(from, origin)
            {
                liveness.knows_stretch = announces(&bytes, STRETCHES);
                liveness.knows_links = announces(&bytes, LINKS);
            }

            match SwitchFrame::decode(&bytes) {
                Some((origin, SwitchFrame::Heartbeat(heartbeat))) => {
                    return self.on_heartbeat(from, origin, &heartbeat);
                }
                Some((origin, SwitchFrame::Stretch(factor))) => {
                    if let Some(liveness) = self.liveness_of(from, origin) {
                        liveness.on_stretch(factor);
                    }
                    return;
                }
                Some((_, SwitchFrame::Offer(offer)))
                    if !self.routes.get(&group).is_some_and(is_receiver) =>
                {
                    let absent =
                        SwitchFrame::Absent { epoch: offer.epoch, sequence: offer.sequence };
                    let frame = absent.encode(group, self.incarnation);
                    return self
                        .send_frame(from, envelope.reversed().wrap(hosts.reversed(), frame));
                }
                Some(_) | None => {}
            }
        }

        // A frame never creates a group. Rule Z12.
        let Some(route) = self.routes.get_mut(&group) else { return };
        if !is_receiver(route) || !route.add_peer(envelope.from, from) {
            return;
        }

        route.update_links(self.link_changes, |id| link_of(&self.peers, id));
        self.queued_bytes += bytes.len();
        route.push(TransportEvent::Frame { from: envelope.from, channel, bytes });
    }

    /// Notes that a linked peer is a host of many groups, and returns the state of its heartbeats.
    fn liveness_of(&mut self, id: ReplicaId, origin: Incarnation) -> Option<&mut Liveness> {
        let peer = self.peers.get_mut(&id);
        let peer = peer.filter(|peer| peer.incarnation == origin && peer.link.is_some())?;
        let own = self.incarnation;
        let timeout = self.options.election_timeout;
        let new = || Liveness::new(own, origin, timeout, self.clock.seed());
        Some(peer.liveness.get_or_insert_with(new))
    }

    fn on_heartbeat(&mut self, from: ReplicaId, origin: Incarnation, heartbeat: &HostHeartbeat) {
        let now = self.clock.now();
        let Some(liveness) = self.liveness_of(from, origin) else { return };
        liveness.on_heartbeat(heartbeat, now);

        for Stopped { group, returned } in &heartbeat.stopped {
            if let Some(route) = self.routes.get_mut(group)
                && let Some(peer) = route.peers.iter_mut().find(|peer| peer.host == from)
                && peer.id == returned.unwrap_or(from)
                && peer.stopped_in.replace(origin) != Some(origin)
            {
                Self::notify_route(&mut self.pacer, *group, route, Some(from));
            }
        }

        self.check_epoch(from, now);
        self.pace();
    }

    /// Notifies a peer's groups if its epoch has changed.
    fn check_epoch(&mut self, id: ReplicaId, now: Time) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let epoch = peer.liveness.as_ref().and_then(|liveness| liveness.epoch(now));
        let before = core::mem::replace(&mut peer.notified, epoch);
        if before == epoch {
            return;
        }

        let replica = self.replica.number();
        if epoch.is_none() {
            if peer.liveness.as_ref().is_some_and(|liveness| liveness.is_being_measured(now)) {
                tracing::info!(replica, peer = %id, "a host answers heartbeats late");
            } else {
                tracing::warn!(replica, peer = %id, "a host has stopped answering heartbeats");
            }
            self.calls.fail(id);
        } else if before.is_none() {
            tracing::info!(replica, peer = %id, "a host answers heartbeats");
        }
        self.notify_groups(Some(id));
    }

    fn on_alarm(&mut self) {
        let now = self.clock.now();
        let interval = self.options.heartbeat_interval;
        let is_beat = self.next_heartbeat <= now;
        if is_beat {
            let next = self.next_heartbeat.after(interval);
            self.next_heartbeat = if next > now { next } else { now.after(interval) };
            self.stretch.update(self.busy.div_ceil(self.options.groups_per_stretch), interval);
            self.note_delays(now);
            self.pacer.expire(now);
            let peers = self.peers.values_mut().filter_map(|peer| peer.liveness.as_mut());
            self.pacer.adapt(peers.map(Liveness::take_congestion).max() == Some(true));
        }

        let own_links = is_beat.then(|| self.update_links(now));
        let mut due = self.next_heartbeat;
        for id in self.peers.keys().copied().collect::<Vec<_>>() {
            let peer = self.peers.get_mut(&id).filter(|peer| peer.link.is_some());
            if let Some(liveness) = peer.and_then(|peer| peer.liveness.as_mut()) {
                if is_beat {
                    liveness.measure(interval, self.options.is_timeout_fixed, now);
                }
                liveness.expire(now);
                due = due.min(liveness.expiry().unwrap_or(due));
                if let Some(links) = &own_links {
                    let list = liveness.list(links, now);
                    let heartbeat = SwitchFrame::Heartbeat(HostHeartbeat {
                        list,
                        ..liveness.next_heartbeat(now)
                    });
                    if liveness.knows_stretch && self.stretch.factor() > 1 {
                        let stretch = SwitchFrame::Stretch(self.stretch.factor());
                        self.send_own(id, &stretch);
                    }
                    self.send_own(id, &heartbeat);
                }
            }

            self.check_epoch(id, now);
            // A transport need not send `Drained`.
            self.flush(id);
        }

        self.pace();
        self.alarm.set(due);
    }

    /// Wakes group 0 when the delays call for other timeouts, because it reports them for the host.
    fn note_delays(&mut self, now: Time) {
        let peers = self.peers.values().filter_map(|peer| peer.liveness.as_ref());
        let round_trip = peers.map(|liveness| liveness.round_trip(now)).max().unwrap_or_default();
        let write = self.write_time.get();

        let SwitchOptions { election_timeout, heartbeat_interval, .. } = self.options;
        let each =
            [Delays { round_trip, ..Delays::default() }, Delays { write, ..Delays::default() }];
        let stretches = each.map(|delays| delays.stretch(election_timeout, heartbeat_interval));

        let group = GroupId::default();
        if core::mem::replace(&mut self.timeout_stretches, stretches) != stretches
            && let Some(route) = self.routes.get(&group)
        {
            Self::notify_route(&mut self.pacer, group, route, None);
        }
    }

    fn send_own(&mut self, to: ReplicaId, frame: &SwitchFrame) {
        self.send_frame(to, frame.encode(GroupId::default(), self.incarnation));
    }

    fn send_frame(&mut self, to: ReplicaId, frame: Frame) {
        if let Some(transport) = &mut self.transport {
            // Heartbeats and offers are repeated.
            let _ = transport.send(to, frame);
        }
    }

    /// Ends a round, and sends the frames that it collected.
    pub(super) fn send_collected(&mut self) {
        self.is_in_round = false;
        let Some(transport) = &mut self.transport else { return };
        for (id, peer) in &mut self.peers {
            peer.lanes.send_collected(transport.as_mut(), *id);
        }
    }

    /// Sends the frames that wait for lanes to `peer`.
    pub(super) fn flush(&mut self, peer: ReplicaId) {
        let (Some(transport), Some(known)) = (&mut self.transport, self.peers.get_mut(&peer))
        else {
            return;
        };

        for (group, lane) in known.lanes.flush(transport.as_mut(), peer) {
            if let Some(route) = self.routes.get_mut(&group) {
                let peer = route.peer_on(peer).map_or(peer, |replica| replica.id);
                route.push(TransportEvent::Drained { peer, lane });
            }
        }
        self.flush_calls(peer);
    }

    /// Tells the groups that have this peer, or all groups, to look at their host again.
    pub(super) fn notify_groups(&mut self, peer: Option<ReplicaId>) {
        for (group, route) in &self.routes {
            // A quiescent group that waits for the pacer must see a changed link if a request wakes it.
            route.mark_events();
            if peer.is_none_or(|id| route.peer_on(id).is_some()) {
                Self::notify_route(&mut self.pacer, *group, route, peer);
            }
        }
        self.pace();
    }

    fn notify_route(pacer: &mut Pacer, group: GroupId, route: &Route, about: Option<ReplicaId>) {
        if route.is_quiescent {
            pacer.queue_wake(group, route.leader.is_none() || route.leader == about);
        } else {
            route.notify();
        }
    }

    /// Wakes or starts the groups that wait, as far as the pacer allows.
    pub(super) fn pace(&mut self) {
        let now = self.clock.now();
        while let Some(group) = self.pacer.next(now, self.routes.len() - self.quiescent) {
            self.routes.get(&group).inspect(|route| route.notify());
        }
    }

    /// Returns a group's next event.
    pub(super) fn take_event(&mut self, group: GroupId, waker: &Waker) -> Option<TransportEvent> {
        let route = self.routes.get_mut(&group)?;
        route.waker.clone_from(waker);
        route.update_links(self.link_changes, |id| link_of(&self.peers, id));
        let event = route.inbox.pop_front();
        // A closed switch has its end to report.
        let has_more = !route.inbox.is_empty() || self.transport.is_none();
        route.flags.may_have_events.store(has_more, Ordering::Release);

        let event = event?;
        self.release(&event);
        Some(event)
    }

    /// Accounts for an event that has left an inbox.
    fn release(&mut self, event: &TransportEvent) {
        if let TransportEvent::Frame { bytes, .. } = event {
            if self.queued_bytes >= QUEUED_BYTES_MAX {
                self.task.wake_by_ref();
            }
            self.queued_bytes -= bytes.len();
        }
    }

    pub(super) fn add_route(&mut self, format: &Format) -> Arc<Flags> {
        let mut route = Route::new(format.replica);
        route.add_members(self.replica, format.membership.members());
        let flags = Arc::clone(&route.flags);
        assert!(
            self.routes.insert(format.group, route).is_none(),
            "a group has one replica at a time"
        );
        flags
    }

    /// Removes a group that has stopped, and tells its peers. Rule Z5.
    pub(super) fn remove_route(&mut self, group: GroupId) {
        let Some(route) = self.routes.remove(&group) else { return };
        route.inbox.iter().for_each(|event| self.release(event));
        self.quiescent -= usize::from(route.is_quiescent);
        self.busy -= usize::from(route.is_busy);

        let returned = (route.replica != self.replica).then_some(route.replica);
        for peer in &route.peers {
            let liveness = self.peers.get_mut(&peer.host).and_then(|peer| peer.liveness.as_mut());
            if let Some(liveness) = liveness {
                liveness.on_group_stopped(Stopped { group, returned });
            }
        }

        self.pacer.dequeue(group);
        self.pacer.end_turn(group);
        self.pace();
    }

    pub(super) fn set_hosts(&mut self, hosts: &[Member]) {
        self.hosts = Some(hosts.to_vec());
        self.update_members();
    }

    /// Forgets the newcomers once the log has reached the membership that they were taken from.
    pub(super) fn on_hosts_epoch(&mut self, epoch: Epoch) {
        if epoch < self.hosts_epoch {
            return;
        }

        self.hosts_epoch = epoch;
        if !core::mem::take(&mut self.newcomers).is_empty() {
            self.update_members();
        }
    }

    /// Gives the transport the hosts and newcomers, with their learned addresses first.
    pub(super) fn update_members(&mut self) {
        let (Some(transport), Some(mut hosts)) = (&mut self.transport, self.hosts.clone()) else {
            return;
        };

        // A transport refuses the whole list for one missing or repeated key.
        for new in self.newcomers.iter().filter(|new| !new.keys.is_empty()) {
            let shares_key = |host: &Member| host.keys.iter().any(|key| new.keys.contains(key));
            if !hosts.iter().any(|host| host.id == new.id || shares_key(host)) {
                hosts.push(new.clone());
            }
        }

        for host in &mut hosts {
            if let Some(new) = self.learned.get(&host.id).filter(|at| !host.addresses.contains(at))
            {
                host.addresses.insert(0, new.clone());
            }
        }
        transport.set_members(&hosts);
    }

    pub(super) fn close(&mut self) -> Released {
        self.send_collected();
        self.pacer.close();
        self.calls = Calls::new();
        self.routes.values().for_each(Route::notify);
        self.task.wake_by_ref();

        match self.transport.take() {
            Some(mut transport) => transport.release(),
            None => Box::pin(core::future::ready(())),
        }
    }
}
