//! The durable state that a replica reports across incarnations.

use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{Incarnation, Slot, Time};
use paxos_core::message::{Body, Commit, Refused};
use paxos_core::output::{Halt, Output};
use paxos_core::replica::Replica;

use crate::support::harness::{
    Harness, accept, accepted, ballot, id, members, remembered, slot, snapshot,
};

/// Rule D7, sender side: with an intact disk, a new incarnation reports at least what the previous
/// one did.
#[test]
fn d7_first_heartbeat_after_restart_reports_previous_durable_state() {
    let membership = members(3, 8);
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b", "c"], 1));
    harness.sync();
    harness.pass(Config::default().heartbeat_interval);
    let heartbeats = |harness: &Harness| {
        harness.sent_of(
            |body| if let Body::Heartbeat(sent) = body { Some(sent.clone()) } else { None },
        )
    };
    let last = heartbeats(&harness).pop().unwrap();
    assert_eq!(last.durable, slot(3));
    for snapshot_at in [None, Some(5)] {
        let mut recovered = remembered(1, &membership, &harness.disk);
        recovered.snapshot = snapshot_at.map(|at| snapshot(at, &membership));
        let mut replica =
            Replica::recover(Config::default(), recovered, Slot::ZERO, 3, Time::ZERO).unwrap();
        replica.handle_timeout(Time::ZERO);
        let first = loop {
            let output = replica.poll_output();
            if let Output::Send { message, .. } = output {
                break message.body;
            }
            assert!(!matches!(output, Output::Idle { .. }), "expected an immediate heartbeat");
        };
        let Body::Heartbeat(first) = first else { panic!("{first:?} is sent before a heartbeat") };
        assert!(first.durable >= slot(snapshot_at.unwrap_or(3)), "{first:?}");
        assert_eq!(first.promised, Some(ballot(1, 2)));
    }
}

/// Rule D7, sender side: a newer incarnation that is refused for having lost state halts, like a
/// wiped replica.
#[test]
fn d7_refused_later_incarnation_halts() {
    let mut harness = Harness::new(1, 3);
    let own = harness.replica.incarnation();
    let remembered = Incarnation::from_bits(own.bits() - (1 << 32));
    assert!(own.succeeds(remembered), "it is the same directory");
    harness.receive(id(2), Refused { refused: own, remembered });
    harness.sync();
    assert_eq!(harness.halted, Some(Halt::Refused { by: id(2), remembered, own }));
}

/// The committed prefix is written with the next write or the next heartbeat, so that it survives a
/// restart.
#[test]
fn idle_replica_persists_committed_prefix_at_next_heartbeat() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    harness.propose("a");
    harness.sync();
    harness.receive(id(2), accepted(own, 1, 1));
    harness.sync();
    let is_recorded = |harness: &Harness| harness.disk.contains(&Write::Committed(slot(1)));
    assert!(harness.committed() == slot(1) && !is_recorded(&harness));
    harness.pass(Config::default().heartbeat_interval);
    harness.sync();
    assert!(is_recorded(&harness));
}

/// A refusal addressed to another incarnation does not affect this one.
#[test]
fn refusal_of_another_incarnation_is_ignored() {
    let mut harness = Harness::new(1, 3);
    let (refused, remembered) = (Incarnation::new(7, 1), Incarnation::new(9, 1));
    harness.receive(id(2), Refused { refused, remembered });
    harness.sync();
    assert_eq!(harness.halted, None);
}

/// A host requests this write before shutting down.
#[test]
fn committed_prefix_is_persisted_on_request() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b"], 0));
    harness.sync();
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(2) });
    assert_eq!(
        (harness.replica.durable_committed(), harness.replica.persist_committed()),
        (Slot::ZERO, slot(2))
    );
    harness.drain();
    harness.sync();
    assert_eq!(
        (harness.replica.durable_committed(), harness.disk.last()),
        (slot(2), Some(&Write::Committed(slot(2))))
    );
}
