//! The hosts and groups of one seed, their clients, and the operator that creates and retires them.

use core::cell::{RefCell, RefMut};
use core::fmt;
use core::time::Duration;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use paxos_core::ids::{GroupId, ReplicaId, Time};
use paxos_core::message::Message;
use paxos_core::output::{Counters, Status, StatusSummary};
use paxos_core::port::Format;
use paxos_core::sim::{
    ClientAction, ClockReadings, CrashStorage, Effect, Fleet, Host, HostInit, HostInput, Options,
    RequestCounts, Rng, SERVE_WITHIN,
};
use paxos_core::value::Command;

use super::MAIN;
use super::disk::SharedDisk;
use super::group::{Group, Groups, Stored};
use super::process::Process;
use crate::low_level::host::HostOptions;
use crate::sim::host::SimHost;
use crate::sim::simulation::Setting;
use crate::types::machine::StateMachine;

/// The number of groups in a run, at most.
const GROUPS_MAX: u64 = 5;
/// Chance per thousand that a host crashes while it creates or retires a group.
const INTERRUPTED: u32 = 150;

// The situations that a long run must reach.
pub(super) const STRUCK: &str = "fault that struck a quiescent group";
pub(super) const ELECTED: &str = "quiescent group that elected without a request";
const LEADER_CRASHED: &str = "crash of a quiescent leader";
const CREATED: [&str; 2] = ["group created", "crash while creating a group"];
const RETIRED: [&str; 2] = ["group retired", "crash while retiring a group"];
const RECREATED: &str = "attempt to create a retired group";
const STOPPED: &str = "quiescent replica stopped on a running host";

pub(super) struct World<M: StateMachine> {
    pub(super) groups: Groups<M>,
    pub(super) processes: BTreeMap<ReplicaId, Process<M>>,
    disks: BTreeMap<ReplicaId, SharedDisk>,
    pub(super) options: HostOptions,
    pub(super) timeout: Duration,
    pub(super) met: BTreeMap<&'static str, u64>,
    /// In the run of a partial partition, the time of the cut.
    pub(super) cut: Option<Time>,
    /// Whether probes go to every group, or only to the main one.
    pub(super) probes_all: bool,
    pub(super) now: Time,
}

/// A handle to the world, which the cluster uses as its fleet.
pub(super) struct SharedWorld<M: StateMachine>(Rc<RefCell<World<M>>>);

impl<M: StateMachine> Clone for SharedWorld<M> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<M: StateMachine> fmt::Debug for SharedWorld<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedWorld").finish_non_exhaustive()
    }
}

impl<M> SharedWorld<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    /// Draws the groups. With `is_usual`, hosts and groups have default options and no clients.
    pub(super) fn draw(setting: &Arc<Setting<M>>, options: &Options, is_usual: bool) -> Self {
        let mut rng = Rng::new(options.seed ^ 0x6209_0b50);
        let mut host = HostOptions::default();
        let mut count = GROUPS_MAX;
        if !is_usual {
            count = rng.between(2, GROUPS_MAX);
            host.waking_max = *rng.pick(&[1, 2, host.waking_max, host.waking_max, host.waking_max]);
            host.memory_bytes = *rng.pick(&[1000, host.memory_bytes, host.memory_bytes]);
            host.balance_leaders = rng.chance(700);
        }

        let ids = (0..count).map(|place| GroupId::new(MAIN.number() + place));
        let draw = |id| (id, Group::draw(id, setting, options, is_usual, &mut rng));
        let met = [STRUCK, ELECTED, LEADER_CRASHED, RECREATED, STOPPED].into_iter();
        Self(Rc::new(RefCell::new(World {
            groups: ids.map(draw).collect(),
            processes: BTreeMap::new(),
            disks: BTreeMap::new(),
            options: host,
            timeout: options.election_timeout(),
            met: met.chain(CREATED).chain(RETIRED).map(|name| (name, 0)).collect(),
            cut: None,
            probes_all: false,
            now: Time::ZERO,
        })))
    }

    pub(super) fn get(&self) -> RefMut<'_, World<M>> {
        self.0.borrow_mut()
    }

    /// Returns a new disk for a host.
    pub(super) fn format(&self, format: Format) -> Box<dyn CrashStorage> {
        let id = format.replica;
        let disk = SharedDisk::new(format);
        self.get().disks.insert(id, disk.clone());
        Box::new(disk)
    }
}

impl<M> World<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    pub(super) fn count(&mut self, name: &'static str, times: usize) {
        *self.met.entry(name).or_default() += times as u64;
    }

    /// Returns a group's running nodes.
    pub(super) fn nodes(&self, group: GroupId) -> impl Iterator<Item = (ReplicaId, &SimHost<M>)> {
        self.processes
            .iter()
            .filter_map(move |(id, process)| Some((*id, process.nodes.get(&group)?)))
    }

    /// Returns the groups that run somewhere, and are quiescent wherever they run.
    pub(super) fn quiescent(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied().filter(|id| {
            self.nodes(*id).next().is_some() && self.nodes(*id).all(|(_, node)| node.is_quiescent())
        })
    }

    /// Creates a missing replica of a group that `is_due`, and returns its host.
    pub(super) fn create(&mut self, is_due: impl Fn(&Group<M>) -> bool) -> Option<ReplicaId> {
        let due = self.groups.iter().filter(|(_, group)| is_due(group));
        let mut replicas = due.flat_map(|(id, group)| group.stored.iter().map(move |of| (*id, of)));
        let (group, (&host, _)) = replicas.find(|(_, (host, stored))| {
            **stored == Stored::Absent && self.processes.contains_key(host)
        })?;
        self.groups.get_mut(&group)?.stored.insert(host, Stored::Creating);
        self.processes[&host].create(group, &self.groups);
        Some(host)
    }

    /// Creates, stops or retires a random replica, or drains its host. Returns that host.
    fn operate(&mut self, rng: &mut Rng) -> Option<ReplicaId> {
        let id = GroupId::new(MAIN.number() + rng.between(1, self.groups.len() as u64 - 1));
        let group = self.groups.get_mut(&id)?;
        let host = rng.pick(group.membership.voters()).id;
        let process = self.processes.get_mut(&host)?;
        let stored = group.stored.get_mut(&host)?;
        let is_interrupted = rng.chance(INTERRUPTED);

        let name = match (*stored, process.nodes.get(&id)) {
            (Stored::Absent, _) => {
                *stored = Stored::Creating;
                process.is_doomed = is_interrupted;
                process.create(id, &self.groups);
                CREATED[usize::from(is_interrupted)]
            }
            (Stored::Present, None) if group.retirements_left > 0 => {
                *stored = Stored::Retiring;
                process.is_doomed = is_interrupted;
                group.retirements_left -= 1;
                process.retire(id);
                RETIRED[usize::from(is_interrupted)]
            }
            (Stored::Present, Some(node))
                if rng.chance(if group.retirements_left > 0 { 250 } else { 30 }) =>
            {
                node.close(rng.chance(500));
                if !node.is_quiescent() {
                    return Some(host);
                }
                STOPPED
            }
            (Stored::Retired, _) => {
                process.create(id, &self.groups);
                RECREATED
            }
            _ => {
                process.switch.set_draining(rng.chance(30));
                return Some(host);
            }
        };
        self.count(name, 1);
        Some(host)
    }
}

impl<M> Fleet for SharedWorld<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    fn start(&mut self, init: HostInit) -> Box<dyn Host> {
        let id = init.recovered.format.replica;
        let world = &mut *self.get();
        let disk = world.disks[&id].clone();
        world.processes.insert(id, Process::start(init, disk, &world.options, &mut world.groups));
        // The cluster gives the host a turn next.
        while world.create(|group| group.is_early).is_some() {}
        Box::new(HostHandle { world: self.clone(), id })
    }

    fn stopped(&mut self, id: ReplicaId, now: Time) {
        let world = &mut *self.get();
        let Some(process) = world.processes.remove(&id) else { return };
        for (group, node) in process.nodes {
            let led = node.is_quiescent() && node.glance().leader_ballot().is_some();
            world.count(LEADER_CRASHED, usize::from(led));
            drop(node);
            let Some(group) = world.groups.get_mut(&group) else { continue };
            group.monitor.iter_mut().for_each(|monitor| monitor.stopped(id));
            group.fleet.stopped(id, now);
        }
    }

    /// The operator, and one for all clients of each group.
    fn compares_images(&self) -> bool {
        self.get().groups[&MAIN].fleet.compares_images()
    }

    fn clients(&self) -> usize {
        1 + self.get().groups.len()
    }

    fn act(&mut self, client: usize, now: Time, under_faults: bool, rng: &mut Rng) -> ClientAction {
        let mut world = self.get();
        if !under_faults {
            return ClientAction::default();
        }

        let Some(group) = world.groups.get_mut(&GroupId::new(client as u64)) else {
            let again = Some(rng.duration(Duration::ZERO, world.timeout));
            return ClientAction { asked: world.operate(rng), again };
        };

        let one = rng.below(group.fleet.clients() as u64) as usize;
        let asked = group.fleet.act(one, now, true, rng).asked;
        let longest = if rng.chance(200) { group.gap_max } else { Duration::from_millis(20) };
        ClientAction { asked, again: Some(rng.duration(Duration::ZERO, longest)) }
    }

    fn reach(&mut self, ids: &[ReplicaId]) {
        self.get().groups.values_mut().for_each(|group| group.fleet.reach(ids));
    }

    fn settle(&mut self, now: Time) {
        let mut world = self.get();
        world.now = now;
        world.groups.values_mut().for_each(|group| group.fleet.settle(now));
    }

    /// After a cut, only the main group gets requests at first. The others must elect a leader
    /// unasked, and are probed during the last election timeout before their deadline.
    fn probe(&mut self, at: ReplicaId, now: Time) -> bool {
        let world = &mut *self.get();
        let late = world.cut.filter(|cut| now.since(*cut) >= world.timeout * (SERVE_WITHIN - 1));
        for (id, group) in &mut world.groups {
            if *id == MAIN || world.probes_all || group.fleet.newest_served() < late {
                group.fleet.probe(at, now);
            }
        }
        true
    }

    fn newest_served(&self) -> Option<Time> {
        self.get().groups[&MAIN].fleet.newest_served()
    }

    fn left(&self) -> u64 {
        self.get().groups[&MAIN].fleet.left()
    }

    fn open(&self) -> usize {
        self.get().groups[&MAIN].fleet.open()
    }

    fn is_submitted(&self, command: &Command) -> bool {
        self.get().groups[&MAIN].fleet.is_submitted(command)
    }

    fn tally(&self) -> RequestCounts {
        let world = self.get();
        let mut sum = RequestCounts { met: world.met.clone(), ..RequestCounts::default() };
        for tally in world.groups.values().map(|group| group.fleet.tally()) {
            sum.asked += tally.asked;
            sum.asked_under_faults += tally.asked_under_faults;
            sum.answered += tally.answered;
            sum.rejected += tally.rejected;
            sum.unknown += tally.unknown;
            for (name, count) in tally.endings {
                *sum.endings.entry(name).or_default() += count;
            }
        }
        sum
    }

    fn verdict(&mut self, at_end: bool) -> Result<(), String> {
        let world = &mut *self.get();
        let overdue = world.cut.filter(|cut| world.now.since(*cut) > world.timeout * SERVE_WITHIN);
        for (id, group) in &mut world.groups {
            group.verdict(at_end).map_err(|wrong| format!("{id}: {wrong}"))?;
            if *id != MAIN && group.fleet.newest_served() < overdue {
                return Err(format!("{id} is not serving {SERVE_WITHIN} timeouts after the cut"));
            }
        }
        Ok(())
    }
}

/// The cluster's handle to a process. It shows the state of the main group.
struct HostHandle<M: StateMachine> {
    world: SharedWorld<M>,
    id: ReplicaId,
}

impl<M: StateMachine> fmt::Debug for HostHandle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostHandle").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<M: StateMachine> HostHandle<M> {
    fn main<T>(&self, look: impl FnOnce(&SimHost<M>) -> T) -> T {
        look(&self.world.0.borrow().processes[&self.id].nodes[&MAIN])
    }
}

impl<M> Host for HostHandle<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    fn turn(&mut self, input: HostInput, moment: ClockReadings, effects: &mut Vec<Effect>) {
        let world = &mut *self.world.get();
        if let Some(process) = world.processes.get_mut(&self.id) {
            effects.extend(process.turn(input, moment, &mut world.groups));
        }
    }

    fn status(&self) -> Status {
        self.main(Host::status)
    }

    fn glance(&self) -> StatusSummary {
        self.main(Host::glance)
    }

    /// A leadership transfer for balancing does not count as a campaign.
    fn counters(&self) -> Counters {
        let mut counters = self.main(Host::counters);
        counters.campaigns -= counters.transfers_taken;
        counters
    }

    fn is_idle(&self) -> bool {
        self.main(Host::is_idle)
    }

    fn drops(&self, from: ReplicaId, message: &Message) -> bool {
        self.main(|node| node.drops(from, message))
    }
}
