//! Keeps the last ten minutes of a node's activity, and adds up those of all members.

use core::time::Duration;
use std::collections::VecDeque;

use crate::low_level::host::Host;
use crate::operations::admin::Activity;
use crate::types::metrics::histogram::quantile;

pub(super) const SPAN: Duration = Duration::from_secs(600);
const PERIODS: usize = (SPAN.as_secs() / Activity::PERIOD.as_secs()) as usize;

/// The activity of a host's current groups since they started, and the histogram of their commit times.
#[derive(Default)]
pub(super) struct Totals(Activity, Vec<u64>);

impl Totals {
    pub(super) fn of(host: &Host) -> Self {
        let rounds = host.resources().meters.round.snapshot();
        let mut totals =
            Activity { commits: rounds.count, commit_us: rounds.sum / 1000, ..Activity::default() };

        for (_, shared) in host.started() {
            totals.proposed += shared.meters.commands_proposed.get();
            totals.applied += shared.meters.commands_applied.get();
            totals.reads += shared.meters.reads.get();
            totals.elections += shared.published(|published| published.core.elections_won);
        }
        Self(totals, host.resources().meters.round.counts())
    }
}

#[derive(Default)]
pub(super) struct History {
    last: Option<Activity>,
    last_counts: Vec<u64>,
    periods: VecDeque<Activity>,
}

impl History {
    /// Ends a period. A total falls when a group leaves the host, which counts as no activity.
    pub(super) fn record(&mut self, Totals(now, mut counts): Totals) {
        let earlier = core::mem::replace(&mut self.last_counts, counts.clone());
        for (count, earlier) in counts.iter_mut().zip(earlier) {
            *count = count.saturating_sub(earlier);
        }
        let commits: u64 = counts.iter().sum();

        let Some(before) = self.last.replace(now) else { return };
        if self.periods.len() == PERIODS {
            self.periods.pop_front();
        }

        // A node that starts applies its log again, which is no new work for the cluster.
        let is_replay = before.applied == 0;
        self.periods.push_back(Activity {
            proposed: now.proposed.saturating_sub(before.proposed),
            applied: if is_replay { 0 } else { now.applied.saturating_sub(before.applied) },
            reads: now.reads.saturating_sub(before.reads),
            commits: now.commits.saturating_sub(before.commits),
            commit_us: now.commit_us.saturating_sub(before.commit_us),
            commit_p99_us: (commits > 0).then(|| quantile(&counts, commits, 99) / 1000),
            elections: now.elections.saturating_sub(before.elections),
        });
    }

    pub(super) fn periods(&self) -> Vec<Activity> {
        self.periods.iter().copied().collect()
    }
}

/// Adds up histories, each given with its age. They are aligned at their ends, so no clock is compared.
pub(super) fn merge<'a>(
    histories: impl Iterator<Item = (Duration, &'a [Activity])>,
) -> Vec<Activity> {
    let mut newest_first = Vec::new();
    for (age, periods) in histories {
        let missed = (age.as_secs() / Activity::PERIOD.as_secs()) as usize;
        let length = (missed + periods.len()).clamp(newest_first.len(), PERIODS);
        newest_first.resize(length, Activity::default());

        for (sum, period) in newest_first.iter_mut().skip(missed).zip(periods.iter().rev()) {
            sum.proposed = sum.proposed.saturating_add(period.proposed);
            sum.applied = sum.applied.max(period.applied);
            sum.reads = sum.reads.saturating_add(period.reads);
            sum.commits = sum.commits.saturating_add(period.commits);
            sum.commit_us = sum.commit_us.saturating_add(period.commit_us);
            sum.commit_p99_us = sum.commit_p99_us.max(period.commit_p99_us);
            sum.elections = sum.elections.saturating_add(period.elections);
        }
    }

    newest_first.reverse();
    newest_first
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::metrics::Histogram;

    fn proposing(proposed: u64) -> Activity {
        Activity { proposed, ..Activity::default() }
    }

    #[test]
    fn p99_covers_one_period_and_is_absent_without_commits() {
        let times = Histogram::new(&[]);
        let mut history = History::default();
        for millis in [&[0_u64][..], &[1_u64, 9], &[2], &[]] {
            for time in millis {
                times.record(time * 1_000_000_u64);
            }
            history.record(Totals(Activity::default(), times.counts()));
        }

        let millis = history.periods.iter().map(|period| Some(period.commit_p99_us? / 1000));
        assert_eq!(millis.collect::<Vec<_>>(), [Some(9), Some(2), None]);
    }

    #[test]
    fn history_keeps_the_differences_of_ten_minutes() {
        let mut history = History::default();
        for period in 0..200 {
            history.record(Totals(proposing(period * period), Vec::new()));
        }

        let periods = history.periods();
        assert_eq!(periods.len(), 120);
        assert_eq!(periods[119], proposing(199 * 199 - 198 * 198));
    }

    #[test]
    fn history_of_a_dead_member_keeps_its_place_in_time() {
        let running = [0, 0, 5].map(proposing);
        let dead = [1, 2, 3].map(proposing);
        let merged =
            merge([(Duration::ZERO, &running[..]), (Activity::PERIOD * 2, &dead)].into_iter());
        assert_eq!(merged, [1, 2, 3, 0, 5].map(proposing));
    }
}
