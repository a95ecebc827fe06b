//! A simulated cluster with changing membership: simulated disks, a lossy network, a client, an
//! operator and crashes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use paxos_core::config::Config;
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{
    ClientId, ClusterId, Epoch, GroupId, LogClock, ReplicaId, RequestNumber, Slot, Time,
};
use paxos_core::membership::{Change, LeaseTerms, Member, Membership};
use paxos_core::message::{Connectivity, Message, Origin, Transfer};
use paxos_core::output::{Halt, Output, ReadTicket, Recipients, Role};
use paxos_core::port::{Format, Storage};
use paxos_core::quorum::QuorumRule;
use paxos_core::replica::Replica;
use paxos_core::sim::{CrashStorage, Rng, SimDisk};
use paxos_core::value::{Command, Value};

use super::checker::Checker;

const CLUSTER: ClusterId = ClusterId::new(1);
const GROUP: GroupId = GroupId::new(1);
const WINDOW: u32 = 8;
/// Maximum clock drift in parts per million, in runs with leases.
const DRIFT_PPM: u32 = 100_000;
/// Highest replica id. Ids are never reused, so the limit is generous.
pub(super) const IDS: u16 = 40;

fn id(number: u16) -> ReplicaId {
    ReplicaId::new(number)
}

/// A replica process and its disk.
struct Node {
    disk: SimDisk,
    replica: Option<Replica>,
    pending: VecDeque<WriteBatch>,
    /// Clock rate: local ticks per million ticks of true time.
    rate: u32,
    /// Next timer deadline, in local time.
    wake_at: Option<Time>,
    /// Values applied by this incarnation.
    applied: Vec<Value>,
    /// For each pending read, the committed prefix known when it was requested.
    reads: BTreeMap<ReadTicket, Slot>,
    quorum_reads: BTreeMap<ReadTicket, Slot>,
    pub(super) removed: bool,
}

impl Node {
    /// Converts true time to this node's local time.
    fn local(&self, now: Time) -> Time {
        let nanos = u128::from(now.nanos()) * u128::from(self.rate) / 1_000_000;
        Time::from_nanos(nanos as u64)
    }

    /// Returns the next timer deadline in true time.
    fn due(&self) -> Option<Time> {
        let rate = u128::from(self.rate);
        let due = |at: Time| (u128::from(at.nanos()) * 1_000_000).div_ceil(rate) as u64;
        self.wake_at.map(due).map(Time::from_nanos)
    }
}

enum Event {
    Deliver { to: ReplicaId, message: Message },
    Proof { of: ReplicaId, boot: u32 },
    Start { of: ReplicaId },
    Heal { links: BTreeSet<(ReplicaId, ReplicaId)> },
    Provoke { whom: ReplicaId },
}

/// Coverage counters for a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Met {
    pub(super) changes: u64,
    pub(super) refused: u64,
    pub(super) memberships: u64,
    pub(super) promotions: u64,
    pub(super) removed: u64,
    pub(super) crashes: u64,
    pub(super) handed_over: u64,
    pub(super) reads: u64,
    pub(super) quorum_reads: u64,
    /// Campaigns triggered by an injected Transfer.
    pub(super) provoked: u64,
    /// Reads served by a lease. `moved_leases` counts those after a membership change.
    pub(super) lease_reads: u64,
    pub(super) moved_leases: u64,
}

pub(super) struct World {
    now: Time,
    rng: Rng,
    nodes: BTreeMap<ReplicaId, Node>,
    events: BTreeMap<(Time, u64), Event>,
    order: u64,
    pub(super) checker: Checker,
    cut: BTreeSet<(ReplicaId, ReplicaId)>,
    /// Per-mille probability that a message is lost, and also that it is duplicated.
    loss: u32,
    /// Per-mille probability that a message is heavily delayed.
    late: u32,
    next_id: u16,
    requests: u64,
    /// Requests acknowledged to the client, by slot.
    acknowledged: BTreeMap<Slot, u64>,
    proposed: BTreeMap<(ReplicaId, Slot), u64>,
    /// Whether this run uses leases and clock drift.
    leases: bool,
    pub(super) met: Met,
}

impl World {
    pub(super) fn new(seed: u64, voters: u16) -> Self {
        let mut rng = Rng::new(seed);
        let members = (1..=voters).map(|number| Member::new(id(number))).collect();
        let rule = QuorumRule::Majority;
        let first = Membership::new(Epoch::FIRST, members, Vec::new(), rule, WINDOW).unwrap();
        // A separate generator keeps the rest of the seed's schedule independent of this choice.
        let leases = Rng::new(seed ^ 0x1ea5_e000).chance(500);
        let first = if leases {
            first.with_lease(LeaseTerms::new(Duration::from_millis(400), DRIFT_PPM).unwrap())
        } else {
            first
        };
        let mut world = Self {
            now: Time::ZERO,
            loss: *rng.pick(&[0, 10, 50]),
            late: *rng.pick(&[0, 10, 50]),
            rng,
            nodes: BTreeMap::new(),
            events: BTreeMap::new(),
            order: 0,
            checker: Checker::new(first.clone()),
            cut: BTreeSet::new(),
            next_id: voters + 1,
            requests: 0,
            acknowledged: BTreeMap::new(),
            proposed: BTreeMap::new(),
            leases,
            met: Met::default(),
        };
        for number in 1..=voters {
            world.install(id(number), &first);
        }
        world
    }

    /// Formats a directory and starts a replica on it.
    fn install(&mut self, replica: ReplicaId, membership: &Membership) {
        let membership = membership.clone();
        let format = Format { cluster: CLUSTER, group: GROUP, replica, membership };
        let rate = if self.leases {
            *self.rng.pick(&[1_000_000 - DRIFT_PPM, 1_000_000, 1_000_000 + DRIFT_PPM])
        } else {
            1_000_000
        };
        let node = Node {
            disk: SimDisk::new(format),
            rate,
            replica: None,
            pending: VecDeque::new(),
            wake_at: None,
            applied: Vec::new(),
            reads: BTreeMap::new(),
            quorum_reads: BTreeMap::new(),
            removed: false,
        };
        self.nodes.insert(replica, node);
        self.start(replica);
    }

    fn start(&mut self, of: ReplicaId) {
        let nonce = self.rng.bits() as u32;
        let seed = self.rng.bits();
        let node = self.nodes.get_mut(&of).unwrap();
        if node.replica.is_some() || node.removed {
            return;
        }
        let recovered = node.disk.recover(nonce).unwrap().remove(0);
        if let Some(ballot) = recovered.promised {
            self.checker.durable(of, &Write::Promised(ballot));
        }
        for vote in recovered.votes.clone() {
            let (slot, ballot, value) = (vote.slot, vote.ballot, vote.value);
            self.checker.durable(of, &Write::Accepted { slot, ballot, value });
        }
        assert!(recovered.committed <= self.checker.prefix);
        let (config, now) = (Config::default(), node.local(self.now));
        let replica = Replica::recover(config, recovered, Slot::ZERO, seed, now).unwrap();
        node.replica = Some(replica);
        node.applied.clear();
        node.reads.clear();
        node.quorum_reads.clear();
        self.compare_leases();
        self.drain(of);
    }

    /// Asserts that no replica holds a lease (by its local clock) at a ballot lower than that of a
    /// newly chosen value.
    fn compare_leases(&mut self) {
        for (at, chosen) in std::mem::take(&mut self.checker.fresh) {
            for (id, node) in &self.nodes {
                let Some(status) = node.replica.as_ref().map(Replica::status) else { continue };
                if status.lease_until.is_some_and(|until| node.local(self.now) < until) {
                    let own = status.leader.unwrap();
                    assert!(own >= chosen, "{id} holds a lease of {own}; {chosen} chose in {at}");
                }
            }
        }
    }

    pub(super) fn crash(&mut self, of: ReplicaId, down: Duration) {
        let node = self.nodes.get_mut(&of).unwrap();
        if node.replica.take().is_none() {
            return;
        }
        self.met.crashes += 1;
        node.disk.crash(node.pending.drain(..).collect(), &mut self.rng);
        node.wake_at = None;
        self.at(down, Event::Start { of });
    }

    fn at(&mut self, delay: Duration, event: Event) {
        self.order += 1;
        self.events.insert((self.now.after(delay), self.order), event);
    }

    fn within(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_micros(self.rng.between(low, high))
    }

    /// Processes a replica's outputs until it is idle.
    fn drain(&mut self, of: ReplicaId) {
        loop {
            let node = self.nodes.get_mut(&of).unwrap();
            let now = node.local(self.now);
            let Some(replica) = &mut node.replica else { return };
            match replica.poll_output() {
                Output::Send { to, message } => {
                    let (peers, committed) = (replica.peers().to_vec(), replica.committed());
                    self.checker.sent(of, committed, &message.body);
                    let to = match to {
                        Recipients::One(peer) => vec![peer],
                        Recipients::AllPeers => peers,
                    };
                    for to in to {
                        self.send(of, to, &message);
                    }
                }
                Output::Persist(batch) => {
                    node.pending.push_back(batch);
                    let boot = replica.incarnation().boot();
                    let delay = self.within(500, 8_000);
                    self.at(delay, Event::Proof { of, boot });
                }
                Output::Load { ticket, range } => {
                    let loaded = node.disk.load(range).unwrap();
                    replica.handle_loaded(ticket, loaded, now);
                }
                Output::Apply { slot, value } => {
                    assert_eq!(self.checker.chosen.get(&slot), Some(&value), "{of} applies {slot}");
                    node.applied.push(value);
                    assert_eq!(node.applied.len() as u64, slot.number(), "slot out of order");
                    replica.handle_applied(slot, now);
                    if let Some(request) = self.proposed.remove(&(of, slot)) {
                        self.acknowledge(of, slot, request);
                    }
                }
                Output::ReadsReady { through, point } => {
                    self.met.reads += served(&mut node.reads, through, point);
                }
                Output::ReadsLost { through } => {
                    node.reads = node.reads.split_off(&ReadTicket::new(through.number() + 1));
                }
                Output::QuorumReadsReady { through, point } => {
                    self.met.quorum_reads += served(&mut node.quorum_reads, through, point);
                }
                Output::QuorumReadsLost { through, .. } => {
                    let later = ReadTicket::new(through.number() + 1);
                    node.quorum_reads = node.quorum_reads.split_off(&later);
                }
                Output::SnapshotWanted { from, .. } => panic!("{from} trimmed nothing"),
                Output::Halt(Halt::Removed { epoch, .. }) => {
                    self.checker.may_stop(of, epoch);
                    self.met.removed += 1;
                    node.removed = true;
                    node.replica = None;
                    node.wake_at = None;
                    return;
                }
                Output::Halt(halt) => panic!("{of} halts: {halt}"),
                Output::Idle { wake_at } => {
                    self.checker.known = self.checker.known.max(replica.committed());
                    assert!(replica.committed() <= self.checker.prefix, "{of} commits too much");
                    node.wake_at = wake_at;
                    return;
                }
            }
        }
    }

    /// Acknowledges `request` if it is the command that was applied in the slot where it was
    /// proposed.
    fn acknowledge(&mut self, by: ReplicaId, at: Slot, request: u64) {
        let value = self.nodes[&by].applied.last();
        if let Some(Value::Batch(batch)) = value
            && batch.commands()[0].request == RequestNumber::new(request)
        {
            self.acknowledged.insert(at, request);
        }
    }

    fn send(&mut self, from: ReplicaId, to: ReplicaId, message: &Message) {
        if self.cut.contains(&(from, to)) || self.rng.chance(self.loss) {
            return;
        }
        let copies = if self.rng.chance(self.loss) { 2 } else { 1 };
        for _ in 0..copies {
            // Some messages arrive long after the request that they answer.
            let late = self.rng.chance(self.late);
            let delay = if late { self.within(6_000, 1_500_000) } else { self.within(300, 6_000) };
            self.at(delay, Event::Deliver { to, message: message.clone() });
        }
    }

    /// Runs the next event or timer. Returns false if none is due by `end`.
    fn step(&mut self, end: Time) -> bool {
        let due = self.nodes.iter().filter_map(|(id, node)| Some((node.due()?, *id))).min();
        let next = self.events.first_key_value().map(|((at, _), _)| *at);
        let timer = due.filter(|(at, _)| next.is_none_or(|next| *at < next));
        let at = timer.map(|(at, _)| at).or(next);
        let Some(at) = at.filter(|at| *at <= end) else {
            self.now = end;
            return false;
        };
        self.now = self.now.max(at);
        if let Some((_, of)) = timer {
            let node = self.nodes.get_mut(&of).unwrap();
            node.wake_at = None;
            let now = node.local(self.now);
            node.replica.as_mut().unwrap().handle_timeout(now);
            self.drain(of);
            return true;
        }
        match self.events.pop_first().unwrap().1 {
            Event::Deliver { to, message } => {
                let from = message.origin.replica;
                let now = self.local(to);
                let node = self.nodes.get_mut(&to).and_then(|node| node.replica.as_mut());
                if let Some(replica) = node {
                    replica.handle_message(from, message, now);
                    self.drain(to);
                }
            }
            Event::Proof { of, boot } => self.prove(of, boot),
            Event::Start { of } => self.start(of),
            Event::Heal { links } => self.cut.retain(|link| !links.contains(link)),
            Event::Provoke { whom } => self.provoke(whom),
        }
        true
    }

    fn prove(&mut self, of: ReplicaId, boot: u32) {
        let node = self.nodes.get_mut(&of).unwrap();
        let now = node.local(self.now);
        let Some(replica) = &mut node.replica else { return };
        if replica.incarnation().boot() != boot {
            return;
        }
        let batch = node.pending.pop_front().expect("a proof needs a pending batch");
        for write in batch.writes() {
            self.checker.durable(of, write);
        }
        let proof = node.disk.persist(vec![batch]).unwrap().remove(0);
        replica.handle_durable(proof, now);
        self.compare_leases();
        self.drain(of);
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        while self.step(end) {}
        self.format_newcomers();
    }

    /// Formats and starts each member of the newest chosen membership that does not exist yet.
    fn format_newcomers(&mut self) {
        let membership = self.checker.newest().clone();
        let members: Vec<_> = membership.members().map(|member| member.id).collect();
        for member in members {
            if !self.nodes.contains_key(&member) {
                self.install(member, &membership);
            }
        }
    }

    pub(super) fn up(&self) -> Vec<ReplicaId> {
        let up = self.nodes.iter().filter(|(_, node)| node.replica.is_some());
        up.map(|(id, _)| *id).collect()
    }

    pub(super) fn leader(&self) -> Option<ReplicaId> {
        let replicas = self.nodes.values().filter_map(|node| node.replica.as_ref());
        let leads = replicas.filter(|replica| replica.role() == Role::Leader);
        let newest = leads.max_by_key(|replica| replica.leader())?;
        Some(newest.status().replica)
    }

    pub(super) fn membership(&self, at: ReplicaId) -> Membership {
        self.nodes[&at].replica.as_ref().unwrap().membership().clone()
    }

    fn replica(&mut self, id: ReplicaId) -> &mut Replica {
        self.nodes.get_mut(&id).unwrap().replica.as_mut().unwrap()
    }

    /// Returns a replica's local time.
    fn local(&self, id: ReplicaId) -> Time {
        self.nodes.get(&id).map_or(self.now, |node| node.local(self.now))
    }

    pub(super) fn propose(&mut self, at: ReplicaId) -> bool {
        self.requests += 1;
        let (request, now) = (self.requests, self.local(at));
        let number = RequestNumber::new(request);
        let command = Command::apply(ClientId::new(1), number, Bytes::new());
        let clock = LogClock::default();
        let proposed = self.replica(at).propose(vec![command], clock, now);
        if let Ok(proposed) = &proposed {
            self.proposed.insert((at, proposed.slot), request);
        }
        self.drain(at);
        proposed.is_ok()
    }

    pub(super) fn read(&mut self, at: ReplicaId) {
        let known = self.checker.known;
        let now = self.local(at);
        let before = self.replica(at).counters().lease_reads;
        if let Ok(ticket) = self.replica(at).read(now) {
            self.nodes.get_mut(&at).unwrap().reads.insert(ticket, known);
        }
        self.drain(at);
        let Some(replica) = &self.nodes[&at].replica else { return };
        let served = replica.counters().lease_reads - before;
        self.met.lease_reads += served;
        self.met.moved_leases += served * u64::from(replica.epochs().0 > Epoch::FIRST);
    }

    fn read_quorum(&mut self, at: ReplicaId) {
        let known = self.checker.known;
        let now = self.local(at);
        if let Ok(ticket) = self.replica(at).read_quorum(now) {
            self.nodes.get_mut(&at).unwrap().quorum_reads.insert(ticket, known);
        }
        self.drain(at);
    }

    fn fresh(&mut self) -> Option<Member> {
        let number = self.next_id;
        (number <= IDS).then(|| {
            self.next_id += 1;
            Member::new(id(number))
        })
    }

    /// Picks a random change that is usually valid for `membership`.
    fn any_change(&mut self, membership: &Membership) -> Option<Change> {
        if self.leases && self.rng.chance(200) {
            // The drift limit stays the same.
            let millis = *self.rng.pick(&[0, 100, 250, 400]);
            let terms = LeaseTerms::new(Duration::from_millis(millis), DRIFT_PPM);
            return Some(Change::Leases(terms.ok()));
        }
        let voters = membership.voters().to_vec();
        let some = self.rng.pick(&voters).clone();
        let few = voters.len() < 5;
        Some(match self.rng.below(10) {
            0..=2 if few => Change::AddVoter(self.fresh()?),
            3 if few => Change::AddObserver(self.fresh()?),
            0..=4 => Change::Remove(some.id),
            5 | 6 => Change::Replace { old: some.id, new: self.fresh()? },
            7 => {
                let count = voters.len() as u16;
                let accept = self.rng.between(1, u64::from(count)) as u16;
                Change::Quorums(QuorumRule::accepting(count, accept))
            }
            8 => Change::Quorums(QuorumRule::Majority),
            _ => {
                let everybody: Vec<_> = membership.members().cloned().collect();
                let mut voters: Vec<_> =
                    everybody.into_iter().filter(|_| self.rng.chance(600)).collect();
                voters.truncate(5);
                Change::Set { voters, observers: Vec::new(), rule: QuorumRule::Majority }
            }
        })
    }

    pub(super) fn reconfigure(&mut self, at: ReplicaId) {
        let membership = self.replica(at).membership().clone();
        if let Some(change) = self.any_change(&membership) {
            self.change(at, change);
        }
    }

    pub(super) fn change(&mut self, at: ReplicaId, change: Change) -> bool {
        let now = self.local(at);
        let changed = self.replica(at).reconfigure(change, now);
        self.met.changes += u64::from(changed.is_ok());
        self.met.refused += u64::from(changed.is_err());
        self.drain(at);
        changed.is_ok()
    }

    pub(super) fn transfer(&mut self, at: ReplicaId) {
        let now = self.local(at);
        if let Some(heir) = self.replica(at).transfer_candidates().first().copied() {
            self.met.handed_over += u64::from(self.replica(at).transfer(heir, now).is_ok());
        }
        self.drain(at);
    }

    /// Injects a Transfer that the leader never sent, so that `whom` campaigns. Safety must not
    /// depend on when elections start.
    fn provoke(&mut self, whom: ReplicaId) {
        let replica = self.nodes[&whom].replica.as_ref();
        let Some(ballot) = replica.and_then(Replica::leader) else { return };
        let from = ballot.leader();
        let leader = self.nodes.get(&from).and_then(|node| node.replica.as_ref());
        let Some(leader) = leader.filter(|_| from != whom) else { return };
        let membership = leader.membership();
        let origin = Origin {
            cluster: CLUSTER,
            group: GROUP,
            epoch: membership.epoch(),
            membership: membership.initial_digest(),
            replica: from,
            incarnation: leader.incarnation(),
        };
        // Use the receiver's own committed prefix, so that it learns nothing from the message.
        let committed = self.replica(whom).status().committed;
        let body = Transfer { ballot, committed, released: 0 }.into();
        let now = self.local(whom);
        let campaigns = self.replica(whom).counters().campaigns;
        self.replica(whom).handle_message(from, Message { origin, body }, now);
        self.met.provoked += self.replica(whom).counters().campaigns - campaigns;
        self.drain(whom);
    }

    /// Briefly partitions the leader from most replicas and makes those campaign. The leases that
    /// they granted must block the election.
    fn usurp(&mut self, leader: ReplicaId) {
        let up = self.up();
        let far: Vec<_> =
            up.into_iter().filter(|id| *id != leader && self.rng.chance(800)).collect();
        let links = far.iter().flat_map(|other| [(leader, *other), (*other, leader)]);
        let links: BTreeSet<_> = links.collect();
        self.cut.extend(&links);
        let length = self.within(20_000, 600_000);
        self.at(length, Event::Heal { links });
        let wait = self.within(0, 300_000);
        for whom in far {
            self.at(wait, Event::Provoke { whom });
        }
    }

    /// Cuts some links for a while, in one direction or both.
    pub(super) fn partition(&mut self) {
        let up = self.up();
        let side: Vec<_> = up.iter().copied().filter(|_| self.rng.chance(400)).collect();
        let both = self.rng.chance(700);
        let mut links = BTreeSet::new();
        for one in &side {
            for other in up.iter().filter(|other| !side.contains(other)) {
                links.insert((*one, *other));
                if both {
                    links.insert((*other, *one));
                }
            }
        }
        self.cut.extend(&links);
        let length = self.within(100_000, 2_000_000);
        self.at(length, Event::Heal { links });
    }

    /// Performs one random fault or request.
    pub(super) fn trouble(&mut self) {
        let up = self.up();
        if self.leases {
            // A lease read completes immediately, so read from every replica that believes it is
            // leader.
            for leader in up.iter().copied().filter(|id| self.is_leading(*id)).collect::<Vec<_>>() {
                self.read(leader);
            }
        }
        let some = (!up.is_empty()).then(|| *self.rng.pick(&up));
        match (self.rng.below(40), self.leader(), some) {
            (0 | 1, _, Some(some)) => {
                let down = self.within(50_000, 1_500_000);
                self.crash(some, down);
            }
            (2, Some(leader), _) => {
                let down = self.within(50_000, 1_500_000);
                self.crash(leader, down);
            }
            (3, _, _) => self.partition(),
            (4..=8, Some(leader), _) => self.reconfigure(leader),
            (9, Some(leader), _) => self.transfer(leader),
            (10..=15, Some(leader), _) => self.read(leader),
            (16, _, Some(some)) if self.is_leading(some) => self.read(some),
            (31..=33, _, Some(some)) => self.read_quorum(some),
            (34, _, Some(some)) => self.provoke(some),
            (35 | 36, Some(leader), _) if self.leases => self.usurp(leader),
            (17..=30, Some(leader), _) => {
                self.propose(leader);
            }
            _ => {}
        }
    }

    fn is_leading(&self, id: ReplicaId) -> bool {
        self.nodes[&id].replica.as_ref().is_some_and(|r| r.role() == Role::Leader)
    }

    /// Restores all links and stops message loss and delay.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        (self.loss, self.late) = (0, 0);
        self.events.retain(|_, event| !matches!(event, Event::Heal { .. }));
    }

    /// Checks that there is a leader, no change or promotion is pending, all members have applied
    /// the same log, and all non-members have stopped.
    pub(super) fn is_settled(&self) -> Result<(), String> {
        let leader = self.leader().ok_or("no leader")?;
        let replica = self.nodes[&leader].replica.as_ref().unwrap();
        let membership = replica.membership();
        if !membership.joining().is_empty() {
            return Err(format!("{:?} have not been promoted", membership.joining()));
        }
        for (id, node) in &self.nodes {
            let member = membership.contains(*id);
            if let Some(other) = node.replica.as_ref().filter(|_| !member)
                && !other.peers().iter().any(|peer| membership.contains(*peer))
                && other.status().connectivity == Connectivity::Partial
            {
                // All the peers that it knows were removed while it was down. It cannot be notified
                // and can do no harm.
                continue;
            }
            if member == node.removed || member != node.replica.is_some() {
                return Err(format!("{id} is a member: {member}, removed: {}", node.removed));
            }
            let Some(other) = &node.replica else { continue };
            if other.membership() != membership || other.peers().len() + 1 != count(membership) {
                return Err(format!("{id} knows {} and {:?}", membership.epoch(), other.peers()));
            }
            if node.applied.len() as u64 != self.checker.prefix.number() {
                return Err(format!("{id} applied {} values", node.applied.len()));
            }
        }
        Ok(())
    }

    /// Asserts that every acknowledged request is in the log, and updates the coverage counters.
    pub(super) fn audit(&mut self) {
        for (at, request) in &self.acknowledged {
            let Some(Value::Batch(batch)) = self.checker.chosen.get(at) else {
                panic!("the value acknowledged in {at} is lost");
            };
            assert_eq!(batch.commands()[0].request, RequestNumber::new(*request));
        }
        let counters =
            self.nodes.values().filter_map(|node| Some(node.replica.as_ref()?.counters()));
        for counters in counters {
            self.met.promotions += counters.promotions;
        }
        self.met.memberships = u64::from(self.checker.newest().epoch().number()) - 1;
        assert!(self.checker.ever().len() <= usize::from(IDS));
    }

    pub(super) fn status(&self) -> String {
        let said = self.nodes.iter().map(|(id, node)| match &node.replica {
            Some(replica) => format!("{id}: {:?}", replica.status()),
            None => format!("{id}: down, removed: {}", node.removed),
        });
        said.collect::<Vec<_>>().join("\n")
    }
}

/// Completes the reads up to `through`, asserting that read index `point` is not stale. Returns
/// their number.
fn served(reads: &mut BTreeMap<ReadTicket, Slot>, through: ReadTicket, point: Slot) -> u64 {
    let later = reads.split_off(&ReadTicket::new(through.number() + 1));
    let answered = std::mem::replace(reads, later);
    for (ticket, known) in &answered {
        assert!(point >= *known, "read {ticket:?} has a stale read index");
    }
    answered.len() as u64
}

fn count(membership: &Membership) -> usize {
    membership.members().count()
}
