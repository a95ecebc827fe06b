//! Three whole nodes, one of whose disks is rolled back while the only other witness is down.
//!
//! The cluster simulator's checkers reject this fault, since it breaks agreement by design. These
//! tests drive the simulated hosts directly, with seeded delays and losses.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::time::Duration;
use std::collections::BTreeMap;

use bytes::Bytes;
use futures::FutureExt;
use paxos_core::ids::{Incarnation, LogClock};
use paxos_core::port::{DiskSpace, Storage};
use paxos_core::sim::{CrashStorage, SimDisk};

use crate::{
    Batch, ClusterId, Config, Consistency, Format, GroupId, Membership, Postcard, SnapshotError,
    SnapshotStream,
};

use super::*;
/// Has snapshots but no state digest.
#[derive(Default)]
struct Sum(u64);

#[async_trait::async_trait]
impl StateMachine for Sum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
        let add = |amount| {
            self.0 += amount;
            self.0
        };
        batch.commands.into_iter().map(add).collect()
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(futures::stream::iter([Ok(Bytes::from(self.0.to_le_bytes().to_vec()))]).boxed())
    }

    async fn restore(&mut self, _: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let image = from.map(|piece| piece.unwrap().to_vec()).concat().await;
        self.0 = u64::from_le_bytes(image.try_into().unwrap());
        Ok(())
    }
}

struct Running {
    host: SimHost<Sum>,
    client: Client<Watched<Sum>>,
    incarnation: Incarnation,
}

struct World {
    rng: Rng,
    now: Time,
    disks: [SimDisk; 3],
    nodes: Vec<Option<Running>>,
    /// Pending stimuli by time and order of arrival, each with its node.
    agenda: BTreeMap<(Time, u64), (usize, HostInput)>,
    scheduled: u64,
    /// The reason that a node stopped by itself.
    failures: BTreeMap<usize, String>,
}

fn id(node: usize) -> ReplicaId {
    ReplicaId::new(node as u16 + 1)
}

impl World {
    /// Returns a cluster whose state is 100 on all three replicas.
    fn new(seed: u64) -> Self {
        let disk = |node| {
            SimDisk::new(Format {
                cluster: ClusterId::new(1),
                group: GroupId::default(),
                replica: id(node),
                membership: Membership::voters_only([0, 1, 2].map(id)).unwrap(),
            })
        };
        let mut world = Self {
            rng: Rng::new(seed),
            now: Time::ZERO,
            disks: [0, 1, 2].map(disk),
            nodes: vec![None, None, None],
            agenda: BTreeMap::new(),
            scheduled: 0,
            failures: BTreeMap::new(),
        };
        (0..3).for_each(|node| world.start(node));
        world.add(0, 100);
        world.run_for(Duration::from_secs(1));
        world
    }

    fn schedule(&mut self, at: Time, node: usize, stimulus: HostInput) {
        self.scheduled += 1;
        self.agenda.insert((at, self.scheduled), (node, stimulus));
    }

    fn moment(&self) -> ClockReadings {
        let wall = LogClock::from_millis(self.now.since(Time::ZERO).as_millis() as u64);
        ClockReadings { now: self.now, local: self.now, wall }
    }

    fn start(&mut self, node: usize) {
        let recovered = self.disks[node].recover(self.rng.bits() as u32).unwrap().remove(0);
        let incarnation = recovered.incarnation;
        let birth = HostInit {
            recovered,
            config: Config::default(),
            seed: self.rng.bits(),
            moment: self.moment(),
            snapshots: self.disks[node].snapshots(),
        };
        let common = Common {
            codec: Arc::new(Postcard),
            options: NodeOptions::default(),
            sessions: Bounds::default(),
            ledger: Arc::new(Ledger::new(Arc::new(Postcard), None, Sum::default(), 1)),
            full: Arc::default(),
        };
        let (host, client, _) = SimHost::start(birth, Sum::default(), &common);
        self.schedule(self.now, node, HostInput::Start);
        for peer in 0..3 {
            let Some(running) = &self.nodes[peer] else { continue };
            self.schedule(self.now, node, HostInput::Up(id(peer), running.incarnation));
            self.schedule(self.now, peer, HostInput::Up(id(node), incarnation));
        }
        self.nodes[node] = Some(Running { host, client, incarnation });
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node] = None;
        self.disks[node].crash(Vec::new(), &mut self.rng);
        self.agenda.retain(|_, (to, _)| *to != node);
        (0..3).for_each(|peer| self.schedule(self.now, peer, HostInput::Down(id(node))));
    }

    fn step(&mut self) {
        let ((at, _), (node, stimulus)) = self.agenda.pop_first().unwrap();
        self.now = self.now.max(at);
        let (moment, mut effects) = (self.moment(), Vec::new());
        let Some(running) = &mut self.nodes[node] else { return };
        running.host.turn(stimulus, moment, &mut effects);
        let soon = self.now.after(Duration::from_micros(100));
        for effect in effects {
            match effect {
                Effect::Send { to, frame } if !self.rng.chance(30) => {
                    let at = self.now.after(Duration::from_micros(self.rng.between(100, 5000)));
                    let (channel, bytes) = (frame.channel, frame.chunks.concat().into());
                    let frame = HostInput::Frame { from: id(node), channel, bytes };
                    self.schedule(at, usize::from(to.number()) - 1, frame);
                }
                Effect::Persist(batch) => {
                    let proofs = self.disks[node].persist(vec![batch]).unwrap();
                    self.schedule(soon, node, HostInput::Durable(proofs, DiskSpace::Ample));
                }
                Effect::Load(ticket, range) => {
                    let loaded = self.disks[node].load(range).unwrap();
                    self.schedule(soon, node, HostInput::Loaded(ticket, loaded));
                }
                Effect::WakeAt(Some(at)) => self.schedule(at, node, HostInput::Timer),
                Effect::Later(part) => self.schedule(soon, node, HostInput::Part(part)),
                Effect::Stopped(ending) => {
                    self.failures.insert(node, format!("{ending:?}"));
                    return self.crash(node);
                }
                Effect::Send { .. }
                | Effect::Look
                | Effect::Apply(..)
                | Effect::Applied(_)
                | Effect::SnapshotMade(_)
                | Effect::SnapshotKept(_)
                | Effect::Installed(_)
                | Effect::WakeAt(None) => {}
            }
        }
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        while self.now < end {
            self.step();
        }
    }

    fn wait<T>(&mut self, node: usize, request: impl Future<Output = T>) -> T {
        let mut request = Box::pin(request);
        let deadline = self.now.after(Duration::from_secs(120));
        while self.now < deadline {
            if let Some(result) = (&mut request).now_or_never() {
                return result;
            }
            if self.nodes[node].as_ref().is_some_and(|up| up.host.driver_flag.is_raised()) {
                self.schedule(self.now, node, HostInput::Asked);
            }
            self.step();
        }
        panic!("a request to {} is never answered", id(node));
    }

    fn client(&self, node: usize) -> Client<Watched<Sum>> {
        self.nodes[node].as_ref().unwrap().client.clone()
    }

    fn add(&mut self, node: usize, amount: u64) {
        let client = self.client(node);
        assert!((0..5).any(|_| self.wait(node, client.execute(amount)).is_ok()));
    }

    fn read(&mut self, node: usize, consistency: Consistency) -> Option<u64> {
        let client = self.client(node);
        self.wait(node, client.read(consistency, ())).ok()
    }

    fn snapshot(&mut self, node: usize) {
        let shared = Arc::clone(&self.nodes[node].as_ref().unwrap().host.shared);
        self.wait(node, crate::node::control::make(&shared)).unwrap();
    }
}

/// Replicas 1 and 3 commit writes while 2 is down. Then 3 is rolled back, and 2 and 3 commit other
/// writes in the same slots. Returns the world with replica 1 still down, and the first reused slot.
fn forked(seed: u64) -> (World, Slot) {
    // The same seed gives the same disks, which serve as a copy.
    let [mut world, mut earlier] = [seed; 2].map(World::new);
    let fork = world.nodes[0].as_ref().unwrap().host.status().committed.next();
    earlier.crash(2);
    world.crash(1);
    for _ in 0..world.rng.between(1, 6) {
        world.add(0, 1);
    }
    if seed % 2 == 1 {
        world.snapshot(0);
    }
    world.run_for(Duration::from_secs(1));
    world.crash(0);
    world.crash(2);
    core::mem::swap(&mut world.disks[2], &mut earlier.disks[2]);
    world.start(1);
    world.start(2);
    for _ in 0..world.rng.between(1, 12) {
        world.add(1, 1000);
    }
    if seed % 4 >= 2 {
        world.snapshot(1);
        world.crash(1);
        world.start(1);
        world.add(1, 1000);
    }
    (world, fork)
}

/// **H6** A node stops, and leaves its data as it is, when its history digest differs from those of more
/// than half of all members.
#[test]
fn h6_replica_with_the_lost_writes_stops_before_it_answers() {
    for seed in 0..40 {
        let (mut world, fork) = forked(seed);
        let expected = world.read(1, Consistency::Linearizable);
        assert!(expected.is_some_and(|sum| sum % 1000 == 100), "seed {seed}");
        world.start(0);
        let consistency =
            if seed % 3 == 0 { Consistency::Quorum } else { Consistency::Linearizable };
        let answer = world.read(0, consistency);
        // The cluster may have to reach the slots that replica 1 has committed.
        (0..8).for_each(|_| world.add(1, 1000));
        world.run_for(Duration::from_secs(2));
        if world.failures.is_empty() {
            // A snapshot from a peer replaced its history before anything was compared.
            assert!(answer.is_none_or(|sum| sum % 1000 == 100), "seed {seed}: {answer:?}");
            let sums = [0, 1, 2].map(|node| world.read(node, Consistency::Linearizable));
            assert!(sums[0].is_some() && sums == [sums[0]; 3], "seed {seed}: {sums:?}");
            assert!(seed % 4 >= 2, "seed {seed}: there is no snapshot to receive");
            continue;
        }
        assert_eq!(answer, None, "seed {seed}");
        assert_eq!(world.failures.keys().collect::<Vec<_>>(), [&0], "seed {seed}");
        let failure = &world.failures[&0];
        assert!(failure.contains("history diverged"), "seed {seed}: {failure}");
        assert!(seed % 4 != 0 || failure.contains(&format!("{fork} ")), "seed {seed}: {failure}");
    }
}

/// **H5** After it starts, and after each change of leader, a node proposes and forwards no command and
/// takes no new read index until its history digest is known to equal that of a quorum, or that of a
/// leader for which this holds.
#[test]
fn h5_two_replicas_that_disagree_both_refuse_to_serve() {
    for seed in [0, 1, 4, 5, 8, 9] {
        let (mut world, _) = forked(seed);
        world.run_for(Duration::from_secs(1));
        world.crash(1);
        world.crash(2);
        world.start(0);
        world.start(1);
        world.run_for(Duration::from_secs(5));
        for node in [0, 1] {
            for consistency in [Consistency::Linearizable, Consistency::AtLeast(Slot::ZERO)] {
                assert_eq!(world.read(node, consistency), None, "seed {seed}");
            }
            let status = world.nodes[node].as_ref().unwrap().host.shared.status();
            assert_eq!(status.comparison.history.map(|found| found.peer), Some(id(1 - node)));
        }
        assert!(world.failures.is_empty(), "seed {seed}: {:?}", world.failures);
    }
}
