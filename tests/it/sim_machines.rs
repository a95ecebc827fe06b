//! Tests the node simulator with correct and faulty state machines.

use std::collections::{BTreeMap, HashMap};
use std::hash::RandomState;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use paxos::sim::linear::Specification;
use paxos::sim::{Answer, Failure, Limits, Question, Rng, Simulation, digest_of};
use paxos::{Batch, StateDigest, StateMachine, async_trait};

/// The bug injected into a state machine.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Fault {
    Nothing,
    /// Replies depend on hash map iteration order.
    Unordered,
    /// Stores readings of a local clock.
    OwnClock,
    /// Panics at the tenth command.
    Panics,
    /// Panics in a query.
    Asked,
    /// Caches the first query answer of each incarnation.
    Remembers,
    /// Waits forever.
    Hangs,
    /// Diverges in a way that no reply reveals.
    Astray,
}

/// A total that commands add to.
#[derive(Debug)]
struct Adder {
    fault: Fault,
    total: u64,
    commands: u64,
    shown: u64,
    unordered: HashMap<u64, u64, RandomState>,
    born: Instant,
    remembered: AtomicU64,
}

impl Adder {
    fn new(fault: Fault) -> Self {
        Self {
            fault,
            total: 0,
            commands: 0,
            shown: 0,
            unordered: HashMap::default(),
            born: Instant::now(),
            remembered: AtomicU64::new(u64::MAX),
        }
    }

    fn add(&mut self, more: u64) -> u64 {
        self.total += more;
        self.commands += 1;
        self.unordered.insert(self.commands, more);
        match self.fault {
            Fault::Unordered => self.unordered.values().next().copied().unwrap_or_default(),
            Fault::OwnClock => {
                self.shown = u64::try_from(self.born.elapsed().as_nanos()).unwrap();
                self.total
            }
            Fault::Panics => {
                assert!(self.commands < 10, "the tenth");
                self.total
            }
            Fault::Astray => {
                self.shown += 1;
                self.total
            }
            Fault::Nothing | Fault::Asked | Fault::Remembers | Fault::Hangs => self.total,
        }
    }
}

#[async_trait]
impl StateMachine for Adder {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
        if self.fault == Fault::Hangs && self.commands > 5 {
            std::future::pending::<()>().await;
        }
        batch.commands.into_iter().map(|more| self.add(more)).collect()
    }

    async fn query(&self, (): ()) -> u64 {
        assert!(self.fault != Fault::Asked, "no such question");
        if self.fault == Fault::Remembers {
            let first = u64::MAX;
            let _ = self.remembered.compare_exchange(
                first,
                self.total,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            return self.remembered.load(Ordering::Relaxed);
        }
        self.total
    }

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(u128::from(self.total) << 64 | u128::from(self.shown)))
    }
}

/// The sequential specification of [`Adder`].
struct Adding;

impl Specification for Adding {
    type State = u64;
    type Call = Question<u64, ()>;
    type Reply = Answer<u64, u64>;
    type Key = ();

    fn key(&self, _: &Self::Call) {}

    fn initial(&self, (): &()) -> u64 {
        0
    }

    fn step(&self, total: &u64, call: &Self::Call, reply: Option<&Self::Reply>) -> Option<u64> {
        let after = match call {
            Question::Command(more) => total + more,
            Question::Query(()) => *total,
        };
        match reply {
            Some(Answer::Reply(told) | Answer::Answer(told)) if *told != after => None,
            _ => Some(after),
        }
    }
}

fn draw(rng: &mut Rng) -> Question<u64, ()> {
    if rng.chance(400) { Question::Query(()) } else { Question::Command(rng.between(1, 1000)) }
}

fn simulation(fault: Fault) -> Simulation<Adder> {
    let limits = Limits { commands: 40, ..Limits::default() };
    Simulation::new(move || Adder::new(fault), draw)
        .digest(|adder| digest_of(&(adder.total, adder.shown)))
        .linearizable(Adding)
        .limits(limits)
}

fn failure(fault: Fault) -> Failure {
    *simulation(fault).seeds(0..50).run().expect_err("the simulation must catch the fault")
}

#[test]
#[ignore = "slow"]
fn deterministic_machine_passes() {
    let report = simulation(Fault::Nothing).seeds(0..8).run().unwrap();
    let totals = report.totals;
    assert!(totals.crashes > 4 && totals.partitions > 4, "{totals}");
    assert!(totals.committed > 160 && totals.unknown > 0 && totals.rejected > 0, "{totals}");
    assert_eq!(totals.commands, totals.committed + totals.rejected + totals.unknown, "{totals}");
    assert!(totals.to_string().contains("state compared with that of a peer"), "{totals}");
}

#[test]
fn a_machine_that_replies_by_the_order_of_a_hash_map_is_caught() {
    let failure = failure(Fault::Unordered).to_string();
    assert!(failure.contains("differ from the reference"), "{failure}");
}

#[test]
fn machine_that_stores_local_time_is_caught() {
    let failure = failure(Fault::OwnClock).to_string();
    assert!(failure.contains("has digest"), "{failure}");
}

/// Only the nodes' own digest comparison is active here. Every fourth machine diverges.
#[test]
fn nodes_detect_divergence_that_replies_hide() {
    let count = AtomicU64::new(0);
    let make = move || {
        let odd = count.fetch_add(1, Ordering::Relaxed) % 4 == 3;
        Adder::new(if odd { Fault::Astray } else { Fault::Nothing })
    };
    let limits = Limits { commands: 40, ..Limits::default() };
    let simulation = Simulation::new(make, draw).limits(limits).linearizable(Adding);
    let failure = simulation.seeds(0..50).run().expect_err("the simulation must catch the fault");
    let words = failure.to_string();
    assert!(words.contains("state diverged") || words.contains("different states"), "{words}");
}

#[test]
fn a_machine_that_panics_is_caught_and_the_slot_is_named() {
    let failure = failure(Fault::Panics).to_string();
    assert!(failure.contains("the tenth"), "{failure}");
}

#[test]
fn a_machine_that_panics_in_a_query_is_caught() {
    let failure = failure(Fault::Asked).to_string();
    assert!(failure.contains("no such question"), "{failure}");
}

#[test]
fn a_machine_that_waits_for_something_outside_is_caught() {
    let failure = failure(Fault::Hangs).to_string();
    assert!(failure.contains("waits for an external event"), "{failure}");
}

#[test]
fn a_machine_that_answers_queries_from_an_old_state_is_caught() {
    let failure = failure(Fault::Remembers).to_string();
    assert!(failure.contains("client replies are consistent with one history"), "{failure}");
}

/// A failure includes its last events, and rerunning the seed reproduces them.
#[test]
#[ignore = "slow"]
fn a_failure_is_replayed_to_the_last_event() {
    let simulation = simulation(Fault::Remembers);
    let failure = simulation.seeds(0..50).run().expect_err("the simulation must fail");
    assert!(failure.trace.to_string().lines().count() >= 50);
    let again = self::simulation(Fault::Remembers);
    let limits = Limits { commands: 40, trace_capacity: Some(60), ..Limits::default() };
    let outcome = again.run_seed(failure.seed, &limits);
    assert_eq!(outcome.violation, Some(failure.violation.clone()));
    assert_eq!(outcome.trace.to_string(), failure.trace.to_string());
}

fn hashes() -> BTreeMap<u64, String> {
    let simulation = simulation(Fault::Nothing);
    let limits = Limits { commands: 40, ..Limits::default() };
    let hash = |seed| (seed, format!("{:032x}", simulation.run_seed(seed, &limits).hash.unwrap()));
    (100..102).map(hash).collect()
}

/// The environment variable that marks the next test's child process.
const CHILD: &str = "PAXOS_SIM_PRINT_HASHES";

#[test]
#[expect(clippy::print_stdout, reason = "a child process tells its parent")]
#[ignore = "slow"]
fn the_same_seed_gives_the_same_run_twice_and_in_another_process() {
    let first = hashes();
    if std::env::var_os(CHILD).is_some() {
        println!("{first:?}");
        return;
    }
    assert_eq!(first, hashes());
    let distinct: std::collections::BTreeSet<_> = first.values().collect();
    assert_eq!(distinct.len(), first.len());
    let name = "sim_machines::the_same_seed_gives_the_same_run_twice_and_in_another_process";
    let child = testkit::command(std::env::current_exe().unwrap())
        .args([name, "--exact", "--include-ignored", "--nocapture"])
        .env(CHILD, "1")
        .output()
        .unwrap();
    let printed = String::from_utf8(child.stdout).unwrap();
    assert!(printed.contains(&format!("{first:?}")), "{printed}");
}
