//! Finds out what a batch itself costs a state machine, apart from its commands. Rule F6.
//!
//! Short batches keep a slow job out of the log, but would lower the rate of a machine that commits
//! once for each batch. So a machine is taken to be of that kind, until it shows otherwise.

use core::time::Duration;

use paxos_core::ids::Time;

use crate::types::metrics::apply_time::Work;

/// After this, the window grows again, which gives a new comparison. Otherwise a machine whose commits
/// had varied by chance, or whose load has changed, would keep its short batches for good.
const LIFETIME: Duration = Duration::from_secs(1);

/// The mean of a round's batches.
#[derive(Clone, Copy, Debug)]
struct Sample {
    len: u64,
    nanos: u64,
}

#[derive(Debug, Default)]
pub(super) struct BatchCost {
    /// Whether the library calls the application once for each command, so that a batch costs nothing.
    pub(super) is_free: bool,
    /// The round with which the next of another length is compared.
    compared: Option<Sample>,
    /// What the last comparisons showed. One alone may be a quick commit beside a slow one.
    costs: [Option<u64>; 2],
    compared_at: Time,
}

impl BatchCost {
    /// Records a round, and returns the cost in nanoseconds that was last found.
    pub(super) fn observe(&mut self, work: Work, now: Time) -> Option<u64> {
        if self.is_free {
            return Some(0);
        }

        let batches = work.batches.max(1);
        let new = Sample { len: (work.commands / batches).max(1), nanos: work.nanos / batches };
        let old = *self.compared.get_or_insert(new);
        let [short, long] = if old.len < new.len { [old, new] } else { [new, old] };
        // A smaller difference would magnify the noise in the times.
        if long.len * 2 >= short.len * 3 {
            self.compared = Some(new);
            self.compared_at = now;
            self.costs.rotate_left(1);
            self.costs[0] = time_without_commands(short, long);
        }
        self.costs.into_iter().try_fold(0, |most, cost| Some(cost?.max(most)))
    }

    /// Returns whether that cost is recent enough to shorten batches.
    pub(super) fn is_current(&self, now: Time) -> bool {
        self.is_free || now.since(self.compared_at) < LIFETIME
    }
}

/// Extends the line through two samples to a batch without commands.
fn time_without_commands(short: Sample, long: Sample) -> Option<u64> {
    let each = long.nanos.saturating_sub(short.nanos) / (long.len - short.len);
    let commands = each.saturating_mul(short.len);
    // No line fits if the short batch was far too quick, as when it changed nothing and was not committed.
    (commands / 2 <= short.nanos).then(|| short.nanos.saturating_sub(commands))
}
