//! The result of one seed.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::sim::{Invariant, Violation};

use super::plan::Action;
use crate::sim::Failure;

/// An invariant of the cluster simulator.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Check {
    /// No acknowledged write is lost, unless the operator gave it up.
    Writes,
    /// Replies and states equal those of a reference copy of the app.
    Answers,
    /// Of two clusters in contact, the rules leave one, or health names both.
    OneCluster,
    /// The library never deletes the last copy of a write, or the last backup.
    LastCopy,
    /// After the faults the cluster serves, or health names a remedy that works.
    Remedies,
    /// After the faults, backups are taken and pruned again.
    Backups,
    /// The same seed gives the same trace.
    Repeatable,
    /// No process panics, spins, or uses a file in a way that Windows refuses.
    NoPanic,
    /// Slow nodes and links delay commits and failovers only if the nearest quorum needs them.
    Speed,
    /// Every call ends by its timeout, whatever the nodes are doing.
    Deadlines,
    /// Without a fault, slow work repeats no query, starts no election and fails no liveness probe,
    /// and a burst of it stops no node for long.
    SlowWork,
    /// A change feed has exactly the commands that the state has applied, or ends with an error.
    /// A watch has exactly the rows of the state at its position.
    Feeds,
}

impl Check {
    pub(super) fn broken(self, class: impl Into<String>, detail: impl fmt::Display) -> Broken {
        Broken { check: self, class: class.into(), detail: detail.to_string() }
    }
}

/// A broken invariant.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Broken {
    /// The invariant.
    pub check: Check,
    /// A summary without ids, by which failures can be grouped.
    pub class: String,
    /// The nodes and writes concerned.
    pub detail: String,
}

/// How often one kind of step ended in each way.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Ends {
    /// It did all that it was meant to do.
    pub completed: u64,
    /// It was cut short, refused, or not finished when the operator moved on.
    pub interrupted: u64,
}

/// What one or several seeds have reached.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Coverage {
    /// The steps that applied to their cluster.
    pub steps: BTreeMap<Action, Ends>,
    /// The remedies that were applied, as `problem: remedy`.
    pub remedies: BTreeMap<String, u64>,
    /// The acknowledged writes.
    pub writes: u64,
    /// The events of a change feed and the copies of a watch that were compared with a state.
    pub events: u64,
    /// The simulated time.
    pub time: Duration,
}

impl Coverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (action, ends) in &other.steps {
            let own = self.steps.entry(*action).or_default();
            own.completed += ends.completed;
            own.interrupted += ends.interrupted;
        }
        for (remedy, count) in &other.remedies {
            *self.remedies.entry(remedy.clone()).or_default() += count;
        }
        self.writes += other.writes;
        self.events += other.events;
        self.time += other.time;
    }

    /// Returns the number of the operator's procedures, without faults and remedies.
    pub fn operator_actions(&self) -> u64 {
        let procedures = self.steps.iter().filter(|(action, _)| !action.is_fault());
        procedures.map(|(_, ends)| ends.completed + ends.interrupted).sum()
    }

    /// Lists the steps that never completed, and the procedures that were never interrupted. The
    /// steps for tables count only if they were tried.
    pub fn missing(&self) -> Vec<String> {
        let mut missing = Vec::new();
        let is_expected =
            |action: &Action| !action.needs_tables() || self.steps.contains_key(action);
        for action in Action::all().filter(is_expected) {
            let ends = self.steps.get(&action).copied().unwrap_or_default();
            if ends.completed == 0 {
                missing.push(format!("{action} completed"));
            }
            if ends.interrupted == 0 && !action.is_fault() && !action.is_exclusive() {
                missing.push(format!("{action} interrupted"));
            }
        }
        missing
    }
}

/// The result of one seed. It displays as the failure, if any, and the operator's steps.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The first invariant that was broken.
    pub broken: Option<Broken>,
    /// The numbers of the steps that were run, for [`super::Options::steps`].
    pub steps: Vec<usize>,
    /// What the operator did and saw, one line each.
    pub journal: Vec<String>,
    /// A hash of all events.
    pub hash: u64,
    /// The steps, faults and socket writes, one line each, if [`super::Options::keeps_events`] is set.
    pub events: Vec<String>,
    /// What the seed has reached.
    pub coverage: Coverage,
}

impl Outcome {
    /// Fails the seed unless another run of it had the same events. See [`super::IS_REPEATABLE`].
    pub fn check_repeated(&mut self, other_events: &[String]) {
        if self.events == other_events {
            return;
        }

        let index =
            self.events.iter().zip(other_events).take_while(|(own, other)| own == other).count();
        let own = self.events.get(index).map_or("the end", |event| event.trim_start());
        let other = other_events.get(index).map_or("the end", |event| event.trim_start());
        let detail = format!("event {} is `{own}` in one, and `{other}` in the other", index + 1);
        // This replaces any other failure, which could not be replayed.
        self.broken = Some(Check::Repeatable.broken("two runs differ", detail));
    }

    /// Describes the failure for the test that is running.
    pub(crate) fn failure(&self) -> Option<Box<Failure>> {
        let Broken { check, class, detail } = self.broken.as_ref()?;
        let invariant = match check {
            Check::Writes
            | Check::Answers
            | Check::Feeds
            | Check::OneCluster
            | Check::Repeatable => Invariant::Answers,
            Check::LastCopy => Invariant::ChosenStable,
            Check::Remedies
            | Check::Backups
            | Check::Speed
            | Check::Deadlines
            | Check::SlowWork => Invariant::Progress,
            Check::NoPanic => Invariant::NoPanic,
        };
        let violation = Violation { invariant, detail: self.to_string() };
        let cause = format!("with the operator, {class}: {detail}");
        Some(Box::new(Failure::new(self.seed, violation, &cause, &self.journal)))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Broken { class, detail, .. }) = &self.broken {
            writeln!(f, "{class}: {detail}")?;
        }
        writeln!(f, "the operator's steps:")?;
        self.journal.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        if !super::IS_REPEATABLE {
            writeln!(
                f,
                "this build lacks `--cfg tokio_unstable`, so a seed may not replay exactly"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_of_two_runs_names_the_first_event_that_differs() {
        let events = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        let detail = |other| {
            let mut outcome = Outcome { events: events("abc"), ..Outcome::default() };
            outcome.check_repeated(&events(other));
            outcome.broken.map_or_default(|broken| broken.detail)
        };

        assert_eq!(detail("abc"), "");
        assert_eq!(detail("axy"), "event 2 is `b` in one, and `x` in the other");
        assert_eq!(detail("ab"), "event 3 is `c` in one, and `the end` in the other");
    }
}
