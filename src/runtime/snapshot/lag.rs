//! Observes whether a state machine catches up with the log. Does no I/O.
//!
//! The slots of a backlog may be slower than those that arrive meanwhile, so their pace says nothing
//! about whether it will end. Only the pace after them does.

use core::time::Duration;

use paxos_core::ids::Slot;

/// The time since the state machine last had nothing to apply.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// The end of the backlog that it began with.
    goal: Slot,
    /// The time that commands have taken in it.
    spent: Duration,
    /// The applied slot, the committed one and `spent`, at the start of the current period.
    start: Option<(Slot, Slot, Duration)>,
    work: Duration,
}

impl Lag {
    /// Returns how long the backlog takes at the pace of a period that has just ended, if it has hardly
    /// shrunk in it, or the replica `is_new`. `work` is the time that all commands have taken, and
    /// `period` the part of it that makes a period.
    #[inline]
    pub(crate) fn observe(
        &mut self,
        applied: Slot,
        committed: Slot,
        work: Duration,
        period: Duration,
        is_new: bool,
    ) -> Option<Duration> {
        let step = work.saturating_sub(core::mem::replace(&mut self.work, work));
        if applied >= committed {
            *self = Self { work, ..Self::default() };
            return None;
        }

        // After a start, the replica is still fetching what it has missed.
        if self.spent < period / 4 {
            self.goal = committed;
        }
        // One stalled batch says nothing about the slots that have queued up behind it.
        self.spent += step.min(period / 2);
        if applied < self.goal && !is_new {
            return None;
        }

        let now = (applied, committed, self.spent);
        let (first, known, began) = *self.start.get_or_insert(now);
        let took = self.spent.checked_sub(began).filter(|took| *took >= period)?;
        self.start = Some(now);

        let [done, added, left] = [(applied, first), (committed, known), (committed, applied)]
            .map(|(to, from)| u32::try_from(to.distance_from(from)).unwrap_or(u32::MAX));
        took.saturating_mul(left)
            .checked_div(done)
            .filter(|_| is_new || added > done - done.div_ceil(4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds reported for these steps of applied slot, committed slot and seconds of work.
    fn reports(is_new: bool, steps: &[(u64, u64, u64)]) -> Vec<u64> {
        let mut lag = Lag::default();
        let observe = |&(applied, committed, work): &(u64, u64, u64)| {
            let [work, period] = [work, 4].map(Duration::from_secs);
            lag.observe(Slot::new(applied), Slot::new(committed), work, period, is_new)
        };
        steps.iter().filter_map(observe).map(|backlog| backlog.as_secs()).collect()
    }

    #[test]
    fn only_a_whole_period_of_several_batches_gives_a_pace() {
        assert_eq!(reports(true, &[(50, 200, 0), (60, 210, 2), (70, 220, 4), (80, 230, 6)]), [30]);
        assert!(reports(true, &[(50, 51, 0), (51, 9000, 60), (5000, 9000, 61)]).is_empty());
        assert!(reports(true, &[(50, 200, 0), (60, 60, 2), (70, 220, 4)]).is_empty());
    }

    #[test]
    fn only_a_backlog_that_outlasts_its_first_slots_and_hardly_shrinks_is_reported() {
        let first_report = |added: u64| {
            let steps: Vec<_> = (0..60).map(|at| (at * 10, 200 + at * added, at)).collect();
            (0..60).find(|last| !reports(false, &steps[..=*last]).is_empty())
        };

        assert_eq!([0, 7, 8, 30].map(first_report), [None, None, Some(25), Some(27)]);
    }
}
