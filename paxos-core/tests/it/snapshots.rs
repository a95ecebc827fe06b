//! Snapshots: the rules of docs/protocol.md §14, and the bugs in other systems that they prevent.

use std::time::Duration;

use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{GroupId, LogClock, Slot, Time};
use paxos_core::message::{
    Accept, Body, Commit, Fetch, Fetched, Message, Prepare, PromiseEntry, SlotState,
};
use paxos_core::output::{InstallError, Recipients, RecoverError, Role, TrimError};
use paxos_core::port::Loaded;
use paxos_core::replica::Replica;
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::{Batch, Value};

use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, command, id, members, promise, remembered, slot,
    snapshot, text, value,
};

fn meta(at: u64) -> SnapshotMeta {
    snapshot(at, &members(3, 8))
}

/// Starts replica 1 of 3 with `texts` committed and applied in its first slots.
fn holding(texts: &[&str]) -> Harness {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, texts, 0));
    let committed = slot(texts.len() as u64);
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed });
    harness.sync();
    assert_eq!(harness.replica.status().applied, committed);
    harness.take_sent();
    harness
}

fn install(harness: &mut Harness, meta: &SnapshotMeta) -> Result<(), InstallError> {
    let accepts = harness.replica.accepts_snapshot(meta);
    let result = harness.replica.install(meta, harness.now);
    assert_eq!(accepts, result, "the check must predict the install");
    harness.drain();
    result
}

/// Returns a Fetched reply that says the peer's log is trimmed through `trimmed`.
fn gone(first: u64, trimmed: u64, committed: u64) -> Fetched {
    let (first, trimmed) = (slot(first), slot(trimmed));
    Fetched { first, values: Vec::new(), committed: slot(committed), trimmed }
}

/// **N1** A replica trims a slot only after it has applied that slot and has a durable snapshot
/// that includes it.
///
/// p24: `TigerBeetle` and redisraft trimmed the log before enough replicas held a snapshot of it.
/// r43: `OmniPaxos` trimmed values that were chosen but not yet applied
/// (<https://github.com/haraldng/omnipaxos/issues/131>).
#[test]
fn n1_p24_r43_trim_requires_a_durable_snapshot_and_applied_slots() {
    let mut harness = holding(&["a", "b", "c"]);
    let none = TrimError { applied: slot(3), snapshot: Slot::ZERO };
    assert_eq!(harness.replica.trim(slot(1)), Err(none));
    harness.replica.handle_snapshot(&meta(2));
    // Neither another group's snapshot nor a late report of an older one allows more trimming.
    harness.replica.handle_snapshot(&SnapshotMeta { group: GroupId::new(9), ..meta(3) });
    harness.replica.handle_snapshot(&meta(1));
    let newest = TrimError { applied: slot(3), snapshot: slot(2) };
    assert_eq!(harness.replica.trim(slot(3)), Err(newest));
    harness.replica.handle_snapshot(&meta(9));
    let applied = TrimError { applied: slot(3), snapshot: slot(9) };
    assert_eq!(harness.replica.trim(slot(4)), Err(applied));
    harness.drain();
    harness.sync();
    assert!(!harness.disk.iter().any(|write| matches!(write, Write::Trimmed(_))));
    assert_eq!(harness.replica.trim(slot(2)), Ok(()));
    harness.drain();
    harness.sync();
    assert_eq!(harness.disk.last(), Some(&Write::Trimmed(slot(2))));
    assert_eq!(harness.replica.trim(slot(1)), Ok(()), "it is trimmed already");
    assert_eq!(harness.replica.status().trimmed, slot(2));
}

/// **N2** A snapshot of a slot is taken from a state that has applied that slot and no later one.
/// Images of the same slot are equal on all replicas.
///
/// The host enforces this rule. The core delivers slots in order, and reports the same memberships
/// for a slot on every replica.
#[test]
fn n2_replicas_agree_on_snapshot_contents_for_a_slot() {
    let harnesses = [1, 3].map(|own| {
        let mut harness = Harness::new(own, 3);
        harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b"], 0));
        harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(2) });
        harness.sync();
        harness
    });
    let [one, other] = harnesses;
    assert_eq!(one.applied, other.applied);
    let governs = one.replica.memberships_above(slot(2)).unwrap();
    assert_eq!(Some(&governs), other.replica.memberships_above(slot(2)).as_ref());
    assert_eq!(governs, meta(2).governs);
}

/// **N3** At startup, a replica treats everything in its newest snapshot as committed and applied.
/// If the log had not recorded those slots as committed, they are trimmed before any of them is
/// read. A replica does not start if its log is trimmed beyond both its state machine and its
/// newest snapshot.
///
/// t22, r33: power fails between a snapshot's rename and the trim. `TiKV` and `raft-rs` did not
/// update the snapshot position and the log atomically.
#[test]
fn n3_r33_t22_restart_resumes_from_a_snapshot_ahead_of_the_log() {
    // A stale vote in slot 5, where another value may have been chosen, and a vote above the
    // snapshot.
    let writes = [
        Write::Accepted { slot: slot(1), ballot: ballot(1, 2), value: value("a") },
        Write::Accepted { slot: slot(5), ballot: ballot(1, 2), value: value("lost") },
        Write::Accepted { slot: slot(7), ballot: ballot(1, 2), value: value("h") },
        Write::Committed(slot(1)),
    ];
    let mut recovered = remembered(1, &members(3, 8), &writes);
    recovered.snapshot = Some(meta(6));
    let mut harness = Harness::start(recovered, Config::default());
    let status = harness.replica.status();
    assert_eq!((status.committed, status.applied, status.trimmed), (slot(6), slot(6), slot(6)));
    // The trim is written before the committed prefix.
    assert_eq!(harness.disk[..2], [Write::Trimmed(slot(6)), Write::Committed(slot(6))]);
    // Slots in the snapshot are not served, and the promise reports the prefix and the votes above
    // it.
    harness.receive(id(3), Fetch { from: slot(5), through: slot(6) });
    assert!(harness.loads.is_empty());
    let answer = harness.sent_of(|body| {
        if let Body::Fetched(fetched) = body { Some(fetched.clone()) } else { None }
    });
    assert_eq!(answer, [gone(5, 6, 6)]);
    harness.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(2) });
    harness.sync();
    let page = harness.promises().pop().unwrap();
    let named: Vec<_> = page.entries.iter().map(|entry| entry.slot).collect();
    assert_eq!((page.committed, named), (slot(6), vec![slot(7)]));
}

/// p26: dragonboat restored a state machine from a snapshot older than the start of the log, and
/// silently skipped the slots in between (<https://github.com/lni/dragonboat/issues/156>).
///
/// r33: the snapshot position and the log disagree after a crash, and the replica keeps running.
#[test]
fn n3_p26_r33_a_log_that_begins_after_the_newest_snapshot_is_refused() {
    let recover = |trimmed, snapshot: Option<u64>, applied| {
        let mut recovered = blank(1, &members(3, 8));
        recovered.trimmed = slot(trimmed);
        recovered.committed = slot(trimmed + 2);
        recovered.snapshot = snapshot.map(meta);
        Replica::recover(Config::default(), recovered, slot(applied), 7, Time::ZERO)
    };
    let refused = recover(5, Some(4), 3).err();
    let expected = RecoverError::AppliedBelowTrim { applied: slot(4), trimmed: slot(5) };
    assert_eq!(refused, Some(expected.clone()));
    assert!(expected.to_string().contains("restore this directory's snapshot files"));
    assert!(recover(5, None, 4).is_err());
    assert!(recover(5, Some(4), 5).is_ok(), "the state machine keeps its own state");
    // Slots below the newest snapshot are kept if the log recorded them as committed.
    let tail = recover(3, Some(5), 0).unwrap().status();
    assert_eq!((tail.trimmed, tail.applied, tail.committed), (slot(3), slot(5), slot(5)));
}

/// **N8** At startup, a replica ignores a snapshot that is damaged or that the state machine cannot
/// be restored from. An older snapshot then counts as the newest, provided that the log has every
/// slot above it. If there is no such snapshot, the replica does not start.
///
/// The storage and the host pick that snapshot. The core treats it like any other.
#[test]
fn n8_older_snapshot_is_usable_if_the_log_continues_from_it() {
    let mut harness = holding(&["a", "b", "c", "d"]);
    for at in [2, 4] {
        harness.replica.handle_snapshot(&meta(at));
    }
    harness.replica.trim(slot(2)).unwrap();
    harness.drain();
    harness.sync();
    let mut recovered = remembered(1, &members(3, 8), &harness.disk);
    recovered.snapshot = Some(meta(2));
    let mut again = Harness::start(recovered, Config::default());
    let status = again.replica.status();
    assert_eq!((status.trimmed, status.applied), (slot(2), slot(2)));
    assert_eq!(status.committed, slot(4), "the log sets the committed prefix");
    again.replica.handle_snapshot(&meta(2));
    let refused = TrimError { applied: slot(2), snapshot: slot(2) };
    assert_eq!(again.replica.trim(slot(3)), Err(refused), "the damaged snapshot does not count");
    assert_eq!(
        again.replica.accepts_snapshot(&meta(5)),
        Ok(()),
        "a peer's snapshot may replace it"
    );
    harness.replica.trim(slot(3)).unwrap();
    harness.drain();
    harness.sync();
    let mut recovered = remembered(1, &members(3, 8), &harness.disk);
    recovered.snapshot = Some(meta(2));
    let refused = Replica::recover(Config::default(), recovered, Slot::ZERO, 7, Time::ZERO).err();
    let expected = RecoverError::AppliedBelowTrim { applied: slot(2), trimmed: slot(3) };
    assert_eq!(refused, Some(expected));
}

/// p17: in `NuRaft` and etcd, a snapshot or a restart brought back an older membership.
#[test]
fn p17_a_snapshot_that_names_other_voters_is_refused() {
    let mut recovered = blank(1, &members(3, 8));
    recovered.snapshot = Some(snapshot(4, &members(5, 8)));
    let refused =
        Replica::recover(Config::default(), recovered, Slot::ZERO, 7, Time::ZERO).err().unwrap();
    assert_eq!(refused, RecoverError::SnapshotMembership { slot: slot(4) });
    assert!(refused.to_string().contains("restore this directory's own snapshot files"));
    let mut harness = Harness::new(1, 3);
    let others = snapshot(4, &members(3, 9));
    assert_eq!(install(&mut harness, &others), Err(InstallError::Membership));
    let mut late = meta(4);
    late.governs[0].from = slot(6);
    assert_eq!(
        install(&mut harness, &late),
        Err(InstallError::Membership),
        "slot 5 has no membership"
    );
    let foreign = SnapshotMeta { group: GroupId::new(7), ..meta(4) };
    let refused = install(&mut harness, &foreign);
    assert_eq!(refused, Err(InstallError::Foreign { group: GroupId::new(7) }));
    assert_eq!(harness.committed(), Slot::ZERO);
}

/// **N4** A replica installs a snapshot only after it is durable locally, and only if it includes a
/// slot that the replica has not committed. The committed, applied and trimmed positions then move
/// to the snapshot's slot together. Any other snapshot changes nothing.
///
/// r34: in openraft, a snapshot at an already committed position silently replaced the state.
#[test]
fn n4_r34_snapshot_is_installed_only_beyond_the_committed_prefix() {
    let mut harness = holding(&["a", "b"]);
    assert_eq!(install(&mut harness, &meta(2)), Err(InstallError::Old { committed: slot(2) }));
    assert_eq!(harness.replica.status().trimmed, Slot::ZERO);
    // Votes in slots 4 and 6, and slot 7 is known to be chosen.
    harness.receive(id(2), accept(ballot(1, 2), 4, &["lost"], 2));
    harness.receive(id(2), accept(ballot(1, 2), 6, &["f", "g"], 2));
    harness.sync();
    harness.applied.clear();
    let written = harness.disk.len();
    assert_eq!(install(&mut harness, &meta(5)), Ok(()));
    let status = harness.replica.status();
    assert_eq!((status.committed, status.applied, status.trimmed), (slot(5), slot(5), slot(5)));
    assert_eq!(status.votes_held, 2);
    harness.sync();
    assert_eq!(harness.disk[written..], [Write::Trimmed(slot(5)), Write::Committed(slot(5))]);
    // The votes above the snapshot are kept, and applying resumes after it.
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(7) });
    harness.sync();
    let texts: Vec<_> =
        harness.applied.iter().map(|(at, value)| (at.number(), text(value))).collect();
    assert_eq!(texts, [(6, "f".to_owned()), (7, "g".to_owned())]);
    for again in [5, 6, 7] {
        let old = Err(InstallError::Old { committed: slot(7) });
        assert_eq!(install(&mut harness, &meta(again)), old);
    }
    assert_eq!(harness.replica.counters().snapshots_installed, 1);
}

/// r35: in openraft, a snapshot install raced with apply, and an older value was applied over the
/// newer state (<https://github.com/databendlabs/openraft/commit/eed681d5>).
#[test]
fn n4_r35_values_being_loaded_are_not_applied_after_an_install() {
    // The snapshot arrives while evicted values are being loaded for apply.
    let config = Config { tail_bytes_max: 1, ..Config::default() };
    let mut harness = Harness::start(blank(1, &members(3, 8)), config);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b", "c"], 0));
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(3) });
    harness.sync();
    let (ticket, _) = harness.loads.pop().expect("evicted slots are loaded for apply");
    assert_eq!(install(&mut harness, &meta(5)), Ok(()));
    // The load finds the log trimmed. This is not data loss, and any values that it returns are
    // ignored.
    for values in [Vec::new(), vec![value("a"), value("b")]] {
        harness.replica.handle_loaded(ticket, Loaded { values, trimmed: slot(5) }, harness.now);
        harness.drain();
    }
    assert_eq!(harness.halted, None);
    // A late applied report for a slot in the snapshot is ignored.
    harness.replica.handle_applied(slot(2), harness.now);
    harness.receive(id(2), accept(ballot(1, 2), 6, &["f"], 5));
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(6) });
    harness.sync();
    assert_eq!(harness.applied, [(slot(6), value("f"))]);
}

/// Values queued for the state machine but not yet polled are dropped too.
#[test]
fn n4_r35_queued_values_are_dropped_by_an_install() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 0));
    harness.sync();
    let commit = Commit { ballot: ballot(1, 2), committed: slot(1) };
    let message = Message { origin: harness.origin_of(id(2)), body: commit.into() };
    harness.replica.handle_message(id(2), message, harness.now);
    assert_eq!(install(&mut harness, &meta(3)), Ok(()));
    harness.sync();
    assert_eq!(harness.applied, []);
}

/// **N5** A leader that has proposed in a slot that a snapshot includes, and has not seen that slot
/// chosen, stops leading before it installs the snapshot.
///
/// Otherwise: only one follower receives the leader's Accept, a later leader gets another value
/// chosen in that slot, and a snapshot includes it. The first leader's watermark would then make
/// the follower commit the old value.
#[test]
fn n5_leader_steps_down_if_snapshot_covers_an_unresolved_proposal() {
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2]);
    harness.propose("mine");
    harness.sync();
    harness.take_sent();
    assert_eq!(install(&mut harness, &meta(1)), Ok(()));
    assert_eq!(harness.role(), Role::Follower);
    assert!(!harness.has_sent("Commit"));
    // Seeing only some of its proposals in the snapshot chosen is not enough.
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    for text in ["a", "b", "c"] {
        harness.propose(text);
    }
    harness.sync();
    harness.receive(id(2), accepted(own, 2, 2));
    assert_eq!(harness.committed(), Slot::ZERO);
    harness.take_sent();
    assert_eq!(install(&mut harness, &meta(2)), Ok(()));
    assert_eq!(harness.role(), Role::Follower, "slot 1 was not seen chosen");
}

/// A leader that needs a snapshot to reach a reported prefix installs it and stays leader, because
/// it proposed nothing in those slots.
#[test]
fn n5_leader_stays_if_snapshot_covers_none_of_its_proposals() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    let above =
        PromiseEntry { slot: slot(6), state: SlotState::Accepted(ballot(1, 2), value("f")) };
    harness.receive(id(2), promise(own, 1, slot(5), vec![above]));
    assert_eq!(harness.role(), Role::Leader);
    harness.sync();
    assert_eq!(install(&mut harness, &meta(5)), Ok(()));
    assert_eq!(harness.role(), Role::Leader);
    assert_eq!(harness.committed(), slot(5));
    let proposed: Vec<Accept> = harness.accepts();
    assert_eq!(proposed.last().map(|accept| accept.first), Some(slot(6)));
    harness.receive(id(2), accepted(own, 6, 6));
    harness.sync();
    assert_eq!(harness.committed(), slot(6));
    assert_eq!(harness.applied, [(slot(6), value("f"))]);
    // A snapshot beyond all its proposals shows that another leader has taken over.
    assert_eq!(install(&mut harness, &meta(9)), Ok(()));
    assert_eq!(harness.role(), Role::Follower);
}

/// A leader that never followed another leader (as after a full cluster restart) already knows a
/// chosen slot above the snapshot. It must commit that slot right after the install, or reads would
/// wait for the next write.
#[test]
fn slots_chosen_above_a_snapshot_commit_right_after_install() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    let above =
        PromiseEntry { slot: slot(6), state: SlotState::Accepted(ballot(1, 2), value("f")) };
    harness.receive(id(2), promise(own, 1, slot(5), vec![above]));
    harness.sync();
    harness.receive(id(2), accepted(own, 6, 6));
    harness.sync();
    assert_eq!((harness.role(), harness.committed()), (Role::Leader, Slot::ZERO));
    assert_eq!(install(&mut harness, &meta(5)), Ok(()));
    assert_eq!((harness.role(), harness.committed()), (Role::Leader, slot(6)));
    assert_eq!(harness.applied, [(slot(6), value("f"))]);
}

/// **N6** A replica requests a snapshot only from a peer that reported that its log starts above
/// the missing slots. It first requests the values from a connected peer whose log may still have
/// them.
///
/// r36: in openraft, a follower behind a purged log was never sent a snapshot.
#[test]
fn n6_r36_a_replica_behind_every_log_asks_for_a_snapshot() {
    let mut harness = Harness::new(1, 3);
    let fetches =
        |harness: &Harness| harness.sent.iter().filter(|(_, body)| body.name() == "Fetch").count();
    harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(40));
    harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(40));
    assert_eq!((fetches(&harness), harness.wanted.len()), (1, 0));
    harness.receive(id(2), gone(1, 20, 40));
    assert_eq!(
        (fetches(&harness), harness.wanted.len()),
        (2, 0),
        "the other peer may have the slots"
    );
    // A duplicate reply triggers no further fetch.
    harness.receive(id(2), gone(1, 20, 40));
    assert_eq!(fetches(&harness), 2);
    harness.receive(id(3), gone(1, 30, 40));
    assert_eq!((fetches(&harness), harness.wanted.clone()), (2, vec![(id(2), Slot::ZERO)]));
    harness.receive(id(3), gone(1, 30, 40));
    harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(40));
    assert_eq!(harness.wanted.len(), 1, "once per fetch timeout");
    for _ in 0..4 {
        harness.pass(Config::default().fetch_timeout / 2);
        harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(40));
    }
    assert_eq!(harness.wanted[1..], [(id(3), Slot::ZERO), (id(2), Slot::ZERO)]);
    assert_eq!(harness.replica.counters().snapshots_wanted, 3);
    // The replica keeps voting within its window in the meantime.
    harness.receive(id(2), accept(ballot(1, 2), 3, &["c"], 0));
    assert_eq!(harness.replica.status().votes_held, 1);
    // After the snapshot of slot 20, the rest is fetched from the log.
    assert_eq!(install(&mut harness, &meta(20)), Ok(()));
    harness.sync();
    let asked = |(to, body): &(Recipients, Body)| {
        if let Body::Fetch(fetch) = body { Some((*to, *fetch)) } else { None }
    };
    let last = harness.sent.iter().rev().find_map(asked);
    let fetch = Fetch { from: slot(21), through: slot(40) };
    assert_eq!(last, Some((Recipients::One(id(2)), fetch)));
}

/// A trim that was not durable is undone by a restart, and fetching values is cheaper than a
/// snapshot.
#[test]
fn n6_a_peer_that_starts_again_is_asked_for_values_again() {
    let mut harness = Harness::new(1, 2);
    harness.hear(&[2], |_, heartbeat| heartbeat.committed = slot(40));
    harness.hear(&[2], |_, heartbeat| heartbeat.committed = slot(40));
    harness.receive(id(2), gone(1, 20, 40));
    assert_eq!(harness.wanted, [(id(2), Slot::ZERO)]);
    harness.take_sent();
    let mut origin = harness.origin_of(id(2));
    origin.incarnation = origin.incarnation.following(3);
    let mut heartbeat = harness.pulse_of_a_peer();
    heartbeat.committed = slot(40);
    let message = Message { origin, body: heartbeat.into() };
    harness.replica.handle_message(id(2), message, harness.now);
    harness.drain();
    harness.sync();
    harness.pass(Config::default().fetch_timeout);
    let fetches =
        harness.take_sent().into_iter().filter(|(_, body)| body.name() == "Fetch").count();
    assert_eq!((fetches, harness.wanted.len()), (1, 1));
}

/// **N7** A snapshot's clock counts as the clock of a batch in its slots (V1).
#[test]
fn n7_new_batches_are_stamped_above_the_snapshot() {
    let clock = LogClock::from_millis(500);
    let stamped = |harness: &mut Harness| {
        harness.replica.propose(vec![command("a")], LogClock::from_millis(3), harness.now).unwrap();
        harness.drain();
        let accepts = harness.accepts();
        let Value::Batch(batch) = &accepts.last().unwrap().values[0] else {
            panic!("expected a batch")
        };
        Batch::clock(batch)
    };
    let mut harness = Harness::new(1, 3);
    assert_eq!(install(&mut harness, &SnapshotMeta { clock, ..meta(4) }), Ok(()));
    harness.sync();
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(2), promise(own, 5, slot(4), Vec::new()));
    assert_eq!(stamped(&mut harness), clock);
    let mut recovered = blank(1, &members(3, 8));
    recovered.snapshot = Some(SnapshotMeta { clock, ..meta(4) });
    let mut harness = Harness::start(recovered, Config::default());
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(2), promise(own, 5, slot(4), Vec::new()));
    assert_eq!(stamped(&mut harness), clock);
}

/// The host uses the committed prefixes of connected peers to decide how far to trim.
#[test]
fn peer_prefixes_lists_only_connected_peers() {
    let mut harness = Harness::new(1, 3);
    harness.pass(Config::default().heartbeat_interval);
    harness.hear(&[2], |_, heartbeat| heartbeat.committed = slot(3));
    assert_eq!(harness.replica.peer_prefixes().collect::<Vec<_>>(), [(id(2), slot(3))]);
    harness.pass(Duration::from_secs(3));
    assert_eq!(harness.replica.peer_prefixes().count(), 0);
}

/// Otherwise a host that repeats a trim request would fill the log with `Trimmed` records.
#[test]
fn a_trim_is_recorded_once() {
    let mut harness = holding(&["a", "b"]);
    harness.replica.handle_snapshot(&meta(2));
    for _ in 0..2 {
        assert_eq!(harness.replica.trim(slot(2)), Ok(()));
        harness.drain();
        harness.sync();
    }
    assert_eq!(harness.disk.iter().filter(|write| matches!(write, Write::Trimmed(_))).count(), 1);
}

/// After an install, the following slots are fetched immediately and the snapshot's slot is
/// recorded. The next restart and departing members both rely on that record.
#[test]
fn install_is_recorded_and_fetching_resumes_immediately() {
    let mut harness = Harness::new(1, 3);
    harness.hear(&[2], |_, heartbeat| heartbeat.committed = slot(9));
    harness.take_sent();
    assert_eq!(install(&mut harness, &meta(5)), Ok(()));
    let asked = harness.sent_of(|body| if let Body::Fetch(f) = body { Some(f.from) } else { None });
    assert_eq!(asked, [slot(6)]);
    assert_eq!(harness.replica.durable_committed(), Slot::ZERO);
    harness.sync();
    assert_eq!(harness.replica.durable_committed(), slot(5));
    assert!(harness.disk.ends_with(&[Write::Trimmed(slot(5)), Write::Committed(slot(5))]));
}
