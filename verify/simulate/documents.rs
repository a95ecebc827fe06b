//! The application of `--on-disk`: a few documents in tables, some of them longer than a page,
//! and some with a timer.

use std::time::{Duration, SystemTime};

use paxos::Context;
use paxos::sim::Rng;
use paxos::tables::{AnyIndex, AnyTable, Index, Table, TableApp, Transaction, View};
use serde::{Deserialize, Serialize};

const TEXTS: Table<u64, String> = Table::new("texts");
/// The number of times that each document was written.
const VERSIONS: Table<u64, u64> = Table::new("versions");
/// The time at which a document is to be removed.
const DEADLINES: Table<u64, SystemTime> = Table::new("deadlines");
const BY_DEADLINE: Index<SystemTime, u64, SystemTime> =
    Index::new("by_deadline", DEADLINES, |at| *at);

/// Few, so that a short absence misses more log than the state is worth.
const DOCUMENTS: u64 = 10;

pub(crate) struct Documents;

#[derive(Clone, Deserialize, Serialize)]
pub(crate) enum Command {
    Put {
        id: u64,
        text: String,
    },
    /// Fails after its first write if the target exists.
    Rename {
        from: u64,
        to: u64,
    },
    /// Sets or moves the deadline.
    RemoveLater {
        id: u64,
        millis: u64,
    },
    Expire {
        id: u64,
    },
}

impl TableApp for Documents {
    type Command = Command;
    /// The text that was replaced.
    type Reply = Option<String>;
    /// The document that is missing, or in the way.
    type Error = u64;

    const TABLES: &[&dyn AnyTable] = &[&TEXTS, &VERSIONS, &DEADLINES];
    const INDEXES: &[&dyn AnyIndex] = &[&BY_DEADLINE];

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<Option<String>, u64> {
        let (id, text) = match command {
            Command::Put { id, text } => (id, text),
            Command::Rename { from, to } => {
                let text = tx.remove(TEXTS, &from).ok_or(from)?;
                if tx.contains(TEXTS, &to) {
                    return Err(to);
                }
                (to, text)
            }
            Command::RemoveLater { id, millis } => {
                tx.insert(DEADLINES, &id, &(cx.now() + Duration::from_millis(millis)));
                return Ok(None);
            }
            Command::Expire { id } => {
                tx.remove(DEADLINES, &id);
                return Ok(tx.remove(TEXTS, &id));
            }
        };

        let replaced = tx.get(TEXTS, &id);
        let version = tx.get(VERSIONS, &id).unwrap_or(0) + 1;
        tx.insert(TEXTS, &id, &text);
        tx.insert(VERSIONS, &id, &version);
        Ok(replaced)
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Command)> {
        let ((due, id), _) = view.index(BY_DEADLINE).range(..).next()?;
        Some((due, Command::Expire { id }))
    }
}

pub(crate) fn draw(rng: &mut Rng) -> Command {
    let id = rng.below(DOCUMENTS);
    if rng.chance(150) {
        return Command::RemoveLater { id, millis: *rng.pick(&[0, 20, 500, 3000, 20_000]) };
    }
    if rng.chance(250) {
        return Command::Rename { from: id, to: rng.below(DOCUMENTS + 2) };
    }

    let words = *rng.pick(&[1, 10, 60, 300]);
    Command::Put { id, text: format!("{:016x}", rng.bits()).repeat(words) }
}

#[cfg(test)]
mod tests {
    use paxos::sim::cluster::{Action, ClusterSimulation, Options};
    use paxos::sim::{Question, Simulation};

    use super::*;

    #[test]
    #[ignore = "long: a whole seed, twice"]
    fn tables_survive_the_operator() {
        let simulation = Simulation::for_tables(Documents, |rng| Question::Command(draw(rng)));
        let report = simulation.with_operator().seeds(0..1).run().expect("the seed passes");
        assert!(report.operator_actions > 0);
    }

    #[test]
    #[ignore = "slow"]
    fn copy_is_interrupted_and_damage_is_found() {
        let simulation = ClusterSimulation::for_tables::<Documents>(|rng| Some(draw(rng)));
        for action in [Action::InterruptCopy, Action::DamageState] {
            let mut options = Options::default();
            options.actions = vec![action];
            options.steps = Some(vec![1]);

            let completes = |seed| {
                let outcome = simulation.run_seed(seed, &options);
                assert!(outcome.broken.is_none(), "{outcome}");
                outcome.coverage.steps.get(&action).is_some_and(|ends| ends.completed > 0)
            };
            assert!((3..20).any(completes), "{action} never takes effect");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn command_that_one_node_has_answered_stands_although_the_others_panic() {
        let simulation = ClusterSimulation::for_tables::<Documents>(|rng| Some(draw(rng)));
        let mut options = Options::default();
        options.actions = vec![Action::FaultyRelease];
        options.has_slow_spells = false;

        let arises = |seed| {
            let outcome = simulation.run_seed(seed, &options);
            assert!(outcome.broken.is_none(), "{outcome}");
            outcome.coverage.steps[&Action::FaultyRelease].completed > 0
                && outcome.journal.iter().any(|line| line.contains("is stuck at a panic"))
        };
        // Each has three nodes and one group.
        assert!([47, 3, 60].into_iter().any(arises), "no node waits for the one that has answered");
    }

    #[test]
    #[ignore = "slow"]
    fn replay_of_a_stricter_correction_does_not_replace_the_tables_that_panic() {
        let simulation = ClusterSimulation::for_tables::<Documents>(|rng| Some(draw(rng)));
        let mut options = Options::default();
        options.actions = vec![Action::StrictCorrection];
        options.has_slow_spells = false;

        // The correction starts on a node that was down.
        let outcome = simulation.run_seed(2, &options);
        assert!(outcome.broken.is_none(), "{outcome}");
        assert_eq!(outcome.coverage.steps[&Action::StrictCorrection].completed, 1);
    }

    #[test]
    #[ignore = "slow"]
    fn nothing_that_a_node_has_shown_is_undone_in_a_rollout_without_its_level() {
        let simulation = ClusterSimulation::for_tables::<Documents>(|rng| Some(draw(rng)));
        let mut options = Options::default();
        options.actions = vec![Action::ForgottenLevel];

        let completed = |seed| {
            let outcome = simulation.run_seed(seed, &options);
            assert!(outcome.broken.is_none(), "{outcome}");
            outcome.coverage.steps.get(&Action::ForgottenLevel).map_or(0, |ends| ends.completed)
        };
        assert!((0..8).map(completed).sum::<u64>() >= 3);
    }
}
