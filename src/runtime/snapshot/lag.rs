//! Observes how fast a state machine works off its backlog. Does no I/O.

use core::time::Duration;

use paxos_core::ids::Slot;

/// The current period of observation. It ends whenever the state machine has nothing left to apply.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// The applied slot at its start.
    first: Option<Slot>,
    /// The time that commands have taken in it.
    spent: Duration,
    work: Duration,
}

impl Lag {
    /// Returns how long the backlog takes at the pace of a period that has just ended. `work` is the
    /// time that all commands have taken, and `period` the part of it that makes a period.
    #[inline]
    pub(crate) fn observe(
        &mut self,
        applied: Slot,
        committed: Slot,
        work: Duration,
        period: Duration,
    ) -> Option<Duration> {
        let step = work.saturating_sub(core::mem::replace(&mut self.work, work));
        let Some(first) = self.first.filter(|_| applied < committed) else {
            *self = Self { first: Some(applied), spent: Duration::ZERO, work };
            return None;
        };

        // One stalled batch says nothing about the slots that have queued up behind it.
        self.spent += step.min(period / 2);
        if self.spent < period {
            return None;
        }

        self.first = Some(applied);
        let done = u32::try_from(applied.distance_from(first)).unwrap_or(u32::MAX);
        let left = u32::try_from(committed.distance_from(applied)).unwrap_or(u32::MAX);
        core::mem::take(&mut self.spent).saturating_mul(left).checked_div(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds reported for these steps of applied slot, committed slot and seconds of work.
    fn reports(steps: &[(u64, u64, u64)]) -> Vec<u64> {
        let mut lag = Lag::default();
        let observe = |&(applied, committed, work): &(u64, u64, u64)| {
            let [work, period] = [work, 4].map(Duration::from_secs);
            lag.observe(Slot::new(applied), Slot::new(committed), work, period)
        };
        steps.iter().filter_map(observe).map(|backlog| backlog.as_secs()).collect()
    }

    #[test]
    fn only_a_whole_period_of_several_batches_gives_a_pace() {
        assert_eq!(reports(&[(50, 200, 0), (60, 210, 2), (70, 220, 4), (80, 230, 6)]), [30]);
        assert!(reports(&[(50, 51, 0), (51, 9000, 60), (5000, 9000, 61)]).is_empty());
        assert!(reports(&[(50, 200, 0), (60, 60, 2), (70, 220, 4)]).is_empty());
    }
}
