//! Recovery when the state machine and the log are at different slots.

use paxos_core::config::Config;
use paxos_core::ids::{Epoch, ReplicaId, Slot, Time};
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::output::{Output, RecoverError, TrimError};
use paxos_core::quorum::QuorumRule;
use paxos_core::replica::Replica;

use crate::support::harness::{blank, members, slot, snapshot, value};

fn recover(trimmed: u64, committed: u64, applied: u64) -> Result<Replica, RecoverError> {
    let mut recovered = blank(1, &members(3, 8));
    recovered.trimmed = slot(trimmed);
    recovered.committed = slot(committed);
    recovered.chosen =
        (committed + 1..=committed + 2).map(|at| (slot(at), value("known"))).collect();
    Replica::recover(Config::default(), recovered, slot(applied), 7, Time::ZERO)
}

/// p26: dragonboat restored a state machine from a snapshot older than the start of the log, and
/// silently skipped the slots in between.
///
/// - <https://github.com/lni/dragonboat/issues/156>
/// - <https://github.com/lni/dragonboat/issues/369>
#[test]
fn p26_a_state_machine_below_the_trim_is_refused() {
    assert_eq!(
        recover(5, 9, 4).err(),
        Some(RecoverError::AppliedBelowTrim { applied: slot(4), trimmed: slot(5) })
    );
    assert!(recover(5, 9, 5).is_ok());
}

/// r38: after a crash the application is at slot 100 and the consensus log at slot 90, and the
/// slots in between are applied twice or lost
/// (<https://github.com/commonwarexyz/monorepo/issues/3727>).
#[test]
fn r38_state_machine_ahead_of_the_log_gets_no_slot_twice() {
    // The log records slot 3 as committed and holds slots 4 and 5. The state machine has applied
    // slot 4.
    let mut replica = recover(0, 3, 4).unwrap();
    assert_eq!(replica.status().applied, slot(4));
    assert_eq!(replica.status().committed, slot(5));
    assert_eq!(replica.status().values_ahead, 0, "no value is kept beyond the prefix");
    let mut handed = Vec::new();
    loop {
        match replica.poll_output() {
            Output::Apply { slot, .. } => handed.push(slot),
            Output::Idle { .. } => break,
            Output::Load { range, .. } => panic!("{range:?} is in memory or applied"),
            Output::Send { .. }
            | Output::Persist(_)
            | Output::ReadsReady { .. }
            | Output::ReadsLost { .. }
            | Output::QuorumReadsReady { .. }
            | Output::QuorumReadsLost { .. }
            | Output::SnapshotWanted { .. }
            | Output::Halt(_) => {}
        }
    }
    assert_eq!(handed, [slot(5)]);
}

/// r43: `OmniPaxos` trimmed values that were chosen but not yet applied
/// (<https://github.com/haraldng/omnipaxos/issues/131>).
#[test]
fn r43_unapplied_slots_cannot_be_trimmed() {
    let mut replica = recover(0, 3, 4).unwrap();
    replica.handle_snapshot(&snapshot(9, &members(3, 8)));
    let refused = TrimError { applied: slot(4), snapshot: slot(9) };
    assert_eq!(replica.trim(slot(5)), Err(refused));
    assert_eq!(replica.status().trimmed, Slot::ZERO);
    assert_eq!(replica.trim(slot(4)), Ok(()));
    assert_eq!(replica.status().trimmed, slot(4));
}

/// The directory was formatted for a replica that is not in its membership.
#[test]
fn a_replica_outside_its_own_membership_is_refused() {
    let recovered = blank(4, &members(3, 8));
    let refused = Replica::recover(Config::default(), recovered, Slot::ZERO, 7, Time::ZERO);
    assert_eq!(refused.err(), Some(RecoverError::NotAMember(ReplicaId::new(4))));
}

/// Regression: a new node was formatted with a later-epoch membership built from scratch instead of
/// with `Membership::changed`. Its peers ignored it, and no error said why.
#[test]
fn later_membership_built_from_scratch_is_refused() {
    let start = |membership: &Membership| {
        Replica::recover(Config::default(), blank(4, membership), Slot::ZERO, 7, Time::ZERO)
    };
    let newcomer = || Member::new(ReplicaId::new(4));
    let changed = members(3, 8).changed(Change::AddVoter(newcomer())).unwrap();
    assert!(start(&changed).is_ok());
    let (voters, observers) = (changed.voters().to_vec(), changed.observers().to_vec());
    let alike =
        Membership::new(changed.epoch(), voters, observers, QuorumRule::Majority, 8).unwrap();
    let refused = start(&alike).err().unwrap();
    assert_eq!(refused, RecoverError::Unfounded(Epoch::new(2)));
    assert!(refused.to_string().contains("`Membership::changed`"), "{refused}");
}
