//! Three whole nodes in virtual time, for tests that drive the simulated hosts directly.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::time::Duration;
use std::collections::BTreeMap;

use bytes::Bytes;
use futures::FutureExt;
use paxos_core::ids::{Incarnation, LogClock};
use paxos_core::message::Body;
use paxos_core::port::{Channel, DiskSpace, Storage};
use paxos_core::sim::{CrashStorage, SimDisk};

use crate::{
    Batch, ClusterId, Config, Consistency, Format, GroupId, Membership, Postcard, SnapshotError,
    SnapshotStream,
};

use super::*;

/// Has snapshots but no state digest. A command takes its amount in microseconds, if time is simulated.
#[derive(Default)]
pub(super) struct Sum(u64);

#[async_trait::async_trait]
impl StateMachine for Sum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
        let add = |amount| {
            if paxos_env::cost::is_time_simulated() {
                crate::sim::spend(Duration::from_micros(amount));
            }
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

pub(super) struct Running {
    pub(super) host: SimHost<Sum>,
    client: Client<Watched<Sum>>,
    incarnation: Incarnation,
}

pub(super) struct World {
    pub(super) rng: Rng,
    deployment: Deployment,
    pub(super) now: Time,
    pub(super) disks: [SimDisk; 3],
    pub(super) nodes: Vec<Option<Running>>,
    /// Pending stimuli by time and order of arrival, each with its node.
    agenda: BTreeMap<(Time, u64), (usize, HostInput)>,
    scheduled: u64,
    /// The reason that a node stopped by itself.
    pub(super) failures: BTreeMap<usize, String>,
    /// Whether every frame arrives after `calm_delay`, instead of late or never.
    pub(super) is_calm: bool,
    pub(super) calm_delay: Duration,
    /// A node that receives no frames.
    pub(super) unreachable: Option<usize>,
    /// The `Commit` frames sent so far.
    pub(super) commits: usize,
}

pub(super) const CALM_DELAY: Duration = Duration::from_micros(100);

pub(super) fn id(node: usize) -> ReplicaId {
    ReplicaId::new(node as u16 + 1)
}

impl World {
    /// Returns a cluster whose state is 100 on all three replicas.
    pub(super) fn new(seed: u64) -> Self {
        Self::deployed(seed, Deployment::default())
    }

    pub(super) fn deployed(seed: u64, deployment: Deployment) -> Self {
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
            deployment,
            now: Time::ZERO,
            disks: [0, 1, 2].map(disk),
            nodes: vec![None, None, None],
            agenda: BTreeMap::new(),
            scheduled: 0,
            failures: BTreeMap::new(),
            is_calm: false,
            calm_delay: CALM_DELAY,
            unreachable: None,
            commits: 0,
        };

        (0..3).for_each(|node| world.start(node));
        world.add(0, 100);
        world.run_for(Duration::from_secs(1));
        world
    }

    pub(super) fn schedule(&mut self, at: Time, node: usize, stimulus: HostInput) {
        self.scheduled += 1;
        self.agenda.insert((at, self.scheduled), (node, stimulus));
    }

    fn moment(&self) -> ClockReadings {
        let wall = LogClock::from_millis(self.now.since(Time::ZERO).as_millis() as u64);
        ClockReadings { now: self.now, local: self.now, wall }
    }

    pub(super) fn start(&mut self, node: usize) {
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
            disks: None,
            deployment: self.deployment.clone(),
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

    pub(super) fn crash(&mut self, node: usize) {
        self.nodes[node] = None;
        self.disks[node].crash(Vec::new(), &mut self.rng);
        self.agenda.retain(|_, (to, _)| *to != node);
        (0..3).for_each(|peer| self.schedule(self.now, peer, HostInput::Down(id(node))));
    }

    pub(super) fn begin_shutdown(&mut self, node: usize) {
        self.nodes[node].as_ref().unwrap().host.close(true);
        self.schedule(self.now, node, HostInput::Asked);
    }

    pub(super) fn step(&mut self) {
        let ((at, _), (node, stimulus)) = self.agenda.pop_first().unwrap();
        self.now = self.now.max(at);
        if self.unreachable == Some(node) && matches!(stimulus, HostInput::Frame { .. }) {
            return;
        }

        let moment = self.moment();
        let mut effects = Vec::new();
        let Some(running) = &mut self.nodes[node] else { return };
        running.host.turn(stimulus, moment, &mut effects);

        let soon = self.now.after(Duration::from_micros(100));
        for effect in effects {
            match effect {
                Effect::Send { to, frame } if self.is_calm || !self.rng.chance(30) => {
                    let delay = Duration::from_micros(self.rng.between(100, 5000));
                    let at = self.now.after(if self.is_calm { self.calm_delay } else { delay });
                    let channel = frame.channel;
                    let bytes = frame.chunks.concat().into();
                    let message = paxos_core::codec::decode(&bytes);
                    let is_commit = message.is_ok_and(|sent| matches!(sent.body, Body::Commit(_)));
                    self.commits += usize::from(channel == Channel::Core && is_commit);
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

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        while self.now < end {
            self.step();
        }
    }

    /// Runs until `node` has committed `slot`, and returns the time that took.
    pub(super) fn time_to_commit(&mut self, node: usize, slot: Slot) -> Duration {
        let begin = self.now;
        while self.committed(node) < slot {
            assert!(self.now.since(begin) < Duration::from_secs(10), "{slot} is never committed");
            self.step();
        }
        self.now.since(begin)
    }

    pub(super) fn committed(&self, node: usize) -> Slot {
        self.nodes[node].as_ref().unwrap().host.status().committed
    }

    pub(super) fn wait<T>(&mut self, node: usize, request: impl Future<Output = T>) -> T {
        let mut request = Box::pin(request);
        let deadline = self.now.after(Duration::from_secs(120));
        while self.now < deadline {
            if let Some(result) = (&mut request).now_or_never() {
                return result;
            }
            self.notice_requests(node);
            self.step();
        }
        panic!("a request to {} is never answered", id(node));
    }

    /// Gives `node` a turn if a client has woken it.
    pub(super) fn notice_requests(&mut self, node: usize) {
        if self.nodes[node].as_ref().is_some_and(|up| up.host.driver_flag.is_raised()) {
            self.schedule(self.now, node, HostInput::Asked);
        }
    }

    pub(super) fn client(&self, node: usize) -> Client<Watched<Sum>> {
        self.nodes[node].as_ref().unwrap().client.clone()
    }

    pub(super) fn add(&mut self, node: usize, amount: u64) {
        let client = self.client(node);
        assert!((0..5).any(|_| self.wait(node, client.execute(amount)).is_ok()));
    }

    pub(super) fn read(&mut self, node: usize, consistency: Consistency) -> Option<u64> {
        let client = self.client(node);
        self.wait(node, client.read(consistency, ())).ok()
    }

    pub(super) fn snapshot(&mut self, node: usize) {
        let shared = Arc::clone(&self.nodes[node].as_ref().unwrap().host.shared);
        self.wait(node, crate::low_level::node::control::make_snapshot(&shared)).unwrap();
    }
}
