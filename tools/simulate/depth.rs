//! How much of a replica is real, and how a seed is run with so much of it.

use std::fmt;

use paxos_core::sim::{
    Case, Limits, Measured, Outcome, SimDisk, run_preset_on, run_seed, run_seed_on,
};
use paxos_storage::sim::SimWal;

use crate::store;

/// How much of a replica is real.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Depth {
    /// The protocol.
    Core,
    /// The protocol and the write-ahead log.
    Log,
    /// The whole node, with clients and a state machine.
    Node,
}

impl fmt::Display for Depth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Core => "core",
            Self::Log => "log",
            Self::Node => "node",
        })
    }
}

impl Depth {
    /// Runs a seed.
    pub(crate) fn run(self, seed: u64, limits: &Limits) -> Outcome {
        match self {
            Self::Core => run_seed(seed, limits),
            Self::Node => store::simulation().run_seed(seed, limits),
            Self::Log => run_seed_on(seed, limits, |format| Box::new(SimWal::new(format))),
        }
    }

    /// Measures a seed of a partial partition.
    pub(crate) fn measure(self, seed: u64, case: Case, limits: &Limits) -> Measured {
        match self {
            Self::Core => {
                run_preset_on(seed, case, limits, |format| Box::new(SimDisk::new(format)))
            }
            Self::Log => run_preset_on(seed, case, limits, |format| Box::new(SimWal::new(format))),
            Self::Node => store::simulation().run_preset(seed, case, limits),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_pass(seed: u64) {
        assert_eq!(Depth::Node.run(seed, &Limits::default()).violation, None, "seed {seed}");
    }

    /// A quorum needed a replica whose snapshot came a few bytes in each round trip, as the simulator had drawn it. In
    /// the first seed such replicas also won one election after the other (E10).
    #[test]
    fn a_quorum_that_waits_for_a_snapshot_serves_in_time() {
        assert_pass(42_012_128);
        assert_pass(42_016_061);
    }

    /// A lie left a hole in a log. The second start after it doubted an empty slot more than the first, and the checker asked
    /// for a new cause.
    #[test]
    fn a_hole_that_is_not_mended_is_a_cause_of_doubt() {
        assert_pass(42_020_293);
    }

    /// The simulator flipped a bit in each of the two copies of a value.
    #[test]
    fn no_slot_rots_twice() {
        assert_eq!(Depth::Log.run(41_064_645, &Limits::default()).violation, None);
        assert_pass(42_035_581);
    }

    /// A voter granted a lease, committed a change that ended leases and all slots before it governs, started again and
    /// campaigned. R13 allows that; the checker held it to the old terms.
    #[test]
    fn a_start_beyond_the_end_of_leases_sits_none_out() {
        for (depth, seed) in [
            (Depth::Log, 95_338),
            (Depth::Log, 180_786),
            (Depth::Core, 404_071),
            (Depth::Core, 436_878),
        ] {
            assert_eq!(depth.run(seed, &Limits::default()).violation, None, "seed {seed}");
        }
    }

    /// A bit rotted unseen in the log of the one voter that a change left. The simulator asked it to serve with nobody
    /// to repair it.
    #[test]
    fn who_is_left_alone_with_a_damaged_log_is_stranded() {
        let outcome = Depth::Log.run(118_672, &Limits::default());
        assert_eq!((outcome.violation, outcome.totals.stranded), (None, 1));
    }

    /// A page of a promise came again, with a longer prefix, before the last page. The candidate dropped it (Q2), and
    /// proposed in that prefix what it had been told is chosen there. The monitor held it to the repetition (P3).
    #[test]
    fn a_page_that_comes_again_reports_no_longer_prefix() {
        assert_eq!(Depth::Core.run(627_471, &Limits::default()).violation, None);
    }

    /// A peer said in its new life that it had trimmed what a replica lacked. Before that life was on the replica's disk,
    /// a page of the life before came, with a lower trim. The replica refused it; the monitor took it for the last word (N6).
    #[test]
    fn a_page_of_an_earlier_life_takes_no_trim_back() {
        assert_eq!(Depth::Core.run(690_323, &Limits::default()).violation, None);
    }

    /// The simulator healed a bare quorum, one of which had yet to find that it lost a committed value (X3).
    #[test]
    fn who_will_find_damage_is_not_relied_on() {
        assert_pass(42_041_837);
    }
}
