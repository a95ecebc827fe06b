//! A cluster of real replicas that runs in one thread on simulated time.
//!
//! [`Cluster`] executes each replica output as a host would, but with a simulated delay, and passes
//! it to the checkers first. The order of events depends only on the seed.
//!
//! # Invariants
//!
//! - Events due at the same time run in the order in which they were queued.

pub(super) mod client;
pub(super) mod drive;
pub(super) mod event_queue;
pub(super) mod host;
pub(super) mod host_driver;
pub(super) mod lifecycle;
pub(super) mod link;
pub(super) mod node;
pub(super) mod options;
pub(super) mod read;
pub(super) mod reconfigure;
pub(super) mod snapshots;
pub(super) mod transfer;

use core::time::Duration;
use std::sync::Arc;

use self::client::Client;
use self::event_queue::EventQueue;
use self::host::{Fleet, Process};
use self::link::Links;
use self::node::{Clock, Node};
use self::options::{Machine, Options};
use self::snapshots::{SnapshotMessage, Task};
use crate::ballot::Ballot;
use crate::ids::{ClusterId, Epoch, GroupId, ReplicaId, Time};
use crate::membership::{Member, Membership};
use crate::message::Message;
use crate::output::{Halt, NotProposed, ProposeError, Proposed, Status, StatusSummary};
use crate::port::{DiskSpace, Format};
use crate::quorum::VoterSet;
use crate::sim::check::observe::Observer;
use crate::sim::check::{Check, Invariant, Violation};
use crate::sim::env::disk::{CrashStorage, SimDisk};
use crate::sim::env::network::Network;
use crate::sim::env::rng::Rng;
use crate::sim::fault::hold::Holds;
use crate::sim::fault::inject::{FaultState, ids_of};
use crate::sim::monitor::Verdict;
use crate::sim::report::Totals;
use crate::sim::report::marks::MarkDetector;
use crate::sim::report::trace::Trace;
use crate::trace::{Event, Packet};
use crate::value::Command;

/// A scheduled event. The `u32` after a replica id is the process generation it is meant for.
#[derive(Debug)]
pub(crate) enum Due {
    Deliver {
        from: ReplicaId,
        to: ReplicaId,
        packet: Packet,
    },
    Disk(ReplicaId, u32),
    Timer(ReplicaId, u32),
    /// A client submitted a request to this host.
    Asked(ReplicaId, u32),
    /// A component of a host has work.
    Part(ReplicaId, u32, u32),
    /// A host noticed that its link to a peer went up or down.
    Link(ReplicaId, u32, ReplicaId),
    /// Time to poll all links.
    Links,
    Applied(ReplicaId, u32),
    /// The next step of creating or receiving a snapshot.
    Snapshot(ReplicaId, u32, Task),
    /// A snapshot transfer message arrives.
    SnapshotMessage {
        from: ReplicaId,
        to: ReplicaId,
        message: Box<SnapshotMessage>,
    },
    Restart(ReplicaId, u32),
    Client(usize),
}

impl Due {
    /// Returns the replica whose process must be running for this event.
    const fn whose(&self) -> Option<ReplicaId> {
        match self {
            Self::Deliver { to: id, .. }
            | Self::SnapshotMessage { to: id, .. }
            | Self::Snapshot(id, ..)
            | Self::Disk(id, _)
            | Self::Timer(id, _)
            | Self::Applied(id, _)
            | Self::Asked(id, _)
            | Self::Part(id, ..)
            | Self::Link(id, ..) => Some(*id),
            Self::Restart(..) | Self::Client(_) | Self::Links => None,
        }
    }
}

/// A simulated cluster. Replicas are numbered from 1.
#[derive(Debug)]
pub struct Cluster {
    pub(crate) options: Options,
    pub(crate) now: Time,
    event_queue: EventQueue<Due>,
    pub(crate) rng: Rng,
    pub(crate) network: Network,
    /// Reusable buffer for encoding messages.
    pub(crate) buffer: Vec<u8>,
    /// Allocations of delivered messages, reused while they are still in the CPU cache.
    pub(crate) envelopes: Vec<Arc<Message>>,
    pub(crate) holds: Holds,
    pub(crate) nodes: Vec<Node>,
    /// Replicas that a chosen membership has named and whose directories are formatted.
    pub(crate) provisioned: VoterSet,
    /// The host factory and its clients, if the cluster runs whole nodes.
    pub(crate) fleet: Option<Box<dyn Fleet>>,
    pub(crate) links: Links,
    pub(crate) clients: Vec<Client>,
    pub(crate) check: Check,
    observer: Observer,
    pub(crate) trace: Trace,
    pub(crate) coverage: MarkDetector,
    pub(crate) totals: Totals,
    /// Whether the run is in its fault phase.
    pub(crate) under_faults: bool,
    pub(crate) fault_state: FaultState,
    /// The replicas that clients can reach and that must serve once the faults have ended.
    pub(crate) core: Option<VoterSet>,
    pub(crate) format: Format,
}

impl Cluster {
    /// Creates a cluster on simulated disks and starts all replicas.
    pub fn new(options: Options) -> Self {
        Self::with_storage(options, |format| Box::new(SimDisk::new(format)))
    }

    /// Creates a cluster with one storage per replica, formatted by `make`.
    pub fn with_storage(
        options: Options,
        make: impl FnMut(Format) -> Box<dyn CrashStorage>,
    ) -> Self {
        let mut cluster = Self::without_processes(options, make);
        cluster.start_all();
        cluster
    }

    /// Creates a cluster of whole nodes built by `fleet`, on storages formatted by `make`.
    ///
    /// Some options are overridden: state machines are volatile and restart from their newest
    /// snapshot, the hosts decide what to trim, messages are always encoded, and old copies never
    /// run in isolation.
    pub(crate) fn with_fleet(
        options: Options,
        make: impl FnMut(Format) -> Box<dyn CrashStorage>,
        fleet: Box<dyn Fleet>,
    ) -> Self {
        let machine = Machine::Volatile;
        let options = Options { machine, trim: false, codec: true, lives_apart: false, ..options };
        let mut cluster = Self::without_processes(options, make);
        if fleet.compares_images() {
            cluster.check.images = None;
            cluster.observer.compares_images = false;
        }
        cluster.fleet = Some(fleet);
        cluster.start_all();
        cluster.queue(Time::ZERO, Due::Links);
        cluster
    }

    fn start_all(&mut self) {
        for id in self.ids() {
            self.start(id);
        }
    }

    fn without_processes(
        options: Options,
        mut make: impl FnMut(Format) -> Box<dyn CrashStorage>,
    ) -> Self {
        assert!((1..=9).contains(&options.replicas), "a simulated cluster has 1 to 9 replicas");
        let mut rng = Rng::new(options.seed);
        let voters = (1..=options.replicas).map(|number| Member::new(ReplicaId::new(number)));
        let rule = options.quorums.clone();
        let voters = voters.collect();
        let membership = Membership::new(Epoch::FIRST, voters, Vec::new(), rule, options.window)
            .expect("the options describe a membership");
        let membership = match options.lease {
            Some(terms) => membership.with_lease(terms),
            None => membership,
        };

        let format = Format {
            cluster: ClusterId::new(u128::from(options.seed) + 1),
            group: GroupId::new(1),
            replica: ReplicaId::new(1),
            membership: membership.clone(),
        };

        let node = |number| {
            let replica = ReplicaId::new(number);
            let storage = make(Format { replica, ..format.clone() });
            let skew = u64::from(options.clock_skew);
            let origin = rng.below(1_000_000_000_000);
            let clock = Clock::new(origin, 1_000_000 - skew + rng.below(2 * skew + 1));
            let own = options.configs.get(usize::from(number) - 1);
            Node::new(storage, own.unwrap_or(&options.config).clone(), clock)
        };

        let places = options.replicas + options.newcomers;
        let nodes = (1..=places).map(node).collect();
        Self {
            now: Time::ZERO,
            event_queue: EventQueue::new(),
            network: Network::new(usize::from(places), rng.fork()),
            buffer: Vec::new(),
            envelopes: Vec::new(),
            holds: Holds::default(),
            rng,
            nodes,
            provisioned: VoterSet::first(usize::from(options.replicas)),
            fleet: None,
            links: Links::new(usize::from(places)),
            clients: Vec::new(),
            observer: Observer::new(&membership, usize::from(places)),
            check: Check::new(membership, usize::from(places)),
            trace: Trace::new(options.trace_capacity),
            coverage: MarkDetector::default(),
            totals: Totals::default(),
            under_faults: false,
            fault_state: FaultState::default(),
            core: None,
            options,
            format,
        }
    }

    /// Returns the true simulation time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Returns the options that the cluster was built with.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the ids of all current and former members.
    pub fn ids(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        ids_of(self.provisioned)
    }

    /// Returns the indices reserved for replicas that have not joined yet.
    pub(crate) fn unprovisioned(&self) -> VoterSet {
        VoterSet::first(self.nodes.len()).without(self.provisioned)
    }

    /// Returns the network, for injecting faults.
    pub fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// Returns the invariant checker.
    pub fn check(&mut self) -> &mut Check {
        &mut self.check
    }

    /// Returns the first invariant violation.
    pub fn violation(&self) -> Option<&Violation> {
        self.check.violation()
    }

    /// Returns the first step that the refinement monitor rejected.
    pub fn verdict(&self) -> Option<&Verdict> {
        self.observer.verdict()
    }

    /// Reports an event to the refinement monitor and records any verdict as a violation.
    pub(crate) fn observe(&mut self, tell: impl FnOnce(&mut Observer)) {
        tell(&mut self.observer);
        if let Some(verdict) = self.observer.verdict() {
            self.check.fail(Invariant::Refinement, || verdict.to_string());
        }
    }

    /// Checks that the checker and the monitor agree on the chosen prefix. The checker may be ahead
    /// after a directory was replaced, because the monitor ignores that directory's votes.
    pub(crate) fn compare_observers(&mut self) {
        let one = self.check.chosen_prefix();
        let other = self.observer.chosen_prefix();
        let agree = one == other || one > other && self.observer.saw_replacement();
        if !agree && self.check.violation().is_none() {
            let detail = || {
                format!("the chosen prefix is {one} for the checker but {other} for the monitor")
            };
            self.check.fail(Invariant::Refinement, detail);
        }
    }

    /// Returns the event trace.
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Returns a replica's status, or `None` while it is down.
    pub fn status(&self, id: ReplicaId) -> Option<Status> {
        self.process(id).map(Process::status)
    }

    /// Returns the part of the status that any step may change.
    #[inline]
    pub(crate) fn glance(&self, id: ReplicaId) -> Option<StatusSummary> {
        self.process(id).map(Process::glance)
    }

    /// Returns a replica's process, or `None` while it is down.
    pub(crate) fn process(&self, id: ReplicaId) -> Option<&Process> {
        self.node(id).process.as_ref()
    }

    /// Returns the reason why a replica halted.
    pub fn halted(&self, id: ReplicaId) -> Option<&Halt> {
        self.node(id).halted.as_ref()
    }

    /// Returns whether a replica is permanently down because it halted or cannot recover its
    /// storage.
    pub fn has_stopped(&self, id: ReplicaId) -> bool {
        let node = self.node(id);
        !node.is_up() && self.is_permanently_down(id)
    }

    /// Returns whether a replica has no pending disk or state machine work.
    pub fn is_quiet(&self, id: ReplicaId) -> bool {
        let node = self.node(id);
        let is_idle = |process: &Process| match process {
            Process::Replica(_) => true,
            Process::Host(host) => host.is_idle(),
        };
        node.jobs.is_empty() && !node.applying && node.process.as_ref().is_none_or(is_idle)
    }

    /// Returns a replica's highest promise, in memory or on disk.
    pub(crate) fn promised(&self, id: ReplicaId) -> Option<Ballot> {
        let up = self.glance(id).and_then(|glance| glance.promised);
        up.max(self.check.durable_promised(id))
    }

    pub(crate) fn node(&self, id: ReplicaId) -> &Node {
        &self.nodes[usize::from(id.number()) - 1]
    }

    pub(crate) fn node_mut(&mut self, id: ReplicaId) -> &mut Node {
        &mut self.nodes[usize::from(id.number()) - 1]
    }

    pub(crate) fn log(&mut self, id: ReplicaId, event: &Event) {
        self.coverage.event(id, event);
        self.trace.push(self.now, Some(id), event);
    }

    /// Traces a frequent event, building it only if needed. Bypasses the coverage marks.
    pub(crate) fn log_with(&mut self, id: ReplicaId, event: impl FnOnce() -> Event) {
        self.trace.push_with(self.now, Some(id), event);
    }

    /// Adds a note to the trace.
    pub(crate) fn remark(&mut self, text: String) {
        self.trace.push(self.now, None, &Event::Note { text });
    }

    pub(crate) fn queue(&mut self, at: Time, due: Due) {
        self.event_queue.put(at, due);
    }

    /// Resumes a paused process. Its delayed events run now, in order.
    pub(crate) fn resume(&mut self, id: ReplicaId) {
        let now = self.now;
        let until = core::mem::replace(&mut self.node_mut(id).paused_until, now);
        if until > now {
            self.wait_until(id, until, now);
        }
    }

    /// Reschedules a replica's events from `before` to `after`.
    pub(crate) fn wait_until(&mut self, id: ReplicaId, before: Time, after: Time) {
        self.event_queue.shift(before, after, |due| due.whose() == Some(id));
    }

    /// Runs the next event. Returns false if an invariant is violated, or if nothing is due by
    /// `limit`, in which case time advances to `limit`.
    pub fn step(&mut self, limit: Time) -> bool {
        if self.check.violation().is_some() {
            return false;
        }

        let Some((at, due)) = self.event_queue.take(limit) else {
            self.now = self.now.max(limit);
            return false;
        };

        self.now = self.now.max(at);
        self.dispatch(due);
        true
    }

    /// Runs all events due by `time`.
    pub fn run_until(&mut self, time: Time) {
        while self.step(time) {}
    }

    /// Runs all events due within `duration`.
    pub fn run_for(&mut self, duration: Duration) {
        self.run_until(self.now.after(duration));
    }

    /// Runs until `done` returns true. Returns false if that does not happen `within` the given
    /// time.
    pub fn run_until_done(
        &mut self,
        within: Duration,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> bool {
        let limit = self.now.after(within);
        loop {
            if done(self) {
                return true;
            }
            if !self.step(limit) {
                return done(self);
            }
        }
    }

    /// Asks a bare replica to propose commands. Returns `None` while it is down or paused.
    pub fn propose(
        &mut self,
        id: ReplicaId,
        commands: &[Command],
    ) -> Option<Result<Proposed, ProposeError>> {
        self.propose_for(id, commands, None)
    }

    /// Like [`Cluster::propose`], for commands that a replica may have forwarded.
    pub(crate) fn propose_for(
        &mut self,
        id: ReplicaId,
        commands: &[Command],
        forwarder: Option<ReplicaId>,
    ) -> Option<Result<Proposed, ProposeError>> {
        for command in commands {
            self.check.submitted(command);
        }

        let now = self.now;
        let node = self.node_mut(id);
        if node.paused_until > now {
            return None;
        }

        let clock = node.clock;
        let room = node.storage.room();
        let replica = node.process.as_mut()?.replica()?;

        // Like the host, refuse new commands while the disk is full.
        if room == DiskSpace::Full {
            let commands = commands.to_vec();
            let reason = NotProposed::Busy;
            self.log(id, &Event::NotProposed { reason });
            return Some(Err(ProposeError { commands, reason }));
        }

        let result = replica.propose(commands.to_vec(), clock.wall(now), clock.local(now));
        match &result {
            Ok(proposed) => {
                if let Some(forwarder) = forwarder {
                    replica.share_vote(proposed.slot, forwarder);
                }

                let status = replica.status();
                self.check.proposed(id, commands, *proposed);
                self.check.admitted(id, &status);
                let Proposed { slot, ballot } = *proposed;
                self.observe(|observer| observer.submitted(commands));
                self.log(id, &Event::Proposed { slot, ballot });
            }
            Err(error) => self.log(id, &Event::NotProposed { reason: error.reason }),
        }

        self.drain(id);
        Some(result)
    }
}
