//! Hands a part of one replica's record to another, which has lost it in a restart.
//!
//! All replicas of a log record the same, so a peer's excerpt is as good as a replay.

use std::collections::BTreeMap;

use paxos_core::ids::Slot;
use serde::{Deserialize, Serialize};

use super::{Record, Unapplied};

/// The duplicates, and the failures, at which an excerpt is full. It then fits a call between hosts,
/// and copying it hardly delays the apply task.
const POSITIONS_MAX: usize = 16_384;

type Positions = BTreeMap<Slot, Vec<usize>>;

/// All that a record has about the slots above `after`, up to `through`. See docs/formats/host.md.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Excerpt {
    after: Slot,
    through: Slot,
    positions: Positions,
    errors: Positions,
    migrated: Slot,
    levels: BTreeMap<Slot, u32>,
}

impl Record {
    fn complete_after(&self) -> Slot {
        let before_levels = self.levels.keys().next().map_or(Slot::MAX, |first| first.previous());
        self.forgotten.max(self.outcomes_after).max(before_levels)
    }

    fn excerpt(&self, through: Slot, positions_max: usize) -> Option<Excerpt> {
        let known_after = Some(self.complete_after()).filter(|after| *after < through)?;
        let first_excess = |all: &Positions| {
            let mut count = 0;
            let excess = all.range(known_after.next()..=through).rfind(|(_, positions)| {
                count += positions.len();
                count > positions_max
            });
            excess.map_or(known_after, |(slot, _)| *slot)
        };
        // It has at least one slot, or a large one would hide all before it.
        let after = first_excess(&self.positions).max(first_excess(&self.errors));
        let after = after.min(through.previous());

        let copy = |all: &Positions| {
            all.range(after.next()..=through).map(|(slot, them)| (*slot, them.clone())).collect()
        };
        // Between earlier levels, a peer's snapshot may have hidden a raise.
        let (&since, _) = self.levels.range(..=after.next()).next_back()?;
        Some(Excerpt {
            after,
            through,
            positions: copy(&self.positions),
            errors: copy(&self.errors),
            migrated: self.migrated.min(through),
            levels: self.levels.range(since..=through).map(|(at, level)| (*at, *level)).collect(),
        })
    }
}

impl Unapplied {
    /// Returns the slot after which every fact is known.
    pub(crate) fn complete_after(&self) -> Slot {
        self.lock().complete_after()
    }

    /// Returns the last slot for which an excerpt could add a fact.
    pub(crate) fn last_lacking(&self) -> Option<Slot> {
        let record = self.lock();
        Some(record.complete_after()).filter(|slot| *slot > record.dropped)
    }

    /// Returns the newest part of what is known up to `through`, which must be applied.
    pub(crate) fn excerpt(&self, through: Slot) -> Option<Excerpt> {
        self.lock().excerpt(through, POSITIONS_MAX)
    }

    /// Adds a peer's excerpt if it leaves no gap. Returns whether the record begins earlier now.
    pub(crate) fn extend(&self, mut excerpt: Excerpt) -> bool {
        let mut record = self.lock();
        let after = excerpt.after.max(record.dropped);
        if !(after.next()..=excerpt.through).contains(&record.complete_after()) {
            return false;
        }

        record.forgotten = record.forgotten.min(after);
        record.outcomes_after = record.outcomes_after.min(after);
        record.positions.extend(excerpt.positions.split_off(&after.next()));
        record.errors.extend(excerpt.errors.split_off(&after.next()));
        record.migrated = record.migrated.max(excerpt.migrated);

        // The next snapshot's note takes the last entry for the last raise, so each must be one.
        let mut last = None;
        record.levels.extend(excerpt.levels);
        record.levels.retain(|_, level| last.replace(*level) != Some(*level));
        true
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::sim::Rng;

    use super::*;
    use crate::types::machine::outcomes::Outcomes;

    const LAST: u64 = 40;

    /// Returns the record of a replica that has applied the seed's log, and has replayed only the
    /// slots after `restored`.
    fn record_of(seed: u64, restored: u64) -> Unapplied {
        let mut rng = Rng::new(seed);
        let unapplied = Unapplied::new(Slot::new(restored));
        unapplied.recall_outcomes(Slot::new(restored), &Outcomes::default());
        let mut level = 0;
        for number in 0..=LAST {
            let slot = Slot::new(number);
            let mut draw = || (0..4).filter(|_| rng.chance(200)).collect::<Vec<usize>>();
            let [omitted, errors] = [draw(), draw()];
            level += u32::from(rng.chance(100) && number > 0);
            if number >= restored {
                unapplied.record_level(slot, level);
            }
            if number > restored {
                unapplied.record(slot, &omitted);
                unapplied.record_errors(slot, errors);
            }
        }
        if seed % LAST > restored {
            unapplied.record_migrated(Slot::new(seed % LAST));
        }
        unapplied
    }

    #[test]
    fn excerpts_restore_exactly_what_the_peer_knows_and_nothing_that_was_dropped() {
        for seed in 0..200 {
            let mut rng = Rng::new(!seed);
            let [own_start, peer_start, dropped] = [(); 3].map(|()| rng.bits() % LAST);
            let [own, peer, whole] = [own_start, peer_start, 0].map(|start| record_of(seed, start));
            own.forget_through(Slot::new(dropped));

            while let Some(through) = own.last_lacking() {
                let Some(excerpt) = peer.lock().excerpt(through, 3) else { break };
                let bytes = postcard::to_vec(&excerpt).expect("numbers encode");
                assert!(own.extend(postcard::from_bytes(&bytes).expect("it is intact")));
            }

            let known_after = Slot::new(own_start.min(peer_start).max(dropped));
            assert_eq!(own.complete_after(), known_after, "seed {seed}");
            for slot in (1..=LAST).map(Slot::new) {
                let expected = whole.of(slot).ok().filter(|_| slot > known_after);
                assert_eq!(own.of(slot).ok(), expected, "seed {seed}");
            }
        }
    }

    #[test]
    fn excerpt_that_leaves_a_gap_is_ignored() {
        let own = record_of(1, 20);
        let excerpt = record_of(1, 0).excerpt(Slot::new(19)).expect("it knows every slot");
        assert!(!own.extend(excerpt));
        assert_eq!(own.complete_after(), Slot::new(20));
    }
}
