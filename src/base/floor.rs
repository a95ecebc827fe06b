//! The floor from which a cluster's numbers continue after a restore or a recovery. Rules B12, B13 and B15.
//!
//! It comes from the wall clock, because two restores of one backup have no other input that differs.

use paxos_core::ids::{LogClock, Slot};

/// Floors count hundredths of a second since 2025, which keeps tokens below 2^53 until 2068.
pub(crate) const FLOOR_EPOCH_MILLIS: i64 = 1_735_689_600_000;
pub(crate) const MILLIS_PER_ROUND: i64 = 10;
/// The least step between two floors: one second.
const FLOOR_STEP: u64 = 100;
/// A clock that is behind the previous floor by less than this, a minute, is taken to be right.
const CLOCK_TOLERANCE: u64 = 6000;
/// The lowest floor, and the step between two floors if the clock is behind.
pub(crate) const ROUND_FLOOR_MIN: u64 = 1 << 24;
/// Keeps a token within 63 bits, whatever the clock says.
const ROUND_FLOOR_MAX: u64 = 1 << 46;
/// Makes the floor of slots count microseconds.
const SLOTS_PER_ROUND: u64 = 10_000;

fn round_at(now_millis: i64) -> u64 {
    let elapsed = now_millis.saturating_sub(FLOOR_EPOCH_MILLIS) / MILLIS_PER_ROUND;
    u64::try_from(elapsed).unwrap_or(0).min(ROUND_FLOOR_MAX)
}

/// Returns a round above those used since the floor `previous`, given the wall time.
pub(crate) fn next_round_floor(previous: u64, now_millis: i64) -> u64 {
    let from_clock = round_at(now_millis);
    if from_clock + CLOCK_TOLERANCE >= previous.max(ROUND_FLOOR_MIN) {
        from_clock.max(previous + FLOOR_STEP).max(ROUND_FLOOR_MIN)
    } else {
        previous.saturating_add(ROUND_FLOOR_MIN)
    }
}

/// Returns the slot after which a group continues whose data ends at `last`.
pub(crate) fn next_slot_floor(last: Slot, wall: LogClock) -> Slot {
    let now_millis = i64::try_from(wall.millis()).unwrap_or(i64::MAX);
    let previous = last.number() / SLOTS_PER_ROUND;

    // A floor ahead of the clock could be above that of the next restore.
    let round = match round_at(now_millis) {
        from_clock if from_clock > previous.max(ROUND_FLOOR_MIN) => from_clock,
        _ => next_round_floor(previous, now_millis),
    };
    Slot::new(round * SLOTS_PER_ROUND)
}

/// Returns the highest possible floor at or below `slot`, or 0. It needs no stored state, so it
/// survives a snapshot that an earlier release has made.
pub(crate) fn floor_at(slot: Slot) -> u64 {
    let round = slot.number() / SLOTS_PER_ROUND;
    if round < ROUND_FLOOR_MIN { 0 } else { round * SLOTS_PER_ROUND }
}

/// Counts the slots after `earlier` up to `later`, unless a floor lies between them: its gap is no work.
///
/// Only a replica without a state is below its group's floor, because every snapshot is at or above
/// it. So the gap between two floors never shows.
pub(crate) fn slots_between(earlier: Slot, later: Slot) -> Option<u64> {
    (floor_at(earlier) > 0 || floor_at(later) == 0).then(|| later.distance_from(earlier))
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_2060: u64 = 2_840_140_800_000;

    fn floor(last: u64, millis: u64) -> u64 {
        next_slot_floor(Slot::new(last), LogClock::from_millis(millis)).number()
    }

    #[test]
    fn floor_of_slots_follows_the_clock_whatever_the_backup_holds() {
        let first = floor(7, YEAR_2060);
        assert!(first < 1 << 53);
        for last in [0, 7, first, first + 9_999] {
            assert_eq!(floor(last, YEAR_2060 + 10), first + 10_000);
        }
    }

    #[test]
    fn floor_of_slots_is_above_the_data_whatever_the_clock_says() {
        let first = floor(7, YEAR_2060);
        for millis in [0, YEAR_2060 - 3_600_000, YEAR_2060 - 1000, YEAR_2060, u64::MAX] {
            for last in [0, 7, first, first + 9_999] {
                let next = floor(last, millis);
                assert!(last < next && next < 1 << 61, "{last} at {millis}");
                assert_eq!(floor_at(Slot::new(next + 1)), next);
            }
        }
        assert_eq!(floor_at(Slot::new(1_000_000_000)), 0);
    }
}
