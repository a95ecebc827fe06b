//! Decides when replaying the log would take so long that a snapshot is due. Does no I/O.
//!
//! Such an *interim* snapshot only shortens a start. The log is kept as if it had not been made, so
//! command streams, disputes and a replay with other code still find their commands. Rule N17.
//!
//! # Invariants
//!
//! - Interim snapshots take at most one part in [`REPLAYS_PER_SNAPSHOT`] of the time that commands take,
//!   if each takes as long as the one before it, and no peer asks for one.

use core::time::Duration;

use paxos_core::ids::{Slot, Time};

use crate::runtime::history::InterimSlots;
use crate::types::options::NodeOptions;

/// A shorter replay is not worth a snapshot, however small the state is.
const REPLAY_MIN: Duration = Duration::from_secs(3);
/// A snapshot is written and then restored, and is made whether or not the node ever restarts.
const REPLAYS_PER_SNAPSHOT: u32 = 10;

/// The snapshot in progress.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    is_interim: bool,
    began: Time,
    captured: Time,
    /// The time that commands had taken when it began, and when the apply task got to it.
    work_before: Duration,
    work_included: Duration,
}

/// Compares the time of a replay with that of a snapshot. Its `work` arguments are the time that all
/// commands have taken since the start.
#[derive(Debug, Default)]
pub(crate) struct Interim {
    pub(crate) slots: Option<InterimSlots>,
    /// The slot of a stored interim snapshot that this start has passed over, until it is replaced.
    pub(crate) superseded: Option<Slot>,
    /// The part of the work that the newest snapshot includes.
    work_included: Duration,
    /// The time of the last snapshot.
    took: Duration,
    attempt: Option<Attempt>,
    /// Whether a peer waits for a newer snapshot than the last. Rule N18.
    pub(crate) is_wanted: bool,
}

impl Interim {
    pub(crate) fn new(slots: Option<InterimSlots>, superseded: Option<Slot>) -> Self {
        Self { slots, superseded, ..Self::default() }
    }

    /// Returns the slot that stands for the snapshot of `slot` wherever the log's size is decided.
    pub(crate) fn base_of(&self, slot: Slot) -> Slot {
        self.slots.filter(|slots| slots.contains(slot)).map_or(slot, |slots| slots.base)
    }

    /// Returns whether a snapshot is due. `image_bytes` is the size of the last, if it was written whole.
    pub(crate) fn is_due(&self, work: Duration, image_bytes: u64, options: &NodeOptions) -> bool {
        let replay = work.saturating_sub(self.work_included);
        if replay < REPLAY_MIN || self.is_wanted {
            return self.is_wanted && has_default_triggers(options);
        }

        // Nothing has been measured after a start.
        let rate = options.snapshot_write_bytes_per_second.max(1);
        let written = Duration::from_millis(image_bytes.saturating_mul(1000) / rate);
        has_default_triggers(options) && replay / REPLAYS_PER_SNAPSHOT >= self.took.max(written)
    }

    pub(crate) fn begin(&mut self, is_interim: bool, work: Duration, now: Time) {
        self.attempt = Some(Attempt {
            is_interim,
            began: now,
            captured: now,
            work_before: work,
            work_included: work,
        });
    }

    /// Records that the snapshot in progress is of `slot`, and follows the one of `previous`.
    pub(crate) fn on_captured(
        &mut self,
        slot: Slot,
        previous: Slot,
        streams_after: Slot,
        work: Duration,
        now: Time,
    ) {
        let Some(attempt) = &mut self.attempt else { return };
        attempt.captured = now;
        attempt.work_included = work;
        if attempt.is_interim {
            self.include(slot, previous, streams_after);
        }
    }

    /// Counts the snapshot of `slot`, which follows the one of `previous`, as an interim one.
    pub(crate) fn include(&mut self, slot: Slot, previous: Slot, streams_after: Slot) {
        let own = InterimSlots { base: self.base_of(previous), through: slot, streams_after };
        // A later one, which this start could not restore, may still be stored.
        let later = self.slots.filter(|slots| slots.base == own.base && slots.through > slot);
        self.slots = later.or(Some(own));
    }

    /// Ends the snapshot in progress. `made` is its slot, unless it has failed.
    pub(crate) fn finish(&mut self, made: Option<Slot>, now: Time) {
        let attempt = self.attempt.take();
        self.is_wanted = false;
        let Some(slot) = made else { return };
        self.superseded.take_if(|superseded| *superseded <= slot);

        if let Some(attempt) = attempt {
            // It has waited for the commands that were queued before it, and for the work between
            // them. After a long catch-up, that alone would put off the next snapshot for minutes.
            let waited = attempt.work_included.saturating_sub(attempt.work_before) * 3 / 2;
            let capture = attempt.captured.since(attempt.began).saturating_sub(waited);
            self.took = capture + now.since(attempt.captured);
            self.work_included = attempt.work_included;
        }
        // An operator may ask for a snapshot of the slot that an interim one has.
        if !attempt.is_some_and(|attempt| attempt.is_interim)
            && let Some(slots) = self.slots.as_mut().filter(|slots| slots.contains(slot))
        {
            slots.base = slot;
        }
    }

    /// Records that a peer's snapshot has replaced the state.
    pub(crate) fn on_restored(&mut self, work: Duration) {
        self.work_included = work;
    }
}

/// Whoever has set a trigger, or switched them off, has decided when snapshots are made.
fn has_default_triggers(options: &NodeOptions) -> bool {
    let triggers = |options: &NodeOptions| {
        (options.snapshot_log_bytes, options.snapshot_slots, options.snapshot_interval)
    };
    triggers(options) == triggers(&NodeOptions::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_wait_behind_commands_does_not_put_off_the_next_snapshot() {
        let seconds = Duration::from_secs;
        let mut interim = Interim::default();
        let captured = Time::ZERO.after(seconds(39));

        interim.begin(true, Duration::ZERO, Time::ZERO);
        interim.on_captured(Slot::FIRST, Slot::ZERO, Slot::ZERO, seconds(32), captured);
        interim.finish(Some(Slot::FIRST), captured.after(seconds(1)));

        let is_due = |work| interim.is_due(seconds(work), 0, &NodeOptions::default());
        assert_eq!([is_due(41), is_due(42)], [false, true]);
    }
}
