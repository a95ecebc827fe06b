//! One incarnation of a simulated host: the real switch, and a real node for each running group.
//!
//! # Invariants
//!
//! - The switch and the nodes are polled only when they have been woken, so a lost wake-up stalls
//!   its group.
//! - The cluster sees the main group's effects unchanged, and the other groups' frames as opaque.

use core::task::{Context, Waker};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::codec;
use paxos_core::config::Config;
use paxos_core::ids::{GroupId, ReplicaId, Time};
use paxos_core::port::{
    Channel, DiskSpace, Format, Frame, Recovered, Storage as _, TransportEvent,
};
use paxos_core::sim::{
    ClockReadings, Effect, Fleet as _, Host as _, HostInit, HostInput, Rng, StopReason,
};
use tokio::sync::oneshot;

use super::MAIN;
use super::disk::{Done, Job, SharedDisk};
use super::group::{Groups, Stored};
use crate::low_level::host::HostOptions;
use crate::low_level::node::setup::Place;
use crate::runtime::switch::Switch;
use crate::runtime::wire::switch_frame::group_of;
use crate::sim::clock::SimClock;
use crate::sim::host::{Endpoint, SimHost};
use crate::sim::turn::Flag;
use crate::sim::wire::Wire;
use crate::types::machine::StateMachine;
use crate::types::options::timeouts::Fixed;

/// The first byte of a protocol message that travels on the host channel. No host frame has it.
const DISGUISED: u8 = 0xff;
/// The number of ids of [`Effect::Later`] for each group.
const PARTS: u32 = 4;
/// More rounds of polls than this in one turn count as a livelock.
const ROUNDS_MAX: usize = 10_000;

pub(super) struct Process<M: StateMachine> {
    id: ReplicaId,
    /// The main group's format.
    format: Format,
    config: Config,
    balances_leaders: bool,
    rng: Rng,
    clock: SimClock,
    moment: ClockReadings,
    armed: Option<Time>,
    wire: Wire,
    pub(super) switch: Switch,
    switch_flag: Arc<Flag>,
    disk: SharedDisk,
    /// Whether the cluster was asked to run the disk's jobs.
    is_disk_asked: bool,
    pub(super) nodes: BTreeMap<GroupId, SimHost<M>>,
    /// The groups that wait for their turn to start.
    pub(super) starting: Vec<(Recovered, oneshot::Receiver<()>)>,
    /// Whether to crash before the disk runs its jobs.
    pub(super) is_doomed: bool,
    effects: Vec<Effect>,
}

impl<M> Process<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    /// Starts the switch and the main group, and queues the starts of the other groups.
    pub(super) fn start(
        init: HostInit,
        disk: SharedDisk,
        options: &HostOptions,
        groups: &mut Groups<M>,
    ) -> Self {
        let HostInit { recovered, config, seed, moment, .. } = init;
        let id = recovered.format.replica;
        let mut rng = Rng::new(seed);
        let clock = SimClock::new(moment, rng.bits());
        let (wire, transport) =
            Wire::new(id, clock.clone(), rng.fork(), groups[&MAIN].fleet.full());
        let time = Arc::new(clock.clone());
        let mut settings = options.for_switch(&config, Fixed::default());
        if seed.is_multiple_of(2) {
            // A few groups then load the host as hundreds would.
            settings.groups_per_stretch = 1;
        }

        let switch = Switch::new(Box::new(transport), recovered.incarnation, time, settings);
        switch.start_transport();
        let others = core::mem::take(&mut disk.lock().recovered);
        let mut process = Self {
            id,
            format: recovered.format.clone(),
            config,
            balances_leaders: options.balance_leaders,
            rng,
            clock,
            moment,
            armed: None,
            wire,
            switch,
            switch_flag: Flag::raised(),
            disk,
            is_disk_asked: false,
            nodes: BTreeMap::new(),
            starting: Vec::new(),
            is_doomed: false,
            effects: Vec::new(),
        };

        process.check_recovery(&others, groups);
        process.start_node(recovered, groups);
        for recovered in others {
            process.admit(recovered);
        }
        process
    }

    /// Asserts that each acknowledged creation and retirement is durable, and that an interrupted
    /// one either happened or did not.
    fn check_recovery(&self, recovered: &[Recovered], groups: &mut Groups<M>) {
        for (id, group) in groups.iter_mut().filter(|(id, _)| **id != MAIN) {
            let Some(stored) = group.stored.get_mut(&self.id) else { continue };
            let is_present = recovered.iter().any(|recovered| recovered.format.group == *id);
            *stored = match (*stored, is_present, self.disk.lock().wal.is_retired(*id)) {
                (Stored::Absent | Stored::Creating, false, false) => Stored::Absent,
                (Stored::Creating | Stored::Present | Stored::Retiring, true, false) => {
                    Stored::Present
                }
                (Stored::Retiring | Stored::Retired, false, true) => Stored::Retired,
                found => {
                    panic!("{id} on {} recovers as (before, present, retired) {found:?}", self.id)
                }
            };
        }
    }

    fn admit(&mut self, recovered: Recovered) {
        let turn = self.switch.admit(recovered.format.group);
        self.starting.push((recovered, turn));
    }

    fn start_node(&mut self, recovered: Recovered, groups: &mut Groups<M>) {
        let id = recovered.format.group;
        let group = groups.get_mut(&id).expect("only known groups are created");
        group.monitor.iter_mut().for_each(|monitor| monitor.started(&recovered));

        let (port, link) = self.switch.connect(&recovered.format);
        let place = if id == MAIN && group.fleet.is_main() {
            Place::Main(link)
        } else {
            Place::Group { link, balances_leaders: self.balances_leaders }
        };
        let endpoint = Endpoint {
            clock: self.clock.clone(),
            wire: self.wire.clone(),
            transport: Box::new(port),
            place,
        };

        let config = self.config.clone();
        let seed = self.rng.bits();
        let snapshots = self.disk.snapshots();
        let init = HostInit { recovered, config, seed, moment: self.moment, snapshots };
        self.nodes.insert(id, group.fleet.start_on(init, endpoint));
    }

    /// Asks the storage to create a group.
    pub(super) fn create(&self, group: GroupId, groups: &Groups<M>) {
        let membership = groups[&group].membership.clone();
        let format = Format { group, membership, ..self.format.clone() };
        self.disk.lock().jobs.push_back(Job::Create(format));
    }

    /// Asks the storage to retire a group that does not run.
    pub(super) fn retire(&mut self, group: GroupId) {
        self.starting.retain(|(recovered, _)| recovered.format.group != group);
        self.disk.lock().jobs.push_back(Job::Retire(group));
    }

    /// Handles an input, then polls until nothing is awake. Returns the effects for the cluster.
    pub(super) fn turn(
        &mut self,
        input: HostInput,
        moment: ClockReadings,
        groups: &mut Groups<M>,
    ) -> Vec<Effect> {
        self.moment = moment;
        self.clock.set(moment);
        self.clock.show();
        self.take_in(input, groups);

        // A runtime may poll a node before the switch has seen the same input or time.
        if self.rng.chance(300) {
            self.poll_nodes(groups);
        }

        let is_settled =
            (0..ROUNDS_MAX).any(|_| !(self.poll_switch(groups) | self.poll_nodes(groups)));
        assert!(is_settled, "{} never becomes idle", self.id);

        if self.is_doomed {
            self.effects.push(Effect::Stopped(StopReason::Shutdown));
        }
        if !self.is_disk_asked && !self.disk.lock().jobs.is_empty() {
            self.is_disk_asked = true;
            self.effects.push(Effect::Look);
        }

        let next = self.clock.next();
        if core::mem::replace(&mut self.armed, next) != next {
            self.effects.push(Effect::WakeAt(next));
        }
        core::mem::take(&mut self.effects)
    }

    fn take_in(&mut self, input: HostInput, groups: &mut Groups<M>) {
        match input {
            HostInput::Frame { from, channel, bytes } => self.receive(from, channel, bytes, groups),
            HostInput::Up(peer, incarnation) => {
                self.wire.arrive(TransportEvent::Up { peer, incarnation });
            }
            HostInput::Down(peer) => {
                let reason = "the simulator's network".to_owned();
                self.wire.arrive(TransportEvent::Down { peer, reason });
            }
            HostInput::Durable(ref proofs, _) => {
                self.is_disk_asked = false;
                if !proofs.is_empty() {
                    self.run(MAIN, input, groups);
                }
                let done = core::mem::take(&mut self.disk.lock().done);
                for done in done {
                    self.finish(done, groups);
                }
            }
            HostInput::Part(part) => {
                let group = GroupId::new(u64::from(part / PARTS));
                self.run(group, HostInput::Part(part % PARTS), groups);
            }
            HostInput::Timer => self.armed = None,
            HostInput::Start | HostInput::Asked => {}
            HostInput::Loaded(..)
            | HostInput::Failed(_)
            | HostInput::Transfer(_)
            | HostInput::Moved(_)
            | HostInput::Campaign => self.run(MAIN, input, groups),
        }
    }

    fn receive(&mut self, from: ReplicaId, channel: Channel, bytes: Bytes, groups: &mut Groups<M>) {
        if channel != Channel::Host || bytes.first() != Some(&DISGUISED) {
            return self.wire.arrive(TransportEvent::Frame { from, channel, bytes });
        }

        let bytes = bytes.slice(1..);
        let message = codec::decode(&bytes).expect("a sent message decodes");
        let group = message.origin.group;
        if let Some(node) = self.nodes.get(&group) {
            if node.drops(from, &message) {
                return;
            }
            let monitor = groups.get_mut(&group).and_then(|group| group.monitor.as_mut());
            if let Some(monitor) = monitor {
                monitor.delivered(from, self.id, &message);
            }
        }
        self.wire.arrive(TransportEvent::Frame { from, channel: Channel::Core, bytes });
    }

    fn finish(&mut self, done: Done, groups: &mut Groups<M>) {
        let host = self.id;
        let mut store = |id, stored| groups.get_mut(&id)?.stored.insert(host, stored);
        match done {
            Done::Durable(proof) => {
                let id = proof.origin().group;
                let monitor = groups.get_mut(&id).and_then(|group| group.monitor.as_mut());
                if let Some(monitor) = monitor {
                    monitor.durable(host, &proof);
                }
                self.run(id, HostInput::Durable(vec![proof], DiskSpace::Ample), groups);
            }
            Done::Loaded(id, ticket, loaded) => {
                self.run(id, HostInput::Loaded(ticket, loaded), groups);
            }
            Done::Created(id, Some(recovered)) => {
                let before = store(id, Stored::Present);
                assert_eq!(before, Some(Stored::Creating), "{host} creates {id} again");
                self.admit(*recovered);
            }
            Done::Created(id, None) => {
                let before = store(id, Stored::Retired);
                assert_eq!(before, Some(Stored::Retired), "{host} refuses to create {id}");
            }
            Done::Retired(id) => drop(store(id, Stored::Retired)),
        }
    }

    /// Polls the switch if it was woken, and returns whether it was.
    fn poll_switch(&mut self, groups: &mut Groups<M>) -> bool {
        if !self.switch_flag.lower() {
            return false;
        }

        let waker = Waker::from(Arc::clone(&self.switch_flag));
        let polled = self.switch.poll_run(&mut Context::from_waker(&waker));
        assert!(polled.is_pending(), "the switch of {} has stopped", self.id);
        self.wire.take().into_iter().for_each(|(to, frame)| self.send(to, frame, groups));
        true
    }

    /// Starts the groups whose turn has come and polls the nodes that were woken. Returns whether
    /// there were any.
    fn poll_nodes(&mut self, groups: &mut Groups<M>) -> bool {
        while let Some(place) =
            self.starting.iter_mut().position(|start| start.1.try_recv().is_ok())
        {
            let (recovered, _) = self.starting.remove(place);
            self.start_node(recovered, groups);
        }

        let woken = self.nodes.iter().filter(|(_, node)| node.is_woken());
        let woken: Vec<_> = woken.map(|(id, _)| *id).collect();
        for id in &woken {
            self.run(*id, HostInput::Asked, groups);
        }
        !woken.is_empty()
    }

    /// Gives a group's node a turn, if it runs.
    fn run(&mut self, id: GroupId, input: HostInput, groups: &mut Groups<M>) {
        let Some((node, group)) = self.nodes.get_mut(&id).zip(groups.get_mut(&id)) else { return };
        let mut effects = Vec::new();
        node.turn(input, self.moment, &mut effects);

        let status = node.glance();
        group.activity += 1;
        group.committed = group.committed.max(status.committed);

        if let Some(monitor) = &mut group.monitor {
            monitor.begin_turn(self.id, &status, &mut effects);
        }

        for effect in effects {
            if let Effect::Send { to, frame } = effect {
                self.send(to, frame, groups);
            } else if let Effect::Later(part) = effect {
                self.effects.push(Effect::Later(id.number() as u32 * PARTS + part));
            } else if let Effect::WakeAt(_) = effect {
                // The groups share one clock, which is read at the end of the turn.
            } else if id == MAIN {
                self.effects.push(effect);
            } else {
                self.carry_out(id, effect, groups);
            }
        }
    }

    /// Carries out an effect of a group that the cluster does not know.
    fn carry_out(&mut self, id: GroupId, effect: Effect, groups: &mut Groups<M>) {
        let Some(group) = groups.get_mut(&id) else { return };
        group.monitor.iter_mut().for_each(|monitor| monitor.effect(self.id, &effect));
        if let Effect::Persist(batch) = effect {
            self.disk.lock().jobs.push_back(Job::Persist(batch));
        } else if let Effect::Load(ticket, range) = effect {
            self.disk.lock().jobs.push_back(Job::Load(ticket, range));
        } else if let Effect::Stopped(reason) = effect {
            assert!(matches!(reason, StopReason::Shutdown), "{id} on {}: {reason:?}", self.id);
            self.nodes.remove(&id);
            group.monitor.iter_mut().for_each(|monitor| monitor.stopped(self.id));
            group.fleet.stopped(self.id, self.moment.now);
        }
    }

    fn send(&mut self, to: ReplicaId, mut frame: Frame, groups: &mut Groups<M>) {
        let bytes = Bytes::from(frame.chunks.concat());
        // A host's own heartbeat belongs to no group.
        if let Some(group) = group_of(frame.channel, &bytes).and_then(|id| groups.get_mut(&id)) {
            group.activity += 1;
            if let Some(monitor) = group.monitor.as_mut().filter(|_| frame.channel == Channel::Core)
            {
                monitor.sent(self.id, to, &codec::decode(&bytes).expect("a sent message decodes"));
                frame.channel = Channel::Host;
                frame.chunks = vec![Bytes::from_static(&[DISGUISED]), bytes];
            }
        }
        self.effects.push(Effect::Send { to, frame });
    }
}
