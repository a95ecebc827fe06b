//! Simulations of state machines with command levels, and the report of a failed seed.

use futures::stream::{self, StreamExt as _};
use paxos::sim::linear::{Operation, Outcome};
use paxos::sim::{Answer, HistoryOf, Limits, Question, Rng, Simulation, digest_of};
use paxos::{Batch, Bytes, Slot, SnapshotError, SnapshotStream, StateMachine, async_trait};

/// A command is the level that it needs; its reply counts the commands applied.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Counter {
    count: u64,
    /// Not in the snapshot: the node tells it again after a restore.
    raised: u32,
}

#[async_trait]
impl StateMachine for Counter {
    type Command = u32;
    type Reply = u64;
    type Query = ();
    type Answer = u32;

    async fn apply(&mut self, batch: Batch<u32>) -> Vec<u64> {
        let count = |level| {
            assert!(level <= self.raised, "level {level} is applied before the log is raised");
            self.count += 1;
            self.count
        };
        batch.commands.into_iter().map(count).collect()
    }

    async fn query(&self, (): ()) -> u32 {
        self.raised
    }

    fn level(&self) -> u32 {
        2
    }

    fn level_of(command: &u32) -> u32 {
        *command
    }

    fn raised(&mut self, level: u32) {
        self.raised = level;
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter([Ok(Bytes::copy_from_slice(&self.count.to_le_bytes()))]).boxed())
    }

    async fn restore(&mut self, _: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut bytes = Vec::new();
        while let Some(piece) = from.next().await {
            bytes.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
        }
        *self = Self { count: u64::from_le_bytes(bytes.try_into().unwrap()), raised: 0 };
        Ok(())
    }
}

fn simulation(levels: &'static [u32]) -> Simulation<Counter> {
    let seeds = std::env::var("LEVEL_SEEDS").map_or(16, |seeds| seeds.parse().unwrap());
    Simulation::new(Counter::default, |rng| Question::Command(*rng.pick(levels)))
        .limits(Limits { commands: 40, ..Limits::default() })
        .digest(digest_of)
        .seeds(0..seeds)
}

#[test]
#[ignore = "slow"]
fn the_log_is_raised_when_a_command_needs_it() {
    for levels in [&[1][..], &[0, 1, 2]] {
        let report = simulation(levels).linearizable_as_itself().run().unwrap();
        let totals = report.totals;
        assert!(totals.committed * 3 > totals.commands, "{totals}");
        assert!(totals.endings["of a level too high"] > 0, "{totals}");
    }
}

#[test]
fn a_command_above_the_machines_level_fails_with_the_verdict_first() {
    let failure = simulation(&[3]).run().expect_err("the machine knows level 2").to_string();
    let verdict = failure.lines().next().unwrap();
    assert!(verdict.starts_with("seed 0 failed: "), "{failure}");
    assert!(verdict.contains("level 3 is needed, but `StateMachine::level` is 2"), "{verdict}");
    assert!(failure.lines().count() > 2, "the trace follows: {failure}");
}

#[test]
#[ignore = "slow"]
fn without_a_command_that_needs_it_the_log_is_raised_only_on_request() {
    let is_raised = |simulation: Simulation<Counter>| {
        let never = |history: &HistoryOf<Counter>| {
            let raised = |operation: &Operation<_, _>| {
                matches!(operation.outcome, Outcome::Returned { reply: Answer::Answer(2), .. })
            };
            if history.operations().iter().any(raised) { Err("saw level 2".into()) } else { Ok(()) }
        };
        let failure = simulation.check(never).run().err();
        failure.inspect(|failure| assert!(failure.to_string().contains("saw level 2"))).is_some()
    };
    let mixed = || {
        let draw = |rng: &mut Rng| rng.pick(&[Question::Query(()), Question::Command(0)]).clone();
        Simulation::new(Counter::default, draw).digest(digest_of).seeds(0..4)
    };
    assert!(!is_raised(mixed()));
    assert!(is_raised(mixed().raise_level(2)));
    mixed().raise_level(2).run().unwrap();
}
