//! A replica repairs any single flipped bit in its log from its peers.
//!
//! Three replicas fill their logs. For each bit of the first replica's log, the test flips that bit
//! in a copy of its disk, checks that `paxos-wal verify` locates it, and restarts the replica next
//! to the other two. Messages arrive instantly, and time advances in fixed steps.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stdout, reason = "the whole run says how many cases it took")]

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use paxos_core::config::Config;
use paxos_core::ids::{Incarnation, LogClock, ReplicaId, Slot, Time};
use paxos_core::membership::Membership;
use paxos_core::message::Message;
use paxos_core::output::{Output, Recipients, Role};
use paxos_core::port::{Format, Recovered, Storage};
use paxos_core::replica::Replica;
use paxos_core::value::Value;
use paxos_storage::Wal;
use paxos_storage::inspect::Inspection;
use paxos_storage::report::verify_on;
use paxos_storage::sim::SimFs;
use testkit::few_or_all;

use crate::support::{DIR, format, small, value};

const DAMAGED: ReplicaId = ReplicaId::new(1);
const STEP: Duration = Duration::from_millis(50);

fn format_of(replica: ReplicaId) -> Format {
    let membership = Membership::voters_only([1, 2, 3].map(ReplicaId::new)).unwrap();
    Format { replica, membership, ..format() }
}

/// A replica, the values that it applied, and its log if it needs one.
struct Node {
    replica: Replica,
    applied: Vec<Value>,
    log: Option<Wal<SimFs>>,
}

/// A cluster with instant message delivery.
struct World {
    nodes: BTreeMap<ReplicaId, Node>,
    now: Time,
}

impl World {
    fn begin(&mut self, recovered: Recovered, log: Option<Wal<SimFs>>) {
        let (id, config) = (recovered.format.replica, Config::default());
        let seed = u64::from(id.number());
        let replica = Replica::recover(config, recovered, Slot::ZERO, seed, self.now).unwrap();
        self.nodes.insert(id, Node { replica, applied: Vec::new(), log });
    }

    fn start(&mut self, fs: &SimFs) {
        let mut log =
            Wal::open_or_format_on(fs.clone(), DIR, &format_of(DAMAGED), small()).unwrap();
        let recovered = log.recover(7).unwrap().remove(0);
        self.begin(recovered, Some(log));
    }

    /// Delivers messages until none is left, without advancing time.
    fn settle(&mut self) {
        let mut mail: VecDeque<(ReplicaId, ReplicaId, Message)> = VecDeque::new();
        let ids: Vec<_> = self.nodes.keys().copied().collect();
        loop {
            for id in &ids {
                self.nodes.get_mut(id).unwrap().drain(*id, self.now, &mut mail);
            }
            if mail.is_empty() {
                return;
            }
            for (from, to, message) in mail.drain(..) {
                if let Some(node) = self.nodes.get_mut(&to) {
                    node.replica.handle_message(from, message, self.now);
                }
            }
        }
    }

    fn pass(&mut self) {
        self.now = self.now.after(STEP);
        for node in self.nodes.values_mut() {
            node.replica.handle_timeout(self.now);
        }
        self.settle();
    }

    fn leader(&mut self) -> Option<&mut Node> {
        self.nodes.values_mut().find(|node| node.replica.role() == Role::Leader)
    }

    fn propose(&mut self, seed: u64) {
        let now = self.now;
        let Value::Batch(batch) = value(seed, 3 + seed as usize % 60) else { unreachable!() };
        let leader = self.leader().expect("no leader");
        let clock = LogClock::from_millis(seed);
        leader.replica.propose(batch.commands().to_vec(), clock, now).unwrap();
        self.settle();
    }
}

impl Node {
    fn drain(
        &mut self,
        own: ReplicaId,
        now: Time,
        mail: &mut VecDeque<(ReplicaId, ReplicaId, Message)>,
    ) {
        loop {
            match self.replica.poll_output() {
                Output::Send { to: Recipients::One(to), message } => {
                    mail.push_back((own, to, message));
                }
                Output::Send { to: Recipients::AllPeers, message } => {
                    let peers = self.replica.peers();
                    mail.extend(peers.iter().map(|to| (own, *to, message.clone())));
                }
                Output::Persist(batch) => {
                    let durable = match &mut self.log {
                        Some(log) => log.persist(vec![batch]).unwrap().remove(0),
                        None => batch.into_durable(),
                    };
                    self.replica.handle_durable(durable, now);
                }
                Output::Load { ticket, range } => {
                    let log = self.log.as_mut().expect("the peers keep their logs in memory");
                    let loaded = log.load(range).unwrap();
                    self.replica.handle_loaded(ticket, loaded, now);
                }
                Output::Apply { slot, value } => {
                    self.applied.push(value);
                    self.replica.handle_applied(slot, now);
                }
                Output::Idle { .. } => return,
                Output::Halt(why) => panic!("{own}: {why}"),
                Output::SnapshotWanted { .. }
                | Output::ReadsReady { .. }
                | Output::ReadsLost { .. }
                | Output::QuorumReadsReady { .. }
                | Output::QuorumReadsLost { .. } => unreachable!("this test has no reads or trims"),
            }
        }
    }
}

/// The disk of replica 1 and the state of the other replicas, before the damage.
struct Before {
    fs: SimFs,
    others: Vec<(ReplicaId, Replica, Vec<Value>)>,
    now: Time,
}

/// Fills a log with more than 200 records.
fn history() -> Before {
    let fs = SimFs::new();
    let mut world = World { nodes: BTreeMap::new(), now: Time::ZERO };
    for number in [2, 3] {
        let format = format_of(ReplicaId::new(number));
        world.begin(Recovered::formatted(format, Incarnation::first(u32::from(number))), None);
    }
    world.start(&fs);
    while world.leader().is_none() {
        world.pass();
    }
    for seed in 1..=100 {
        world.propose(seed);
        world.pass();
    }
    let own = world.nodes.remove(&DAMAGED).unwrap();
    drop(own);
    // Flush the page cache to the device.
    fs.crash_keeping(|_| true);
    let others = world.nodes.into_iter().map(|(id, node)| (id, node.replica, node.applied));
    Before { fs, others: others.collect(), now: world.now }
}

/// Starts replica 1 on a damaged disk and waits for the repair. Returns whether it reported a loss.
fn repaired(before: &Before, fs: &SimFs, case: &str) -> bool {
    let mut world = World { nodes: BTreeMap::new(), now: before.now };
    for (id, replica, applied) in &before.others {
        let node = Node { replica: replica.clone(), applied: applied.clone(), log: None };
        world.nodes.insert(*id, node);
    }
    world.start(fs);
    let was_damaged = world.nodes[&DAMAGED].replica.status().repairing.is_some();
    for round in 0.. {
        world.pass();
        let whole = |node: &Node| {
            node.replica.status().repairing.is_none()
                && node.applied == world.nodes[&ReplicaId::new(2)].applied
        };
        if whole(&world.nodes[&DAMAGED])
            && world.nodes.values_mut().any(|n| n.replica.role() == Role::Leader)
        {
            break;
        }
        assert!(round < 100, "{case}: {:?}", world.nodes[&DAMAGED].replica.status());
    }
    // The cluster still commits, and the repaired replica keeps up.
    world.propose(99);
    let states: Vec<_> = world.nodes.values().map(|node| node.applied.len()).collect();
    assert!(states.iter().all(|len| *len + 1 >= states[1]), "{case}: {states:?}");
    was_damaged
}

fn flip_every(step: usize) -> (usize, usize) {
    let before = history();
    let records = Inspection::open_on(before.fs.clone(), DIR).unwrap().segments();
    assert!(records.last().unwrap().last_record > 200, "{records:?}");
    let (mut cases, mut damaged) = (0, 0);
    let files = before.fs.files().into_iter();
    for path in
        files.filter(|path| path.extension().is_some_and(|e| e == "wal") || path.ends_with("META"))
    {
        let bytes = before.fs.contents(&path).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        for at in (0..used * 8).step_by(step) {
            let fs = before.fs.fork();
            fs.rot(&path, at / 8, (at % 8) as u8);
            let case = format!("{}, byte {}, bit {}", path.display(), at / 8, at % 8);
            let found = verify_on(fs.clone(), DIR).unwrap();
            let named = found.damage.iter().any(|damage| {
                damage.path == path && damage.bit.is_some_and(|bit| bit.offset == at as u64 / 8)
            });
            assert!(named && found.start.is_ok(), "{case}: {found}");
            cases += 1;
            damaged += usize::from(repaired(&before, &fs, &case));
        }
    }
    (cases, damaged)
}

#[test]
fn x1_a_sample_of_all_bits_is_repaired_from_two_peers() {
    let (cases, damaged) = flip_every(few_or_all(20_011, 1009));
    assert!(cases > few_or_all(5, 100) && damaged * 4 > cases, "{damaged} of {cases}");
}

#[test]
#[ignore = "exhaustive: takes minutes"]
fn every_bit_is_repaired_from_two_peers() {
    let (cases, damaged) = flip_every(1);
    println!("{cases} bits flipped, {damaged} times something was lost, always repaired");
}
