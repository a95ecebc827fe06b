//! Keeps the last ten minutes of each member's activity, and adds them up, without I/O.
//!
//! # Invariants
//!
//! - Only the process that did a piece of work counts it: the leader a command, the winner an
//!   election. A replica that replays the log or catches up adds nothing.
//! - Each run of a process has its own share, which the other members keep after it has ended.
//! - Shares carry ages, so no clocks are compared.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::low_level::host::Host;
use crate::operations::admin::Activity;
use crate::service::protocol::own_report::{Run, Share};
use crate::types::metrics::histogram::quantile;

const PERIODS: u32 = 120;
const PERIOD_MS: i64 = Activity::PERIOD.as_millis() as i64;
const SPAN_MS: i64 = PERIOD_MS * PERIODS as i64;
/// An update repeats this many finished periods, because a member may have missed their ends.
const REPEATED_PERIODS: u32 = 2;
/// A run that nobody has heard for this long may be unable to send its share itself.
const SILENCE_MS: i64 = 3000;
/// Members see an election up to this long after its winner has counted it.
const SIGHTING_DELAY: Duration = Duration::from_secs(2);
/// The most shares of other runs that a message passes on.
const PASSED_ON_MAX: usize = 16;

/// The activity of a host's current groups since they started, and the histogram of their commit times.
#[derive(Default)]
pub(super) struct Totals(Activity, Vec<u64>);

impl Totals {
    pub(super) fn of(host: &Host) -> Self {
        let rounds = host.resources().meters.round.snapshot();
        let mut totals =
            Activity { commits: rounds.count, commit_us: rounds.sum / 1000, ..Activity::default() };

        for (_, node) in host.nodes() {
            totals.proposed += node.meters().commands_proposed.get();
            totals.reads += node.meters().reads.get();
            totals.elections += node.published(|published| published.core.elections_won);
        }
        Self(totals, host.resources().meters.round.counts())
    }

    /// A total falls when a group leaves the host, which counts as no activity.
    fn since(&self, Self(before, earlier_counts): &Self) -> Activity {
        let Self(now, counts) = self;
        let mut counts = counts.clone();
        for (count, earlier) in counts.iter_mut().zip(earlier_counts) {
            *count = count.saturating_sub(*earlier);
        }
        let commits: u64 = counts.iter().sum();

        Activity {
            proposed: now.proposed.saturating_sub(before.proposed),
            // Release 0.1.8 charts the larger of the two.
            applied: 0,
            reads: now.reads.saturating_sub(before.reads),
            commits: now.commits.saturating_sub(before.commits),
            commit_us: now.commit_us.saturating_sub(before.commit_us),
            commit_p99_us: (commits > 0).then(|| quantile(&counts, commits, 99) / 1000),
            elections: now.elections.saturating_sub(before.elections),
        }
    }
}

/// One run's activity. Times are milliseconds since this node's start, and negative before it.
#[derive(Default)]
struct Kept {
    began: i64,
    measured: i64,
    periods: BTreeMap<u32, Activity>,
}

impl Kept {
    fn end_of(began: i64, period: u32) -> i64 {
        began.saturating_add((i64::from(period) + 1) * PERIOD_MS)
    }

    fn forget_old_periods(&mut self, now: i64) {
        let kept = now - SPAN_MS..now + 2 * PERIOD_MS;
        self.periods.retain(|period, _| kept.contains(&Self::end_of(self.began, *period)));
    }

    fn share(&self, run: Run, first: u32, now: i64) -> Share {
        Share {
            run,
            age_ms: now.saturating_sub(self.began),
            silence_ms: now.saturating_sub(self.measured),
            is_whole: first == 0,
            periods: self.periods.range(first..).map(|(number, of)| (*number, *of)).collect(),
        }
    }
}

/// Each `now` is the time since this node's start.
#[derive(Default)]
pub(super) struct History {
    /// The number of the unfinished period, and the totals at its start.
    open: u32,
    at_start: Totals,
    own: Kept,
    others: BTreeMap<Run, Kept>,
}

fn millis(time: Duration) -> i64 {
    time.as_millis() as i64
}

impl History {
    /// Brings the unfinished period up to date, and ends it if its time is over.
    pub(super) fn record(&mut self, totals: Totals, now: Duration) {
        let current = place_of(now) as u32;
        let now = millis(now);
        let activity = totals.since(&self.at_start);
        if activity != Activity::default() {
            self.own.periods.insert(self.open, activity);
        }
        self.own.measured = now;

        if current > self.open {
            self.open = current;
            self.at_start = totals;
            self.own.forget_old_periods(now);
            self.others.retain(|_, kept| kept.measured > now - SPAN_MS);
        }
    }

    /// Returns this node's finished periods, oldest first.
    pub(super) fn own_periods(&self) -> Vec<Activity> {
        let numbers = self.open.saturating_sub(PERIODS)..self.open;
        numbers.map(|number| self.own.periods.get(&number).copied().unwrap_or_default()).collect()
    }

    /// Returns this node's share, or only its newest periods.
    pub(super) fn own_share(&self, run: Run, is_whole: bool) -> Share {
        let first = if is_whole { 0 } else { self.open.saturating_sub(REPEATED_PERIODS) };
        self.own.share(run, first, self.own.measured)
    }

    /// Returns the shares that `asker` cannot get from their own runs.
    pub(super) fn ended_shares(&self, asker: Run, now: Duration) -> Vec<Share> {
        let now = millis(now);
        let ended = self.others.iter().filter(|(run, kept)| {
            let has_ended = run.replica == asker.replica || kept.measured < now - SILENCE_MS;
            has_ended && **run != asker && !kept.periods.is_empty()
        });
        ended.map(|(run, kept)| kept.share(*run, 0, now)).take(PASSED_ON_MAX).collect()
    }

    /// Keeps another run's share, unless a later one is known.
    pub(super) fn keep(&mut self, share: Share, now: Duration) {
        let now = millis(now);
        let measured = now.saturating_sub(share.silence_ms.max(0));
        let kept = self.others.entry(share.run).or_insert(Kept { measured, ..Kept::default() });
        if measured < kept.measured {
            return;
        }

        if share.is_whole {
            kept.periods.clear();
        }
        kept.periods.extend(share.periods);
        kept.began = now.saturating_sub(share.age_ms);
        kept.measured = measured;
        kept.forget_old_periods(now);
    }

    /// Adds up the finished periods of all runs, oldest first. `elections` are the ages of those
    /// that the members list, newest first.
    pub(super) fn sum(&self, elections: &[Duration], now: Duration) -> Vec<Activity> {
        let now = millis(now);
        let runs = || self.others.values().chain([&self.own]);
        let began = runs().map(|kept| kept.began).min().unwrap_or_default();
        let length = (now.saturating_sub(began) / PERIOD_MS).min(PERIODS.into());
        let mut newest_first = vec![Activity::default(); usize::try_from(length).unwrap_or(0)];

        for kept in runs() {
            for (number, period) in &kept.periods {
                let age = u64::try_from(now.saturating_sub(Kept::end_of(kept.began, *number)));
                let place = age.map(|age| place_of(Duration::from_millis(age)));
                if let Some(sum) = place.ok().and_then(|place| newest_first.get_mut(place)) {
                    add(sum, period);
                }
            }
        }

        add_uncounted(&mut newest_first, elections);
        newest_first.reverse();
        newest_first
    }
}

fn place_of(age: Duration) -> usize {
    (age.as_secs() / Activity::PERIOD.as_secs()) as usize
}

fn add(sum: &mut Activity, period: &Activity) {
    sum.proposed = sum.proposed.saturating_add(period.proposed);
    sum.applied = sum.proposed;
    sum.reads = sum.reads.saturating_add(period.reads);
    sum.commits = sum.commits.saturating_add(period.commits);
    sum.commit_us = sum.commit_us.saturating_add(period.commit_us);
    sum.commit_p99_us = sum.commit_p99_us.max(period.commit_p99_us);
    sum.elections = sum.elections.saturating_add(period.elections);
}

/// Adds each listed election whose period has not ended, or whose winner's share is lost.
fn add_uncounted(newest_first: &mut Vec<Activity>, elections: &[Duration]) {
    for (later, age) in (0..).zip(elections.iter().copied()) {
        let place = place_of(age);
        if place >= PERIODS as usize {
            break;
        }

        let since = newest_first.iter().take(place_of(age + SIGHTING_DELAY) + 1);
        if since.map(|period| period.elections).fold(0, u64::saturating_add) <= later {
            newest_first.resize(newest_first.len().max(place + 1), Activity::default());
            newest_first[place].elections += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::{Incarnation, ReplicaId};

    use super::*;
    use crate::types::metrics::Histogram;

    const SECOND: Duration = Duration::from_secs(1);

    fn run(replica: u16, boot: u32) -> Run {
        Run { replica: ReplicaId::new(replica), life: Incarnation::new(boot, 0) }
    }

    fn proposing(proposed: u64) -> Activity {
        Activity { proposed, ..Activity::default() }
    }

    fn commands(history: &History, second: u32) -> Vec<u64> {
        history.sum(&[], SECOND * second).iter().map(|period| period.proposed).collect()
    }

    #[test]
    fn p99_covers_one_period_and_is_absent_without_commits() {
        let times = Histogram::new(&[]);
        let mut history = History::default();
        for (period, millis) in (1..).zip([&[1_u64, 9][..], &[2], &[]]) {
            for time in millis {
                times.record(time * 1_000_000_u64);
            }
            history.record(Totals(Activity::default(), times.counts()), Activity::PERIOD * period);
        }

        let millis = history.own_periods().into_iter().map(|of| Some(of.commit_p99_us? / 1000));
        assert_eq!(millis.collect::<Vec<_>>(), [Some(9), Some(2), None]);
    }

    #[test]
    fn history_keeps_the_differences_of_ten_minutes() {
        let mut history = History::default();
        for period in 0..200_u32 {
            let totals = Totals(proposing(u64::from(period * period)), Vec::new());
            history.record(totals, Activity::PERIOD * period);
        }

        let periods = history.own_periods();
        assert_eq!(periods.len(), 120);
        assert_eq!(periods[119], proposing(199 * 199 - 198 * 198));
    }

    #[test]
    fn share_of_an_ended_run_keeps_its_place_in_time_and_reaches_the_next_run() {
        let mut leader = History::default();
        let mut witness = History::default();
        for second in 1..=22_u32 {
            leader.record(Totals(proposing(second.into()), Vec::new()), SECOND * second);
            witness.keep(leader.own_share(run(1, 1), false), SECOND * second);
        }
        assert_eq!(commands(&witness, 22), [5, 5, 5, 5]);
        assert_eq!(commands(&witness, 30), [5, 5, 5, 5, 2, 0]);

        let mut restarted = History::default();
        for share in witness.ended_shares(run(1, 2), SECOND * 23) {
            restarted.keep(share, Duration::ZERO);
        }
        assert_eq!(commands(&restarted, 7), commands(&witness, 30));
    }

    #[test]
    fn listed_election_counts_once_with_or_without_its_winners_share() {
        let won = Activity { elections: 1, ..Activity::default() };
        let mut history = History::default();
        let periods = BTreeMap::from([(0, won)]);
        let share =
            Share { run: run(2, 1), age_ms: 2 * PERIOD_MS, silence_ms: 0, is_whole: true, periods };
        history.keep(share, Duration::ZERO);

        let sum = history.sum(&[1, 8, 21, 700].map(Duration::from_secs), Duration::ZERO);
        assert_eq!(sum.iter().map(|of| of.elections).collect::<Vec<_>>(), [1, 0, 0, 1, 1]);
    }
}
