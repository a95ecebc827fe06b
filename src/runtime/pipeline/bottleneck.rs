//! Tells health whether the state machine is hardly ever idle, and what its work then takes.

use core::time::Duration;

use paxos_core::ids::Time;

use crate::types::metrics::apply_time::Work;

/// The state machine is the bottleneck if it works for this part of a span of this length or more.
const BUSY_PERCENT: u32 = 80;
const SPAN: Duration = Duration::from_secs(2);
/// A bottleneck is reported for this long, unless a later span shows that it has ended.
const LIFETIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Bottleneck {
    /// The start of the current span, and the total of the work then.
    began: Time,
    before: Work,
    /// The commands of the last total.
    commands: u64,
    /// The time per command in the last span, if the state machine was busy in it.
    cost: Option<Duration>,
}

impl Bottleneck {
    /// Takes the total of the work so far. Returns the time per command, if it is the bottleneck.
    pub(crate) fn observe(&mut self, total: Work, now: Time) -> Option<Duration> {
        // A total lacks the batch in progress, so a span ends only with a batch.
        let has_grown = core::mem::replace(&mut self.commands, total.commands) < total.commands;
        if has_grown && now.since(self.began) >= SPAN {
            let work = total.since(self.before);
            let is_busy =
                Duration::from_nanos(work.nanos) * 100 >= now.since(self.began) * BUSY_PERCENT;
            self.cost = is_busy.then(|| Duration::from_nanos(work.nanos / work.commands.max(1)));
            self.began = now;
            self.before = total;
        }
        self.cost.filter(|_| now.since(self.began) <= LIFETIME)
    }
}
