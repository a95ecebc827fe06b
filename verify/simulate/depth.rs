//! Selects how much of a replica is production code, and runs seeds at that depth.

use std::fmt;

use paxos_core::port::Format;
use paxos_core::sim::{
    Case, Limits, Measured, Outcome, SimDisk, Totals, run_preset_on, run_seed, run_seed_on,
};
use paxos_storage::sim::SimWal;

use crate::store;

/// How much of each replica is production code.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Depth {
    /// The protocol, on disks that may lose any suffix of the writes not yet proved durable.
    Core,
    /// Adds the write-ahead log, on disks that may lose any sector not yet fsynced.
    Log,
    /// Adds the whole node, with clients and a state machine.
    Node,
    /// Adds hosts of several groups, which come and go and become quiescent.
    Host,
    /// Whole clusters of `open`, with TLS, files, backups and a careless operator.
    Cluster,
}

impl fmt::Display for Depth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Core => "core",
            Self::Log => "log",
            Self::Node => "node",
            Self::Host => "host",
            Self::Cluster => "cluster",
        })
    }
}

impl Depth {
    pub(crate) fn run(self, seed: u64, limits: &Limits) -> Outcome {
        match self {
            Self::Cluster => unreachable!("this depth has its own runner"),
            Self::Core => run_seed(seed, limits),
            Self::Node => store::simulation(seed).run_seed(seed, limits),
            Self::Host => store::simulation(seed).run_seed_on_hosts(seed, limits),
            Self::Log => run_seed_on(seed, limits, |format| Box::new(log(seed, format))),
        }
    }

    /// Runs one seed of a partial partition and measures the downtime.
    pub(crate) fn measure(self, seed: u64, case: Case, limits: &Limits) -> Measured {
        match self {
            Self::Core => {
                run_preset_on(seed, case, limits, |format| Box::new(SimDisk::new(format)))
            }
            Self::Cluster => unreachable!("this depth has no presets"),
            Self::Log => run_preset_on(seed, case, limits, |format| Box::new(log(seed, format))),
            Self::Node => store::simulation(seed).run_preset(seed, case, limits),
            Self::Host => store::simulation(seed).run_preset_on_hosts(seed, case, limits),
        }
    }

    /// Keeps those of the events that never happened which this depth is meant to reach. Depth
    /// `host` injects no corruption, and has marks of its own.
    pub(crate) fn required(self, totals: &Totals, missing: Vec<String>) -> Vec<String> {
        let own = totals.met.iter().filter(|(_, count)| **count == 0);
        match self {
            Self::Core | Self::Log | Self::Node | Self::Cluster => missing,
            Self::Host => own.map(|(name, _)| (*name).to_owned()).collect(),
        }
    }
}

/// Creates a replica's log. Parity repairs most faults before the protocol sees them, so only every
/// fourth seed has it.
fn log(seed: u64, format: Format) -> SimWal {
    let wal = SimWal::new(format);
    wal.disk().set_parity(seed % 4 == 3);
    wal
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_pass(seed: u64) {
        assert_eq!(Depth::Node.run(seed, &Limits::default()).violation, None, "seed {seed}");
    }

    /// A quorum needed a replica whose snapshot arrived a few bytes per round trip. In the first
    /// seed, such replicas also won election after election (E10).
    #[test]
    #[ignore = "slow"]
    fn quorum_waiting_for_a_snapshot_serves_in_time() {
        assert_pass(42_012_128);
        assert_pass(42_016_061);
    }

    /// A follower missed the leader's announcement, took it for an old release and sent it no
    /// digest, so the leader never verified its history (H5).
    #[test]
    fn leader_verifies_history_after_its_announcement_is_lost() {
        assert_pass(2191);
    }

    /// Both peers of a lagging voter failed to read their snapshots once, and waited ten seconds
    /// before they made new ones.
    #[test]
    fn unreadable_snapshot_is_replaced_at_once() {
        assert_pass(4744);
    }

    /// The disk was freed between an image's failure and the next measurement, so the only peer with
    /// the state backed off for ten seconds.
    #[test]
    fn image_is_retried_if_its_disk_is_freed_just_after_the_failure() {
        assert_pass(4014);
    }

    /// The monitor counted a fetched value as learned although the node had dropped it (H8).
    #[test]
    fn dropped_fetched_value_does_not_overrule_the_leader() {
        assert_pass(3975);
    }

    /// A lying fsync left a hole in a log. The second restart reported one more lost vote than the
    /// first, for an empty slot, and the checker demanded a new cause for it.
    #[test]
    fn unrepaired_log_hole_explains_a_lost_vote() {
        assert_pass(42_020_293);
    }

    /// The simulator flipped a bit in both copies of a value.
    #[test]
    fn bit_rot_never_hits_both_copies_of_a_slot() {
        assert_eq!(Depth::Log.run(41_064_645, &Limits::default()).violation, None);
        assert_pass(42_035_581);
    }

    /// A voter granted a lease, committed a change that ends leases and every slot before the
    /// change takes effect, restarted and campaigned. R13 allows that, but the checker applied the
    /// old lease terms.
    #[test]
    fn restart_after_leases_end_skips_the_lease_wait() {
        for (depth, seed) in [
            (Depth::Log, 95_338),
            (Depth::Log, 180_786),
            (Depth::Core, 404_071),
            (Depth::Core, 436_878),
        ] {
            assert_eq!(depth.run(seed, &Limits::default()).violation, None, "seed {seed}");
        }
    }

    /// A membership change left a single voter, whose log had undetected bit rot. The simulator
    /// expected it to serve although no peer could repair it.
    #[test]
    fn sole_voter_with_a_damaged_log_counts_as_stranded() {
        // The second seed also has a joining member, which had yet to fetch the lost values.
        for seed in [5388, 106_001_362] {
            let outcome = Depth::Log.run(seed, &Limits::default());
            assert_eq!((outcome.violation, outcome.totals.stranded), (None, 1));
        }
    }

    /// A quorum needed a replica whose copy waited for the report of a member that was cut off (N15).
    #[test]
    fn copy_does_not_wait_long_for_an_absent_member() {
        assert_pass(106_000_397);
    }

    /// A quorum needed one of two replicas with states of the same slot. The copy of each waited for
    /// the other to report a newer state (N15).
    #[test]
    fn copy_does_not_wait_long_for_a_member_that_is_as_far_behind() {
        assert_pass(890_003_267);
    }

    /// A replica rejected a request during a streamed copy (N13), which the simulator did not allow.
    #[test]
    fn replica_with_an_incomplete_state_may_reject_requests() {
        assert_pass(890_001_584);
    }

    /// A page of a promise was retransmitted with a longer prefix, before the last page arrived.
    /// The candidate dropped it (Q2) and proposed, within that prefix, the values reported as
    /// chosen. The monitor wrongly checked it against the retransmitted page (P3).
    #[test]
    fn monitor_ignores_prefix_of_a_retransmitted_page() {
        assert_eq!(Depth::Core.run(627_471, &Limits::default()).violation, None);
    }

    /// A peer's new incarnation reported that it had trimmed slots a replica lacked. Before the
    /// replica had persisted that incarnation, a page with a lower trim point arrived from the
    /// previous one. The replica refused the page, but the monitor treated it as current (N6).
    #[test]
    fn page_from_earlier_incarnation_does_not_lower_the_trim_point() {
        assert_eq!(Depth::Core.run(690_323, &Limits::default()).violation, None);
    }

    /// A restarted host received a heartbeat meant for its previous incarnation. It then ignored the
    /// peer's new heartbeats, whose sequence numbers were lower, and the hosts had no epoch (Z1).
    #[test]
    #[ignore = "slow"]
    fn restarted_host_ignores_a_heartbeat_for_its_previous_incarnation() {
        for seed in [476, 1061, 1105] {
            assert_eq!(Depth::Host.run(seed, &Limits::default()).violation, None, "seed {seed}");
        }
    }

    /// A follower forgot its peers' history reports when it reconnected, and the idle peers did not
    /// repeat them. It dropped every value that it fetched (H8), and stayed one slot behind.
    #[test]
    #[ignore = "slow"]
    fn follower_of_an_idle_group_catches_up() {
        assert_eq!(Depth::Host.run(7030, &Limits::default()).violation, None);
    }

    /// Two replicas without a quorum kept waking each other with requests to compare histories.
    #[test]
    #[ignore = "slow"]
    fn connected_minority_becomes_quiescent() {
        for seed in [1087, 1481, 2983] {
            assert_eq!(Depth::Host.run(seed, &Limits::default()).violation, None, "seed {seed}");
        }
    }

    /// The simulator healed a minimal quorum, and one member had yet to discover that it had lost a
    /// committed value (X3).
    #[test]
    fn healed_quorum_excludes_replica_with_undetected_damage() {
        assert_pass(42_041_837);
    }
}
