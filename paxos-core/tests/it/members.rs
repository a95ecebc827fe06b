//! Membership changes: rules M1 to M12 of docs/protocol.md §4, checked on a single replica.

use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{Epoch, GroupId, Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::membership::{Change, ChangeError, FORMER_MAX, FormerMember, Member, Membership};
use paxos_core::message::{
    Accept, Body, Commit, Confirm, Confirmed, Connectivity, Fetched, Message, Prepare,
    PromiseEntry, Removed, SlotState,
};
use paxos_core::output::{Halt, InstallError, NotProposed, Recipients, ReconfigureError, Role};
use paxos_core::quorum::QuorumRule;
use paxos_core::snapshot::{EffectiveMembership, ImageDigest, SnapshotMeta};
use paxos_core::value::Value;

use crate::support::harness::{
    Harness, accepted, ballot, blank, command, id, promise, remembered, slot, value,
};

mod future_voter;
mod late_promises;
mod old_membership;
mod removal;
mod status;

fn member(number: u16) -> Member {
    Member::new(id(number))
}

/// Returns a first membership with a window of eight slots.
fn first(voters: &[u16], observers: &[u16]) -> Membership {
    let members = |ids: &[u16]| ids.iter().copied().map(member).collect();
    let rule = QuorumRule::Majority;
    Membership::new(Epoch::FIRST, members(voters), members(observers), rule, 8).unwrap()
}

pub(crate) fn set(voters: &[u16], observers: &[u16]) -> Change {
    let members = |ids: &[u16]| ids.iter().copied().map(member).collect();
    Change::Set {
        voters: members(voters),
        observers: members(observers),
        rule: QuorumRule::Majority,
    }
}

/// Starts replica 1 as leader of voters 1 to 3, with observers 4 to 6.
pub(crate) fn leader() -> (Harness, Ballot) {
    let mut harness = Harness::start(blank(1, &first(&[1, 2, 3], &[4, 5, 6])), Config::default());
    let own = harness.lead(&[2]);
    harness.sync();
    harness.hear(&[2, 3, 4, 5, 6], |_, _| {});
    harness.take_sent();
    (harness, own)
}

pub(crate) fn change(harness: &mut Harness, change: Change) -> Result<Slot, ReconfigureError> {
    let proposed = harness.replica.reconfigure(change, harness.now)?;
    harness.drain();
    Ok(proposed.slot)
}

/// Delivers votes for slots `first..=last` from the replicas in `by`.
pub(crate) fn accept_from(harness: &mut Harness, own: Ballot, by: &[u16], first: u64, last: u64) {
    harness.sync();
    for peer in by {
        harness.receive(id(*peer), accepted(own, first, last));
    }
    harness.sync();
}

/// Delivers heartbeats in which the replicas in `by` report `held` as their durable committed
/// prefix.
fn hold(harness: &mut Harness, by: &[u16], held: u64) {
    harness.pass(Config::default().heartbeat_interval);
    harness.sync();
    harness.hear(by, |_, heartbeat| heartbeat.held = slot(held));
}

fn prepared(harness: &Harness) -> Vec<(ReplicaId, Prepare)> {
    let prepares = harness.sent.iter().filter_map(|(to, body)| match (to, body) {
        (Recipients::One(to), Body::Prepare(prepare)) => Some((*to, *prepare)),
        _ => None,
    });
    prepares.collect()
}

fn is_peer(harness: &Harness, number: u16) -> bool {
    harness.replica.peers().contains(&id(number))
}

/// **M1** A membership chosen in slot `i` is in effect from slot `i + α` on, provided that its
/// epoch follows that of the newest membership chosen before it, and that one is in effect for slot
/// `i`. Otherwise it changes nothing.
///
/// p16: in etcd a membership took effect when it was applied, so two replicas could use different
/// ones.
#[test]
fn m1_p16_membership_takes_effect_alpha_slots_later() {
    let base = first(&[1, 2, 3], &[]);
    let second = Arc::new(base.changed(Change::AddObserver(member(4))).unwrap());
    let rival = Arc::new(base.changed(Change::AddObserver(member(5))).unwrap());
    let skips = Arc::new(second.changed(Change::AddObserver(member(6))).unwrap());
    let mut harness = Harness::new(2, 3);
    let own = ballot(1, 1);
    let chosen = |membership: &Arc<Membership>| Value::Membership(membership.clone());
    let values = vec![chosen(&skips), Value::Noop, chosen(&second), chosen(&rival)];
    harness.receive(id(1), Accept { ballot: own, committed: slot(4), first: slot(1), values });
    harness.sync();
    let governs: Vec<_> =
        harness.disk.iter().filter(|w| matches!(w, Write::Governs { .. })).collect();
    assert_eq!(governs, [&Write::Governs { from: slot(11), membership: second }]);
    assert_eq!(harness.replica.membership().epoch(), Epoch::new(2));
    assert!(is_peer(&harness, 4) && !is_peer(&harness, 5) && !is_peer(&harness, 6));
    // A snapshot with a different membership for that epoch belongs to another log.
    let other = harness.replica.accepts_snapshot(&meta(20, &[(11, &rival)]));
    assert_eq!(other, Err(InstallError::Membership));
}

/// **M12** A replica that learns of a chosen membership with a different window or a different
/// first membership than its own halts before it records that slot as committed, and does so again
/// after every restart.
#[test]
fn m12_incompatible_membership_halts_the_replica() {
    let base = first(&[1, 2, 3], &[]);
    let rule = QuorumRule::Majority;
    let wider = Membership::new(Epoch::FIRST, (1..=3).map(member).collect(), Vec::new(), rule, 9);
    let founded_otherwise = first(&[1, 2, 4], &[]);
    for other in [wider.unwrap(), founded_otherwise] {
        let next = Arc::new(other.changed(Change::AddObserver(member(5))).unwrap());
        let mut harness = Harness::new(2, 3);
        let values = vec![value("a"), Value::Membership(next), value("b")];
        let accept = Accept { ballot: ballot(1, 1), committed: slot(0), first: slot(1), values };
        harness.receive(id(1), accept);
        harness.sync();
        harness.receive(id(1), Commit { ballot: ballot(1, 1), committed: slot(3) });
        harness.sync();
        let halted = Some(Halt::OtherFoundation { slot: slot(2) });
        assert_eq!(harness.halted, halted);
        assert!(
            harness.applied.iter().all(|(at, _)| *at == slot(1)),
            "later slots are not applied"
        );
        let beyond = |write: &&Write| matches!(write, Write::Committed(to) if *to >= slot(2));
        assert_eq!(harness.disk.iter().filter(beyond).count(), 0);
        let mut again = Harness::start(remembered(2, &base, &harness.disk), Config::default());
        again.receive(id(1), Commit { ballot: ballot(1, 1), committed: slot(3) });
        assert_eq!(again.halted, halted);
    }
}

/// A snapshot lists the memberships in effect after its slot, as far as they were chosen by then.
#[test]
fn m1_snapshot_lists_memberships_in_effect_after_it() {
    let (mut harness, own) = leader();
    change(&mut harness, Change::Remove(id(6))).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    accept_from(&mut harness, own, &[2], 2, 8);
    let above = |harness: &Harness, at: u64| {
        let governs = harness.replica.memberships_above(slot(at)).unwrap().into_iter();
        governs.map(|g| (g.from.number(), g.membership.epoch().number())).collect::<Vec<_>>()
    };
    assert_eq!(above(&harness, 0), [(1, 1)]);
    assert_eq!(above(&harness, 1), [(1, 1), (9, 2)]);
    assert_eq!(above(&harness, 7), [(1, 1), (9, 2)]);
    assert_eq!(above(&harness, 8), [(9, 2)]);
    // A replica that starts from the snapshot knows the current membership.
    let mut recovered = blank(2, &first(&[1, 2, 3], &[4, 5, 6]));
    recovered.snapshot = Some(SnapshotMeta {
        group: GroupId::default(),
        slot: slot(1),
        clock: LogClock::default(),
        governs: harness.replica.memberships_above(slot(1)).unwrap(),
        bytes: 0,
        digest: ImageDigest::default(),
    });
    let other = Harness::start(recovered, Config::default());
    assert_eq!(other.replica.membership().epoch(), Epoch::new(2));
}

/// Returns the metadata of a snapshot at slot `at`, with the memberships in effect after it.
fn meta(at: u64, governs: &[(u64, &Membership)]) -> SnapshotMeta {
    let says = |(from, membership): &(u64, &Membership)| {
        let membership = (*membership).clone();
        EffectiveMembership { from: slot(*from), membership }
    };
    SnapshotMeta {
        group: GroupId::default(),
        slot: slot(at),
        clock: LogClock::default(),
        governs: governs.iter().map(says).collect(),
        bytes: 0,
        digest: ImageDigest::default(),
    }
}

/// p17: in `NuRaft` and etcd, a snapshot or a restart brought back an older membership.
#[test]
fn m7_p17_snapshot_memberships_are_persisted_first() {
    let base = first(&[1, 2, 3], &[4, 5, 6]);
    let second = base.changed(Change::Remove(id(3))).unwrap();
    let third = second.changed(set(&[1, 2, 4], &[7])).unwrap();
    let fourth = third.changed(Change::Remove(id(1))).unwrap();
    let snapshot = meta(40, &[(30, &third), (47, &fourth)]);
    let mut harness = Harness::start(blank(2, &base), Config::default());
    harness.sync();
    harness.disk.clear();
    assert_eq!(harness.replica.install(&snapshot, harness.now), Ok(()));
    harness.drain();
    let governs = |from, membership: &Membership| {
        let membership = Arc::new(membership.clone());
        Write::Governs { from: slot(from), membership }
    };
    let jump = [
        governs(30, &third),
        governs(47, &fourth),
        Write::Trimmed(slot(40)),
        Write::Committed(slot(40)),
    ];
    harness.sync();
    assert_eq!(harness.disk, jump);
    // The peers are the members of these two memberships only.
    assert_eq!(harness.replica.peers(), [id(1), id(4), id(7)]);
    assert_eq!(harness.replica.membership(), &fourth);
    assert_eq!(harness.replica.memberships_above(slot(40)), Some(snapshot.governs.clone()));
    // Recovery gives the same state wherever the write is torn.
    for torn in 0..=jump.len() {
        let mut recovered = remembered(2, &base, &jump[..torn]);
        recovered.snapshot = Some(snapshot.clone());
        let again = Harness::start(recovered, Config::default());
        assert_eq!(again.committed(), slot(40), "after {torn}");
        assert_eq!(again.replica.peers(), [id(1), id(4), id(7)], "after {torn}");
        assert_eq!(again.replica.memberships_above(slot(40)), Some(snapshot.governs.clone()));
        let known = again.disk.iter().filter(|w| matches!(w, Write::Governs { .. })).count();
        assert_eq!(known, 2_usize.saturating_sub(torn), "it records what the log lacks");
    }
}

/// The joiner is behind every peer's log, and never sees the slot that holds the membership it was
/// formatted with.
#[test]
fn m8_joiner_can_start_from_a_snapshot() {
    let base = first(&[1, 2, 3], &[]);
    let second = base.changed(Change::AddObserver(member(4))).unwrap();
    let third = second.changed(set(&[1, 2, 3, 4], &[])).unwrap();
    let mut harness = Harness::start(blank(4, &second), Config::default());
    assert_eq!(harness.replica.memberships_above(slot(0)), None, "no snapshot is possible");
    // After a snapshot that predates its addition, the replica is still joining.
    assert_eq!(harness.replica.install(&meta(20, &[(1, &base)]), harness.now), Ok(()));
    harness.drain();
    assert_eq!(harness.replica.membership(), &second);
    assert_eq!(harness.replica.role(), Role::Observer);
    // The next snapshot includes it as a voter.
    let governs = [(22, &second), (35, &third)];
    assert_eq!(harness.replica.install(&meta(30, &governs), harness.now), Ok(()));
    harness.drain();
    harness.sync();
    assert_eq!(harness.replica.membership(), &third);
    assert!(harness.replica.memberships_above(slot(30)).is_some());
    harness.campaign(&[1, 2, 3]);
}

/// A leader installs a snapshot that adds voters, and must send them Prepare.
#[test]
fn m2_leader_prepares_voters_added_by_an_installed_snapshot() {
    let mut harness = Harness::start(blank(1, &first(&[1, 2, 3], &[4, 5, 6])), Config::default());
    let own = harness.campaign(&[2, 3]);
    harness.receive(id(2), promise(own, 1, slot(20), Vec::new()));
    harness.sync();
    assert_eq!(harness.replica.role(), Role::Leader, "it fetches the reported slots");
    let second = harness.replica.membership().changed(set(&[1, 4, 5], &[2, 3])).unwrap();
    harness.take_sent();
    assert_eq!(harness.replica.install(&meta(20, &[(9, &second)]), harness.now), Ok(()));
    harness.drain();
    harness.sync();
    let asked = Prepare { ballot: own, from: slot(21) };
    assert_eq!(prepared(&harness), [(id(4), asked), (id(5), asked)]);
    let early = harness.replica.propose(vec![command("a")], LogClock::default(), harness.now).err();
    assert_eq!(early.unwrap().reason, NotProposed::Busy, "they may have chosen something");
    harness.receive(id(4), promise(own, 21, slot(20), Vec::new()));
    assert_eq!(harness.propose("a").slot, slot(21));
}

/// **M2** A leader proposes in a slot only once its committed prefix is within α slots of it, and a
/// prepare quorum of the membership in effect for it has promised the leader's ballot. The leader
/// assigns slots in ascending order.
#[test]
fn m2_leader_prepares_new_voters_before_proposing_to_them() {
    let (mut harness, own) = leader();
    assert_eq!(change(&mut harness, set(&[1, 4, 5], &[2, 3])), Ok(slot(1)));
    assert_eq!(prepared(&harness), [], "the change is not known to be chosen");
    harness.take_sent();
    accept_from(&mut harness, own, &[2], 1, 1);
    let asked = Prepare { ballot: own, from: slot(2) };
    assert_eq!(prepared(&harness), [(id(4), asked), (id(5), asked)]);
    accept_from(&mut harness, own, &[2], 2, 8);
    assert_eq!(harness.committed(), slot(8));
    harness.take_sent();
    let refused = harness.replica.propose(vec![command("a")], LogClock::default(), harness.now);
    assert_eq!(refused.unwrap_err().reason, NotProposed::Busy, "4 and 5 have not promised");
    // Promises from the old voters 2 and 3 do not count towards a quorum of 1, 4 and 5.
    for peer in [2, 3] {
        harness.receive(id(peer), promise(own, 9, slot(8), Vec::new()));
    }
    assert!(!harness.has_sent("Accept"));
    // Replica 4 reports a vote that no other replica has. The leader adopts it and fills the gap
    // before it.
    let state = SlotState::Accepted(ballot(0, 5), value("old"));
    let entries = vec![PromiseEntry { slot: slot(10), state }];
    harness.receive(id(4), promise(own, 9, slot(8), entries));
    let proposed: Vec<_> = harness.accepts().into_iter().map(|a| (a.first, a.values)).collect();
    assert_eq!(proposed, [(slot(9), vec![Value::Noop, value("old")])]);
    assert_eq!(harness.propose("a").slot, slot(11));
}

/// **M3** An Accepted counts for a slot if its sender is a voter in the membership in effect for
/// that slot, whatever either side knows about other memberships.
#[test]
fn m3_votes_count_by_the_membership_of_their_slot() {
    let (mut harness, own) = leader();
    change(&mut harness, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut harness, own, &[4, 5], 1, 1);
    assert_eq!(harness.committed(), Slot::ZERO, "4 and 5 do not vote in slot 1");
    accept_from(&mut harness, own, &[3], 1, 1);
    assert_eq!(harness.committed(), slot(1));
    accept_from(&mut harness, own, &[2], 2, 8);
    harness.receive(id(5), promise(own, 2, slot(8), Vec::new()));
    harness.propose("a");
    accept_from(&mut harness, own, &[2, 3], 9, 9);
    assert_eq!(harness.committed(), slot(8), "2 and 3 do not vote in slot 9");
    // Replica 4 knows only the first membership.
    let origin = paxos_core::message::Origin {
        epoch: Epoch::FIRST,
        membership: first(&[1, 2, 3], &[4, 5, 6]).digest(),
        ..harness.origin_of(id(4))
    };
    let body = accepted(own, 9, 9).into();
    harness.replica.handle_message(id(4), Message { origin, body }, harness.now);
    assert_eq!(harness.committed(), slot(9));
}

/// **M4** A leader proposes a change only in a slot for which the newest membership is in effect,
/// and only while no other change is in flight, no earlier membership is still needed (M6), every
/// new voter has caught up (M9), and the leader reaches quorums of the future voters.
#[test]
fn m4_one_change_at_a_time() {
    let (mut harness, own) = leader();
    assert_eq!(
        Harness::new(2, 3).replica.reconfigure(Change::Remove(id(3)), harness.now),
        Err(ReconfigureError::NotLeader { hint: None })
    );
    let unknown = ChangeError::Unknown(id(9));
    assert_eq!(change(&mut harness, Change::Remove(id(9))), Err(unknown.into()));
    assert_eq!(change(&mut harness, set(&[1, 2, 9], &[])), Err(ReconfigureError::Behind(id(9))));
    change(&mut harness, Change::Remove(id(6))).unwrap();
    let under_way = |epoch| Err(ReconfigureError::UnderWay { epoch: Epoch::new(epoch) });
    assert_eq!(change(&mut harness, Change::Remove(id(5))), under_way(1), "it is in flight");
    accept_from(&mut harness, own, &[2], 1, 1);
    assert_eq!(
        change(&mut harness, Change::Remove(id(5))),
        under_way(2),
        "its slots are not chosen"
    );
    accept_from(&mut harness, own, &[2], 2, 8);
    assert_eq!(
        change(&mut harness, Change::Remove(id(5))),
        under_way(2),
        "epoch 1 is still needed"
    );
    hold(&mut harness, &[2, 3, 4, 5], 8);
    hold(&mut harness, &[2, 3, 4, 5], 8);
    let lags = (10..=18).fold(0, |_, number| {
        assert_eq!(harness.propose("a").slot, slot(number - 1));
        accept_from(&mut harness, own, &[2], number - 1, number - 1);
        number - 1
    });
    hold(&mut harness, &[2, 3, 4, 5], 8);
    hold(&mut harness, &[2, 3, 4], lags);
    harness.hear(&[5], |_, heartbeat| heartbeat.held = slot(8));
    assert_eq!(change(&mut harness, set(&[1, 2, 5], &[])), Err(ReconfigureError::Behind(id(5))));
    assert_eq!(change(&mut harness, set(&[1, 2, 4], &[])), Ok(slot(18)));
}

/// A leader rejects a change whose quorums it cannot reach.
#[test]
fn m4_change_with_unreachable_quorum_is_refused() {
    let mut harness = Harness::start(blank(1, &first(&[1, 2, 3, 4], &[])), Config::default());
    harness.lead(&[2, 3]);
    harness.sync();
    let pair = Change::Quorums(QuorumRule::Counts { prepare: 4, accept: 1 });
    assert_eq!(change(&mut harness, pair.clone()), Err(ReconfigureError::Unreachable));
    harness.hear(&[2, 3, 4], |_, _| {});
    assert_eq!(change(&mut harness, pair), Ok(slot(1)));
}

/// A change chosen beyond a gap is still in flight. A second change proposed before the gap closes
/// would have no effect.
#[test]
fn m4_change_chosen_beyond_a_gap_blocks_the_next() {
    let (mut harness, own) = leader();
    harness.propose("a");
    assert_eq!(change(&mut harness, Change::Remove(id(6))), Ok(slot(2)));
    accept_from(&mut harness, own, &[2], 2, 2);
    assert_eq!(harness.committed(), Slot::ZERO, "slot 1 is open");
    let refused = change(&mut harness, Change::Remove(id(5)));
    assert_eq!(refused, Err(ReconfigureError::UnderWay { epoch: Epoch::FIRST }));
    accept_from(&mut harness, own, &[2], 1, 1);
    assert_eq!(harness.replica.membership().epoch(), Epoch::new(2));
}

/// **M5** Once a change is committed, its leader fills the remaining slots before the new
/// membership takes effect with no-ops.
#[test]
fn m5_the_window_is_filled_in_one_message() {
    let (mut harness, own) = leader();
    change(&mut harness, Change::Remove(id(6))).unwrap();
    harness.take_sent();
    accept_from(&mut harness, own, &[2], 1, 1);
    let filled: Vec<_> = harness.accepts().into_iter().map(|a| (a.first, a.values)).collect();
    assert_eq!(filled, [(slot(2), vec![Value::Noop; 7])]);
    accept_from(&mut harness, own, &[2], 2, 8);
    assert_eq!(
        (harness.committed(), harness.accepts().len()),
        (slot(8), 1),
        "no further slot is proposed"
    );
}

/// **M7** The slot at which a membership takes effect is recorded before any committed prefix that
/// includes the membership is recorded, and before the slot that holds the membership is delivered
/// to the state machine.
#[test]
fn m7_membership_must_be_durable_before_commit_record_and_apply() {
    let mut harness = Harness::new(2, 3);
    let next = first(&[1, 2, 3], &[]).changed(Change::AddObserver(member(4))).unwrap();
    let next = Value::Membership(Arc::new(next));
    let own = ballot(1, 1);
    let (first_slot, values) = (slot(1), vec![next]);
    harness
        .receive(id(1), Accept { ballot: own, committed: Slot::ZERO, first: first_slot, values });
    harness.sync();
    harness.receive(id(1), Commit { ballot: own, committed: slot(1) });
    assert_eq!(harness.committed(), slot(1));
    assert_eq!(harness.applied, [], "the membership is not durable yet");
    harness.sync();
    assert_eq!(harness.applied.len(), 1);
    let at = |is: fn(&Write) -> bool| harness.disk.iter().position(is).unwrap();
    let governs = at(|write| matches!(write, Write::Governs { .. }));
    assert!(governs < at(|write| matches!(write, Write::Committed(_))));
    // The next incarnation knows the membership even without a `Committed` record.
    let writes: Vec<_> =
        harness.disk.drain(..).filter(|w| !matches!(w, Write::Committed(_))).collect();
    let again = Harness::start(remembered(2, &first(&[1, 2, 3], &[]), &writes), Config::default());
    assert_eq!(again.replica.membership().epoch(), Epoch::new(2));
}

/// **M8** A replica campaigns only if it is a voter in a membership in effect for an open slot, and
/// it knows which memberships those are.
#[test]
fn m8_joiner_does_not_campaign_until_it_knows_the_voters() {
    let second = first(&[1, 2], &[3]).changed(set(&[1, 2, 3], &[])).unwrap();
    // The replica is formatted with a membership in which it votes, but has not seen it in the log.
    let mut harness = Harness::start(blank(3, &second), Config::default());
    for _ in 0..40 {
        harness.pass(Config::default().heartbeat_interval);
        harness.hear(&[1, 2], |_, _| {});
    }
    assert_eq!(harness.replica.counters().campaigns, 0);
    let values = vec![Value::Membership(Arc::new(second))];
    let own = ballot(1, 1);
    harness.receive(id(1), Accept { ballot: own, committed: slot(1), first: slot(1), values });
    harness.sync();
    assert_eq!(harness.committed(), slot(1));
    // The first membership is in effect up to slot 8, and this replica does not know its voters.
    for _ in 0..40 {
        harness.pass(Config::default().heartbeat_interval);
        harness.hear(&[1, 2], |_, _| {});
    }
    assert_eq!(harness.replica.counters().campaigns, 0);
    let values = vec![Value::Noop; 7];
    harness.receive(id(1), Accept { ballot: own, committed: slot(8), first: slot(2), values });
    harness.sync();
    assert_eq!(harness.committed(), slot(8));
    harness.campaign(&[1, 2]);
}

#[test]
fn m8_observer_does_not_campaign() {
    let mut harness = Harness::start(blank(4, &first(&[1, 2, 3], &[4])), Config::default());
    for _ in 0..40 {
        harness.pass(Config::default().heartbeat_interval);
        harness.hear(&[1, 2, 3], |_, _| {});
    }
    assert_eq!(harness.replica.counters().campaigns, 0);
}

/// **M9** A future voter starts as an observer. The leader proposes its promotion once it is
/// connected and the prefix recorded on its disk is within one window of the prefix recorded on the
/// leader's.
#[test]
fn m9_joiner_is_promoted_once_caught_up() {
    let mut harness = Harness::start(blank(1, &first(&[1, 2, 3], &[])), Config::default());
    let own = harness.lead(&[2]);
    harness.sync();
    for number in 1..=20 {
        harness.propose("a");
        accept_from(&mut harness, own, &[2], number, number);
    }
    assert_eq!(change(&mut harness, Change::Replace { old: id(3), new: member(4) }), Ok(slot(21)));
    accept_from(&mut harness, own, &[2], 21, 21);
    accept_from(&mut harness, own, &[2], 22, 28);
    assert_eq!(harness.replica.membership().voter_index(id(4)), None, "it is an observer");
    hold(&mut harness, &[2, 3], 28);
    hold(&mut harness, &[2, 3], 28);
    harness.hear(&[4], |_, heartbeat| heartbeat.held = slot(19));
    hold(&mut harness, &[2, 3], 28);
    assert_eq!(harness.replica.counters().promotions, 0);
    harness.hear(&[4], |_, heartbeat| heartbeat.held = slot(20));
    hold(&mut harness, &[2, 3], 28);
    assert_eq!(harness.replica.counters().promotions, 1);
    accept_from(&mut harness, own, &[2], 29, 29);
    let voters = harness.replica.membership().voters().iter().map(|voter| voter.id);
    assert_eq!(voters.collect::<Vec<_>>(), [id(1), id(2), id(4)]);
    assert_eq!(harness.replica.membership().joining(), []);
}

/// **M10** A leader that is a voter neither for the next slot nor in the newest membership transfers
/// leadership to a voter for the next slot, and keeps leading until then.
#[test]
fn m10_removed_leader_finishes_its_slots_then_transfers() {
    let (mut harness, own) = leader();
    let fit = |_, heartbeat: &mut paxos_core::message::Heartbeat| {
        heartbeat.connectivity = Connectivity::Quorum;
        heartbeat.committed = slot(8);
    };
    change(&mut harness, Change::Remove(id(1))).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    harness.pass(Config::default().heartbeat_interval);
    harness.hear(&[2, 3], fit);
    assert_eq!(harness.replica.transferring(), None, "it still has slots to propose");
    accept_from(&mut harness, own, &[2], 2, 8);
    // The leader is no longer a voter, so its vote does not count.
    harness.receive(id(3), promise(own, 2, slot(8), Vec::new()));
    harness.receive(id(2), promise(own, 9, slot(8), Vec::new()));
    harness.propose("a");
    accept_from(&mut harness, own, &[2], 9, 9);
    assert_eq!(harness.committed(), slot(8), "one of two is not a quorum");
    accept_from(&mut harness, own, &[3], 9, 9);
    assert_eq!(harness.committed(), slot(9));
    harness.take_sent();
    harness.pass(Config::default().heartbeat_interval);
    assert!(harness.replica.transferring().is_some() && harness.has_sent("Transfer"));
}

/// Regression: a leadership transfer started while the target's last slot as a voter was in flight.
/// The target was still told to campaign, won with the old voters, and had to transfer leadership
/// again immediately.
#[test]
fn e8_transfer_is_cancelled_when_target_stops_voting() {
    let fit = |_, heartbeat: &mut paxos_core::message::Heartbeat| {
        heartbeat.connectivity = Connectivity::Quorum;
    };
    for told in [false, true] {
        let (mut harness, own) = leader();
        change(&mut harness, Change::Remove(id(3))).unwrap();
        accept_from(&mut harness, own, &[2], 1, 1);
        harness.pass(Config::default().heartbeat_interval);
        harness.hear(&[2, 3], fit);
        assert_eq!(harness.replica.transfer(id(3), harness.now), Ok(()), "it votes up to slot 8");
        while told && !harness.has_sent("Transfer") {
            harness.pass(Config::default().heartbeat_interval);
            harness.hear(&[2, 3], fit);
        }
        harness.take_sent();
        accept_from(&mut harness, own, &[2], 2, 8);
        harness.pass(Config::default().heartbeat_interval);
        assert!(!harness.has_sent("Transfer"), "already told: {told}");
        assert_eq!((harness.replica.transferring(), harness.role()), (None, Role::Leader));
    }
}

/// Followers keep a removed leader as a peer until it has transferred leadership, even if their
/// disks no longer need it.
#[test]
fn m10_removed_leader_stays_a_peer_while_it_leads() {
    let mut harness = Harness::start(blank(2, &first(&[1, 2, 3], &[])), Config::default());
    let own = ballot(1, 1);
    let next = first(&[1, 2, 3], &[]).changed(Change::Remove(id(1))).unwrap();
    let mut values = vec![Value::Membership(Arc::new(next))];
    values.resize(8, Value::Noop);
    harness.receive(id(1), Accept { ballot: own, committed: slot(8), first: slot(1), values });
    harness.sync();
    assert_eq!(harness.committed(), slot(8));
    let leads = |peer: u16, heartbeat: &mut paxos_core::message::Heartbeat| {
        heartbeat.held = slot(8);
        heartbeat.leader = Some(own);
        heartbeat.connectivity = Connectivity::Quorum;
        heartbeat.committed = if peer == 1 { slot(8) } else { Slot::ZERO };
    };
    for _ in 0..3 {
        harness.pass(Config::default().heartbeat_interval);
        harness.sync();
        harness.hear(&[1, 3], leads);
    }
    assert!(is_peer(&harness, 1), "replica 1 still leads");
    harness.take_sent();
    harness.receive(
        id(1),
        Accept { ballot: own, committed: slot(8), first: slot(9), values: vec![Value::Noop] },
    );
    harness.sync();
    assert!(harness.has_sent("Accepted"));
    // The leader stops.
    for _ in 0..20 {
        harness.pass(Config::default().heartbeat_interval);
        harness.sync();
        harness.hear(&[3], |_, heartbeat| heartbeat.held = slot(8));
    }
    assert!(!is_peer(&harness, 1));
}

/// Only the voters of the slot after the read index can confirm it.
#[test]
fn read_index_is_confirmed_by_voters_of_the_next_slot() {
    let (mut harness, own) = leader();
    change(&mut harness, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    accept_from(&mut harness, own, &[2], 2, 8);
    let ticket = harness.replica.read(harness.now).unwrap();
    harness.take_sent();
    harness.drain();
    assert!(!harness.has_sent("Confirm"), "4 and 5 may know of later slots");
    harness.receive(id(4), promise(own, 2, slot(8), Vec::new()));
    let asked = harness.sent_of(|body| if let Body::Confirm(c) = body { Some(*c) } else { None });
    assert_eq!(asked, [Confirm { ballot: own, round: 1 }]);
    let confirmed = Confirmed { ballot: own, round: 1 };
    harness.receive(id(2), confirmed);
    harness.receive(id(3), confirmed);
    assert_eq!(harness.reads_ready, []);
    harness.receive(id(5), confirmed);
    assert_eq!(harness.reads_ready, [(ticket, slot(8))]);
}

/// The new voters cannot confirm a read before their membership is in effect.
#[test]
fn read_index_before_the_change_is_confirmed_by_old_voters() {
    let (mut harness, own) = leader();
    change(&mut harness, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    let ticket = harness.replica.read(harness.now).unwrap();
    harness.drain();
    let confirmed = Confirmed { ballot: own, round: 1 };
    harness.receive(id(4), confirmed);
    harness.receive(id(5), confirmed);
    assert_eq!(harness.reads_ready, []);
    harness.receive(id(3), confirmed);
    assert_eq!(harness.reads_ready, [(ticket, slot(1))]);
}

/// An unknown replica with a later epoch gets a reply. It is the candidate that decides whose
/// promises count.
#[test]
fn unknown_replica_with_later_epoch_is_answered() {
    let mut harness = Harness::new(2, 3);
    let body: Body = Prepare { ballot: ballot(3, 7), from: slot(1) }.into();
    let origin = paxos_core::message::Origin { epoch: Epoch::new(2), ..harness.origin_of(id(7)) };
    harness.replica.handle_message(id(7), Message { origin, body: body.clone() }, harness.now);
    harness.drain();
    harness.sync();
    assert_eq!(harness.promises().len(), 1);
    let origin = paxos_core::message::Origin { epoch: Epoch::FIRST, ..harness.origin_of(id(8)) };
    harness.replica.handle_message(id(8), Message { origin, body }, harness.now);
    harness.drain();
    assert_eq!(harness.replica.counters().dropped_foreign, 1);
}

/// During a change, the leader must reach quorums of both memberships. Otherwise it reports partial
/// connectivity and steps down.
#[test]
fn e2_leader_steps_down_if_new_voters_are_unreachable() {
    let (mut harness, own) = leader();
    change(&mut harness, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    assert_eq!(harness.replica.status().connectivity, Connectivity::Quorum);
    let config = Config::default();
    let mut beats = 0;
    while harness.replica.role() == Role::Leader {
        assert!(beats < 20, "the leader never stepped down");
        harness.pass(config.heartbeat_interval);
        // The new voters are silent, while the old ones still form a quorum.
        harness.hear(&[2, 3, 6], |_, _| {});
        beats += 1;
    }
    assert!(beats > 1);
    assert_eq!(harness.replica.status().connectivity, Connectivity::Partial);
    assert_eq!(harness.committed(), slot(1), "nothing else stopped it");
}
