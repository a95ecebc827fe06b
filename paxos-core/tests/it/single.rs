//! Single-decree Paxos and the register: directed tests, an exhaustive search of a small model, and
//! random runs.
//!
//! The model has three acceptors and two proposers, one of which may retry. A sent message may be
//! delivered at any time, any number of times, or never. An acceptor is recovered from its disk
//! before every message. A crash before its write is equivalent to a lost request, and a crash
//! before its reply to a delayed reply.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};

use paxos_core::ballot::Ballot;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use paxos_core::quorum::QuorumRule;
use paxos_core::sim::Rng;
use paxos_core::single::{
    Accept, Accepted, Acceptor, Answer, Gated, Prepare, Promise, Proposer, Register, Reject,
    Remembered, Write,
};

use crate::support::harness::{ballot, id, voters_under};

fn three() -> Membership {
    Membership::voters_only([1, 2, 3].map(id)).unwrap()
}

fn written<S, M>(write: Write<S>, gated: Gated<M>) -> M {
    let Ok(message) = gated.open(&write.into_durable()) else {
        panic!("the write's proof must release the message")
    };
    message
}

fn begin<V: Clone>(proposer: &mut Proposer<V>) -> Prepare {
    let (write, gated) = proposer.prepare();
    written(write, gated)
}

fn free<V>(ballot: Ballot) -> Promise<V> {
    Promise { ballot, accepted: None }
}

// --- directed tests

#[test]
fn an_acceptor_promises_and_accepts_by_the_rules_of_the_log() {
    let mut acceptor = Acceptor::new(id(1));
    let prepare = |round, leader| Prepare { ballot: ballot(round, leader) };
    let accept = |round, leader, value| Accept { ballot: ballot(round, leader), value };
    let Answer::Written(write, gated) = acceptor.prepare(prepare(2, 1)) else { panic!() };
    assert_eq!(write.state(), &Remembered { promised: Some(ballot(2, 1)), accepted: None });
    assert_eq!(written(write, gated), free(ballot(2, 1)));

    // Both Prepare and Accept are rejected below the promise (A1, A2).
    let below = Reject { refused: ballot(1, 9), promised: ballot(2, 1) };
    assert!(matches!(acceptor.prepare(prepare(1, 9)), Answer::Refused(reject) if reject == below));
    let answer = acceptor.accept(accept(1, 9, "a"));
    assert!(matches!(answer, Answer::Refused(reject) if reject == below));

    // A vote raises the promise (A2) and is reported in the next Promise.
    let Answer::Written(write, gated) = acceptor.accept(accept(3, 2, "b")) else { panic!() };
    let vote = Some((ballot(3, 2), "b"));
    assert_eq!(write.state(), &Remembered { promised: Some(ballot(3, 2)), accepted: vote });
    assert_eq!(written(write, gated), Accepted { ballot: ballot(3, 2) });
    let Answer::Written(write, gated) = acceptor.prepare(prepare(4, 1)) else { panic!() };
    assert_eq!(written(write, gated), Promise { ballot: ballot(4, 1), accepted: vote });

    // A duplicate Accept is answered again, but a different value at the same ballot is rejected
    // (A3).
    let Answer::Written(..) = acceptor.accept(accept(4, 1, "c")) else { panic!() };
    let Answer::Written(..) = acceptor.accept(accept(4, 1, "c")) else { panic!() };
    let used = Reject { refused: ballot(4, 1), promised: ballot(4, 1) };
    let answer = acceptor.accept(accept(4, 1, "d"));
    assert!(matches!(answer, Answer::Refused(reject) if reject == used));

    // Recovery restores the state on disk.
    let kept = *acceptor.remembered();
    assert_eq!(kept.accepted, Some((ballot(4, 1), "c")));
    assert_eq!(Acceptor::recover(id(1), kept).remembered(), &kept);
    let torn = Remembered { promised: None, accepted: kept.accepted };
    assert_eq!(Acceptor::recover(id(1), torn).remembered(), &kept, "a vote implies its promise");
}

#[test]
fn reply_is_released_only_by_proof_of_its_write_or_a_later_one() {
    let mut one = Acceptor::<u8>::new(id(1));
    let mut other = Acceptor::<u8>::new(id(2));
    let ask = |acceptor: &mut Acceptor<u8>, round| {
        let Answer::Written(write, gated) = acceptor.prepare(Prepare { ballot: ballot(round, 1) })
        else {
            panic!("nothing higher is promised");
        };
        (write, gated)
    };
    let (first, early) = ask(&mut one, 1);
    let (second, late) = ask(&mut one, 2);
    let (foreign, _) = ask(&mut other, 1);
    let early = early.open(&foreign.into_durable()).expect_err("the proof is from another replica");
    let late = late.open(&first.into_durable()).expect_err("the proof is for an earlier write");
    let proof = second.into_durable();
    assert_eq!(late.open(&proof).unwrap(), free(ballot(2, 1)));
    assert_eq!(early.open(&proof).unwrap(), free(ballot(1, 1)), "a later proof covers it too");
}

/// px-5, q2: a reply counts only for the current ballot, only from a voter, and only once.
#[test]
fn proposer_counts_each_voter_once_and_only_for_its_ballot() {
    let mut proposer = Proposer::new(id(1), three(), "own");
    let first = begin(&mut proposer).ballot;
    assert_eq!(proposer.on_promise(id(2), free(ballot(9, 2))), None);
    assert_eq!(proposer.on_promise(id(7), free(first)), None, "not a voter");
    assert_eq!(proposer.on_promise(id(2), free(first)), None);
    assert_eq!(proposer.on_promise(id(2), free(first)), None, "a duplicate promise");
    let second = begin(&mut proposer).ballot;
    assert!(second > first);
    assert_eq!(proposer.on_promise(id(3), free(first)), None, "an abandoned ballot");
    assert_eq!(proposer.on_promise(id(1), free(second)), None);
    let accept = proposer.on_promise(id(3), free(second)).unwrap();
    assert_eq!(accept, Accept { ballot: second, value: "own" });
    assert_eq!(proposer.on_promise(id(2), free(second)), None, "one proposal per ballot");

    assert_eq!(proposer.on_accepted(id(1), Accepted { ballot: first }), None);
    assert_eq!(proposer.on_accepted(id(1), Accepted { ballot: second }), None);
    assert_eq!(proposer.on_accepted(id(1), Accepted { ballot: second }), None);
    assert_eq!(proposer.on_accepted(id(7), Accepted { ballot: second }), None);
    assert_eq!(proposer.on_accepted(id(2), Accepted { ballot: second }), Some("own"));
    assert_eq!(
        proposer.on_accepted(id(3), Accepted { ballot: second }),
        None,
        "reported only once"
    );
}

/// P2 for a single value: the value with the highest ballot wins, in any arrival order.
#[test]
fn a_proposer_adopts_the_value_of_the_highest_ballot() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let membership = voters_under(3, QuorumRule::Counts { prepare: 3, accept: 1 });
        let mut proposer = Proposer::recover(id(1), membership, "own", Some(ballot(4, 1)));
        let own = begin(&mut proposer).ballot;
        assert_eq!(own, ballot(5, 1), "a ballot that was written is never used again");
        let mut accept = None;
        for voter in order {
            let accepted = [None, Some((ballot(2, 3), "low")), Some((ballot(3, 2), "high"))];
            let accepted = accepted[usize::from(voter) - 1];
            accept = proposer.on_promise(id(voter), Promise { ballot: own, accepted });
        }
        assert_eq!(accept, Some(Accept { ballot: own, value: "high" }), "{order:?}");
    }
}

#[test]
fn proposer_retries_above_the_highest_rejecting_ballot() {
    let mut proposer = Proposer::new(id(1), three(), "own");
    let first = begin(&mut proposer).ballot;
    proposer.on_reject(Reject { refused: first, promised: ballot(7, 3) });
    proposer.on_reject(Reject { refused: first, promised: ballot(6, 2) });
    assert_eq!(begin(&mut proposer).ballot, ballot(8, 1));
    let mut register = Register::make(1);
    register.on_reject(Reject { refused: first, promised: ballot(7, 3) });
    assert_eq!(register.begin().ballot, ballot(8, 1));
}

/// **C1** A register proposes at most once per ballot. It proposes the result of applying its
/// change to the highest-ballot value that a prepare quorum reported.
#[test]
fn c1_a_register_proposes_a_change_of_the_highest_value() {
    let mut register = Register::recover(id(1), three(), None);
    let (write, gated) = register.prepare();
    let own = written(write, gated).ballot;
    let mut asked = 0;
    let mut change = |found: Option<u64>| {
        asked += 1;
        found.unwrap_or(0) + 1
    };
    let named = Promise { ballot: own, accepted: Some((ballot(1, 0), 41)) };
    assert_eq!(register.on_promise(id(2), named, &mut change), None);
    assert_eq!(
        register.on_promise(id(3), free(own), &mut change),
        Some(Accept { ballot: own, value: 42 })
    );
    assert_eq!(register.on_promise(id(1), free(own), &mut change), None);
    assert_eq!(asked, 1, "once per ballot");
}

/// **C2** A register answers a client, even for a read, only after an accept quorum has accepted
/// the proposal made at that request's own ballot.
#[test]
fn c2_a_register_answers_when_its_own_ballot_is_chosen() {
    let mut register = Register::recover(id(1), three(), None);
    let (write, gated) = register.prepare();
    let own = written(write, gated).ballot;
    let named = Promise { ballot: own, accepted: Some((ballot(1, 0), 41)) };
    let read = |found: Option<u64>| found.unwrap_or(0);
    assert_eq!(register.on_promise(id(2), named, read), None);
    let accept = register.on_promise(id(3), named, read);
    assert_eq!(accept, Some(Accept { ballot: own, value: 41 }), "a read keeps the value");
    assert_eq!(register.on_accepted(id(2), Accepted { ballot: own }), None, "only one vote");
    assert_eq!(register.on_accepted(id(3), Accepted { ballot: ballot(1, 0) }), None);
    assert_eq!(register.on_accepted(id(3), Accepted { ballot: own }), Some(41));
}

// --- exhaustive search

/// A sent message. It stays deliverable forever.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
enum Sent<V> {
    Prepare(Ballot),
    Promise(u16, Ballot, Option<(Ballot, V)>),
    Accept(Ballot, V),
    Accepted(u16, Ballot),
}

/// Common interface of `Proposer` and `Register`, so that one model covers both.
trait Proposes: Clone + Hash {
    type Value: Clone + Debug + Hash + Ord;

    fn make(number: u16) -> Self;
    fn begin(&mut self) -> Prepare;
    fn promised(
        &mut self,
        from: ReplicaId,
        promise: Promise<Self::Value>,
    ) -> Option<Accept<Self::Value>>;
    fn accepted(&mut self, from: ReplicaId, accepted: Accepted) -> Option<Self::Value>;
    /// Panics if these values cannot all have been chosen. `chosen` is sorted by ballot.
    fn judge(chosen: &[(Ballot, Self::Value)]);
}

impl Proposes for Proposer<u16> {
    type Value = u16;

    fn make(number: u16) -> Self {
        Self::new(id(number), three(), number)
    }

    fn begin(&mut self) -> Prepare {
        begin(self)
    }

    fn promised(&mut self, from: ReplicaId, promise: Promise<u16>) -> Option<Accept<u16>> {
        self.on_promise(from, promise)
    }

    fn accepted(&mut self, from: ReplicaId, accepted: Accepted) -> Option<u16> {
        self.on_accepted(from, accepted)
    }

    fn judge(chosen: &[(Ballot, u16)]) {
        let one = chosen.windows(2).all(|pair| pair[0].1 == pair[1].1);
        assert!(one, "agreement: {chosen:?}");
        assert!(chosen.iter().all(|(_, value)| [1, 2].contains(value)), "validity: {chosen:?}");
    }
}

/// Each change appends the ballot under which it was made.
impl Proposes for Register<Vec<Ballot>> {
    type Value = Vec<Ballot>;

    fn make(number: u16) -> Self {
        Self::recover(id(number), three(), None)
    }

    fn begin(&mut self) -> Prepare {
        let (write, gated) = self.prepare();
        written(write, gated)
    }

    fn promised(
        &mut self,
        from: ReplicaId,
        promise: Promise<Vec<Ballot>>,
    ) -> Option<Accept<Vec<Ballot>>> {
        let own = promise.ballot;
        self.on_promise(from, promise, |found| {
            let mut value = found.unwrap_or_default();
            value.push(own);
            value
        })
    }

    fn accepted(&mut self, from: ReplicaId, accepted: Accepted) -> Option<Vec<Ballot>> {
        self.on_accepted(from, accepted)
    }

    fn judge(chosen: &[(Ballot, Vec<Ballot>)]) {
        for (ballot, value) in chosen {
            assert_eq!(value.last(), Some(ballot), "a change ends with its ballot: {chosen:?}");
            assert!(value.is_sorted_by(|one, next| one < next), "applied once: {chosen:?}");
        }
        for pair in chosen.windows(2) {
            assert!(pair[1].1.starts_with(&pair[0].1), "each value extends the last: {chosen:?}");
        }
    }
}

#[derive(Clone, Hash)]
struct World<P: Proposes> {
    disks: [Remembered<P::Value>; 3],
    proposers: [P; 2],
    /// Remaining attempts of each proposer.
    attempts: [u8; 2],
    sent: BTreeSet<Sent<P::Value>>,
}

impl<P: Proposes> World<P> {
    fn new(attempts: [u8; 2]) -> Self {
        let blank = || Remembered { promised: None, accepted: None };
        let disks = [blank(), blank(), blank()];
        Self { disks, proposers: [P::make(1), P::make(2)], attempts, sent: BTreeSet::new() }
    }

    /// Returns all successor states.
    fn next(&self) -> Vec<Self> {
        let mut worlds = Vec::new();
        for (at, left) in self.attempts.iter().enumerate() {
            if *left > 0 {
                let mut world = self.clone();
                world.attempts[at] -= 1;
                let prepare = world.proposers[at].begin();
                world.sent.insert(Sent::Prepare(prepare.ballot));
                worlds.push(world);
            }
        }
        for message in &self.sent {
            match message.clone() {
                Sent::Prepare(ballot) => {
                    worlds.extend((0..3).filter_map(|at| self.prepare(at, Prepare { ballot })));
                }
                Sent::Accept(ballot, value) => {
                    let accept = |at| self.accept(at, Accept { ballot, value: value.clone() });
                    worlds.extend((0..3).filter_map(accept));
                }
                Sent::Promise(first, ballot, _) => {
                    worlds.extend(self.quorum(message, first, ballot));
                }
                Sent::Accepted(first, ballot) => self.acknowledge(first, ballot),
            }
        }
        worlds
    }

    fn proposer_of(&self, ballot: Ballot) -> P {
        self.proposers[usize::from(ballot.leader().number()) - 1].clone()
    }

    /// Delivers two promises, starting with `one`. A single promise has no visible effect, so pairs
    /// cover every case.
    fn quorum(&self, one: &Sent<P::Value>, first: u16, ballot: Ballot) -> Vec<Self> {
        let after = |other: &Sent<P::Value>| {
            let mut proposer = self.proposer_of(ballot);
            let mut accept = None;
            for promise in [one, other] {
                let Sent::Promise(from, at, accepted) = promise.clone() else { return None };
                let promise = Promise { ballot: at, accepted };
                accept = accept.or(proposer.promised(id(from), promise));
            }
            let accept = accept?;
            let mut world = self.clone();
            world.proposers[usize::from(ballot.leader().number()) - 1] = proposer;
            world.sent.insert(Sent::Accept(accept.ballot, accept.value));
            Some(world)
        };
        let others = self.sent.iter().filter(
            |sent| matches!(sent, Sent::Promise(from, at, _) if *from != first && *at == ballot),
        );
        others.filter_map(after).collect()
    }

    /// Delivers two votes and checks the proposer's result. No message is sent, so there is no new
    /// state.
    fn acknowledge(&self, first: u16, ballot: Ballot) {
        let others = self.sent.iter().filter_map(|sent| match sent {
            Sent::Accepted(other, at) if *other != first && *at == ballot => Some(*other),
            Sent::Prepare(_) | Sent::Promise(..) | Sent::Accept(..) | Sent::Accepted(..) => None,
        });
        for other in others {
            let mut proposer = self.proposer_of(ballot);
            assert_eq!(
                proposer.accepted(id(first), Accepted { ballot }),
                None,
                "one vote is not a quorum"
            );
            if let Some(value) = proposer.accepted(id(other), Accepted { ballot }) {
                let chosen = self.chosen();
                assert!(chosen.contains(&(ballot, value.clone())), "{value:?} {chosen:?}");
            }
        }
    }

    fn prepare(&self, at: usize, prepare: Prepare) -> Option<Self> {
        let number = at as u16 + 1;
        let mut acceptor = Acceptor::recover(id(number), self.disks[at].clone());
        let Answer::Written(write, gated) = acceptor.prepare(prepare) else { return None };
        let mut world = self.clone();
        world.disks[at] = write.state().clone();
        let promise = written(write, gated);
        world.sent.insert(Sent::Promise(number, promise.ballot, promise.accepted));
        Some(world)
    }

    fn accept(&self, at: usize, accept: Accept<P::Value>) -> Option<Self> {
        let number = at as u16 + 1;
        let mut acceptor = Acceptor::recover(id(number), self.disks[at].clone());
        let Answer::Written(write, gated) = acceptor.accept(accept) else { return None };
        let mut world = self.clone();
        world.disks[at] = write.state().clone();
        world.sent.insert(Sent::Accepted(number, written(write, gated).ballot));
        Some(world)
    }

    /// Returns the values that two of three acceptors accepted at one ballot, sorted by ballot.
    fn chosen(&self) -> Vec<(Ballot, P::Value)> {
        let votes = |ballot: Ballot| {
            let of = |sent: &&Sent<_>| matches!(sent, Sent::Accepted(_, at) if *at == ballot);
            self.sent.iter().filter(of).count()
        };
        let proposals = self.sent.iter().filter_map(|sent| match sent {
            Sent::Accept(ballot, value) => Some((*ballot, value.clone())),
            Sent::Prepare(_) | Sent::Promise(..) | Sent::Accepted(..) => None,
        });
        proposals.filter(|(ballot, _)| votes(*ballot) >= 2).collect()
    }
}

impl<P: Proposes> World<P> {
    /// Hashes the state up to a permutation of the acceptors, which proposers treat alike. A
    /// proposer's state is omitted because it follows from the messages that it sent.
    fn fingerprint(&self) -> u64 {
        let hash = |part: &dyn Fn(&mut DefaultHasher)| {
            let mut hasher = DefaultHasher::new();
            part(&mut hasher);
            hasher.finish()
        };
        let mut acceptors = [1, 2, 3].map(|number: u16| {
            hash(&|hasher| {
                self.disks[usize::from(number) - 1].hash(hasher);
                for sent in &self.sent {
                    match sent {
                        Sent::Promise(from, ballot, vote) if *from == number => {
                            (ballot, vote).hash(hasher);
                        }
                        Sent::Accepted(from, ballot) if *from == number => ballot.hash(hasher),
                        Sent::Prepare(_)
                        | Sent::Promise(..)
                        | Sent::Accept(..)
                        | Sent::Accepted(..) => {}
                    }
                }
            })
        });
        acceptors.sort_unstable();
        hash(&|hasher| {
            (acceptors, self.attempts).hash(hasher);
            for sent in &self.sent {
                if let Sent::Accept(..) = sent {
                    sent.hash(hasher);
                }
            }
        })
    }
}

/// The ballots and values chosen in one state.
type Chosen<V> = Vec<(Ballot, V)>;

/// Visits every reachable state. Returns the number of states and the distinct outcomes.
fn explore<P: Proposes>(attempts: [u8; 2]) -> (usize, BTreeSet<Chosen<P::Value>>) {
    let (mut seen, mut outcomes) = (BTreeSet::new(), BTreeSet::new());
    let mut waiting = vec![World::<P>::new(attempts)];
    while let Some(world) = waiting.pop() {
        if !seen.insert(world.fingerprint()) {
            continue;
        }
        let chosen = world.chosen();
        P::judge(&chosen);
        outcomes.insert(chosen);
        waiting.extend(world.next());
    }
    (seen.len(), outcomes)
}

/// The state count is pinned: a change means that the set of possible behaviours changed.
#[test]
fn one_value_is_chosen_in_every_order_of_events() {
    let (worlds, outcomes) = explore::<Proposer<u16>>([1, 1]);
    let values: BTreeSet<u16> = outcomes.iter().flatten().map(|(_, value)| *value).collect();
    assert_eq!(values, BTreeSet::from([1, 2]), "either may win");
    let twice = outcomes.iter().filter(|chosen| chosen.len() > 1).count();
    assert_eq!(
        (worlds, outcomes.len(), twice),
        (2684, 5, 1),
        "one run chooses again at a higher ballot"
    );
}

#[test]
fn changes_of_a_register_are_a_chain_in_every_order_of_events() {
    let (worlds, outcomes) = explore::<Register<Vec<Ballot>>>([1, 1]);
    let longest = outcomes.iter().map(Vec::len).max();
    assert_eq!((worlds, outcomes.len(), longest), (2684, 5, Some(2)));
}

#[test]
#[ignore = "exhaustive: one proposer begins twice"]
fn proposer_and_register_are_safe_in_every_order_of_three_ballots() {
    let (worlds, outcomes) = explore::<Proposer<u16>>([2, 1]);
    let longest = outcomes.iter().map(Vec::len).max();
    assert_eq!((worlds, outcomes.len(), longest), (286_388, 11, Some(3)));
    let (worlds, outcomes) = explore::<Register<Vec<Ballot>>>([2, 1]);
    let longest = outcomes.iter().map(Vec::len).max();
    assert_eq!((worlds, outcomes.len(), longest), (298_880, 14, Some(3)));
}

// --- random runs

/// An acceptor with a slow disk. Its host tries every durability proof on every waiting reply.
struct Lagging {
    acceptor: Acceptor<u16>,
    disk: Remembered<u16>,
    writes: VecDeque<Write<Remembered<u16>>>,
    promises: Vec<Gated<Promise<u16>>>,
    votes: Vec<Gated<Accepted>>,
}

impl Lagging {
    fn start(number: u16, disk: Remembered<u16>) -> Self {
        let acceptor = Acceptor::recover(id(number), disk);
        Self { acceptor, disk, writes: VecDeque::new(), promises: Vec::new(), votes: Vec::new() }
    }

    /// Completes the oldest write and sends the replies that were waiting for it.
    fn sync(&mut self, number: u16, sent: &mut Vec<Sent<u16>>) {
        let Some(write) = self.writes.pop_front() else { return };
        self.disk = *write.state();
        let proof = write.into_durable();
        for gated in std::mem::take(&mut self.promises) {
            match gated.open(&proof) {
                Ok(promise) => sent.push(Sent::Promise(number, promise.ballot, promise.accepted)),
                Err(gated) => self.promises.push(gated),
            }
        }
        for gated in std::mem::take(&mut self.votes) {
            match gated.open(&proof) {
                Ok(vote) => sent.push(Sent::Accepted(number, vote.ballot)),
                Err(gated) => self.votes.push(gated),
            }
        }
    }
}

/// Runs one random schedule and returns the values that the proposers learn. Any message may arrive
/// at any time.
fn learned_at_random(rng: &mut Rng) -> Vec<u16> {
    let blank = Remembered { promised: None, accepted: None };
    let mut acceptors = [1, 2, 3].map(|number| Lagging::start(number, blank));
    let mut proposers = [1, 2].map(Proposer::<u16>::make);
    let mut sent = Vec::from(proposers.each_mut().map(|one| Sent::Prepare(begin(one).ballot)));
    let mut learned = Vec::new();
    for _ in 0..400 {
        let number = rng.between(1, 3) as u16;
        let at = &mut acceptors[usize::from(number) - 1];
        let proposer = &mut proposers[rng.below(2) as usize];
        let recent = if rng.chance(700) { sent.len().saturating_sub(6) } else { 0 };
        match (rng.below(50), rng.pick(&sent[recent..]).clone()) {
            (0, _) => sent.push(Sent::Prepare(begin(proposer).ballot)),
            (1..=4, _) => *at = Lagging::start(number, at.disk),
            (5..=14, _) => at.sync(number, &mut sent),
            (_, Sent::Prepare(ballot)) => {
                if let Answer::Written(write, gated) = at.acceptor.prepare(Prepare { ballot }) {
                    at.writes.push_back(write);
                    at.promises.push(gated);
                }
            }
            (_, Sent::Accept(ballot, value)) => {
                if let Answer::Written(write, gated) = at.acceptor.accept(Accept { ballot, value })
                {
                    at.writes.push_back(write);
                    at.votes.push(gated);
                }
            }
            (_, Sent::Promise(from, ballot, accepted)) => {
                let accept = proposer.on_promise(id(from), Promise { ballot, accepted });
                sent.extend(accept.map(|accept| Sent::Accept(accept.ballot, accept.value)));
            }
            (_, Sent::Accepted(from, ballot)) => {
                learned.extend(proposer.on_accepted(id(from), Accepted { ballot }));
            }
        }
    }
    learned
}

/// Covers what the small model omits: many attempts, replies to earlier attempts, and crashes with
/// several writes in flight.
#[test]
fn one_value_is_chosen_over_slow_disks_and_many_attempts() {
    let mut again = 0;
    for seed in 0..5000 {
        let learned = learned_at_random(&mut Rng::new(seed));
        assert!(learned.windows(2).all(|pair| pair[0] == pair[1]), "seed {seed}: {learned:?}");
        again += usize::from(learned.len() > 1);
    }
    assert!(again > 200, "only {again} runs chose more than once");
}
