//! A simulated machine: a disk, a wall clock, an address and a power supply.

use core::fmt;
use core::time::Duration;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::SystemTime;

use parking_lot::Mutex;
use paxos_env::thread::Work;
use paxos_storage::sim::SimFs;

use super::links::MachineId;
use super::{Process, World, millis};

/// The true time at which every world begins, 2030-01-01, in milliseconds since 1970.
const BEGINNING: u64 = 1_893_456_000_000;

#[derive(Clone)]
pub(crate) struct Machine(Arc<State>);

struct State {
    world: World,
    id: MachineId,
    name: String,
    disk: SimFs,
    /// By how many milliseconds the wall clock is ahead.
    clock_error: AtomicI64,
    /// The milliseconds that a slow disk adds to each write of the log.
    write_delay: AtomicU64,
    /// The milliseconds that a busy machine adds to each job of the blocking pool.
    job_delay: AtomicU64,
    lookups: Mutex<Lookups>,
    power_cuts: AtomicU64,
    is_power_cut_planned: AtomicBool,
}

/// How much slower than usual a machine's links and disk are.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Speeds {
    /// What it adds to each path from it or to it.
    pub(crate) distance_millis: u64,
    /// The rate at which it sends, if that is limited.
    pub(crate) megabits_per_second: Option<u64>,
    pub(crate) write_millis: u64,
}

/// How a machine's name servers behave.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Lookups {
    pub(crate) delay: Duration,
    pub(crate) fails: bool,
}

impl Machine {
    pub(super) fn new(world: World, name: String) -> Self {
        let id = world.network().links.add_machine();
        Self(Arc::new(State {
            world,
            id,
            name,
            disk: SimFs::for_machine(id as u64 + 1),
            clock_error: AtomicI64::new(0),
            write_delay: AtomicU64::new(0),
            job_delay: AtomicU64::new(0),
            lookups: Mutex::default(),
            power_cuts: AtomicU64::new(0),
            is_power_cut_planned: AtomicBool::new(false),
        }))
    }

    pub(super) fn world(&self) -> &World {
        &self.0.world
    }

    pub(super) fn id(&self) -> MachineId {
        self.0.id
    }

    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    pub(super) fn boot_id(&self) -> String {
        format!("machine-{}-boot-{}", self.0.id, self.0.power_cuts.load(Relaxed))
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.world().network().links.interfaces[self.0.id].address
    }

    /// Takes `address`. A machine that had it gets a new one. The connections of both go silent, and
    /// no DNS record changes.
    pub(crate) fn set_address(&self, address: IpAddr) {
        self.world().record(format_args!("{self} takes the address {address}"));

        let mut network = self.world().network();
        if let Some(holder) = network.links.holder(self.0.id, address) {
            network.links.interfaces[holder].address = network.links.new_address();
            network.silence(holder, None);
        }
        network.links.interfaces[self.0.id].address = address;
        network.silence(self.0.id, None);
    }

    pub(crate) fn set_speeds(&self, speeds: Speeds) {
        self.0.write_delay.store(speeds.write_millis, Relaxed);

        let mut network = self.world().network();
        let interface = &mut network.links.interfaces[self.0.id];
        interface.distance = speeds.distance_millis;
        interface.bytes_per_milli = speeds.megabits_per_second.map(|megabits| megabits * 125);
    }

    /// Slows the blocking pool, on which tables apply their commands. Votes are as fast as before.
    pub(crate) fn set_job_delay(&self, delay: Duration) {
        self.0.job_delay.store(millis(delay), Relaxed);
    }

    pub(crate) fn set_lookups(&self, lookups: Lookups) {
        *self.0.lookups.lock() = lookups;
    }

    pub(super) fn lookups(&self) -> Lookups {
        *self.0.lookups.lock()
    }

    /// Returns how much longer than usual `work` takes.
    pub(super) fn delay_of(&self, work: Work) -> Duration {
        Duration::from_millis(match work {
            Work::Journal => self.0.write_delay.load(Relaxed),
            Work::Blocking => self.0.job_delay.load(Relaxed),
            Work::Snapshot => 0,
        })
    }

    pub(crate) fn disk(&self) -> SimFs {
        self.0.disk.clone()
    }

    pub(crate) fn wall_clock(&self) -> SystemTime {
        let true_time = BEGINNING + self.world().now_millis();
        let shown = true_time.saturating_add_signed(self.0.clock_error.load(Relaxed));
        SystemTime::UNIX_EPOCH + Duration::from_millis(shown)
    }

    pub(crate) fn jump_clock(&self, millis: i64) {
        self.world().record(format_args!("the clock of {self} jumps by {millis} ms"));
        self.0.clock_error.fetch_add(millis, Relaxed);
    }

    pub(crate) fn is_on(&self) -> bool {
        !self.is_losing_power() && self.world().network().links.interfaces[self.0.id].is_on
    }

    /// Ends all processes without a word to their peers, and loses some of what was not synced.
    pub(crate) fn cut_power(&self) {
        let world = self.world();
        world.record(format_args!("{self} loses power"));
        world.network().links.interfaces[self.0.id].is_on = false;

        let mut processes = world.shared.processes.lock().clone();
        processes.retain(|process| process.machine().id() == self.0.id);
        processes.iter().for_each(Process::kill);

        self.disk().crash(world.fork_rng().bits());
        self.0.is_power_cut_planned.store(false, Relaxed);
        self.0.power_cuts.fetch_add(1, Relaxed);
    }

    /// Cuts the power after `changes` more writes, fsyncs and name changes on the disk.
    pub(crate) fn cut_power_after(&self, changes: u64) {
        self.finish_power_cut();
        self.world().record(format_args!("{self} will lose power after {changes} changes"));
        self.disk().cut_power_after(changes);
        self.0.is_power_cut_planned.store(true, Relaxed);
    }

    /// Cancels [`Machine::cut_power_after`], unless it has happened.
    pub(crate) fn cancel_power_cut(&self) {
        self.finish_power_cut();
        self.disk().cancel_power_cut();
        self.0.is_power_cut_planned.store(false, Relaxed);
    }

    /// Returns whether the disk has lost power, and the processes are yet to be ended.
    pub(super) fn is_losing_power(&self) -> bool {
        self.0.is_power_cut_planned.load(Relaxed) && self.0.disk.has_lost_power()
    }

    pub(super) fn finish_power_cut(&self) {
        if self.is_losing_power() {
            self.cut_power();
        }
    }

    /// Starts a process without tasks, and first boots the machine if it is off.
    pub(crate) fn start(&self, name: impl Into<String>) -> Process {
        self.finish_power_cut();
        self.world().network().links.interfaces[self.0.id].is_on = true;

        let process = Process::start(self, name.into());
        self.world().record(format_args!("{process} starts"));
        process
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.name)
    }
}
