//! Replicas formatted with different memberships detect the mismatch, report it and ignore each
//! other's messages (docs/protocol.md §4, Q4).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use paxos_core::agreement::{Disagreement, MembershipDigest};
use paxos_core::config::Config;
use paxos_core::ids::{Epoch, Slot};
use paxos_core::membership::{Change, LeaseTerms, Member, Membership, WINDOW_MAX};
use paxos_core::message::{Accept, Body, Confirmed, Connectivity, Fetch, Message, Origin, Prepare};
use paxos_core::output::Role;
use paxos_core::quorum::{QuorumRule, VoterSet};
use paxos_core::snapshot::EffectiveMembership;
use paxos_core::value::Value;

use crate::support::harness::{
    Harness, accepted, ballot, blank, id, promise, slot, snapshot, value,
};

fn formatted(voters: &[u16], observers: &[u16], rule: QuorumRule, window: u32) -> Membership {
    let members = |ids: &[u16]| ids.iter().map(|number| Member::new(id(*number))).collect();
    Membership::new(Epoch::FIRST, members(voters), members(observers), rule, window).unwrap()
}

fn three() -> Membership {
    formatted(&[1, 2, 3], &[], QuorumRule::Majority, 8)
}

/// Delivers `body` from a peer whose newest membership is `theirs`.
fn say(harness: &mut Harness, from: u16, theirs: &Membership, body: impl Into<Body>) {
    let (epoch, membership) = (theirs.epoch(), theirs.initial_digest());
    let origin = Origin { epoch, membership, ..harness.origin_of(id(from)) };
    harness.replica.handle_message(id(from), Message { origin, body: body.into() }, harness.now);
    harness.drain();
}

/// **Q4** A message from a replica with a different first membership is neither counted nor
/// answered, whatever epoch its sender knows, and the sender is reported as mismatched.
#[test]
fn q4_mismatched_peer_is_neither_counted_nor_answered() {
    let theirs = formatted(&[1, 2, 3], &[], QuorumRule::Counts { prepare: 3, accept: 1 }, 8);
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    say(&mut harness, 2, &theirs, promise(own, 1, slot(0), Vec::new()));
    assert_eq!(harness.role(), Role::Candidate, "no promise counts");
    assert_eq!(harness.replica.status().disagreeing, [(id(2), Disagreement::Quorums)]);
    harness.receive(id(3), promise(own, 1, slot(0), Vec::new()));
    assert_eq!(harness.role(), Role::Leader);
    harness.propose("a");
    harness.sync();
    say(&mut harness, 2, &theirs, accepted(own, 1, 1));
    assert_eq!(harness.committed(), slot(0), "no vote counts");
    harness.receive(id(3), accepted(own, 1, 1));
    harness.replica.read(harness.now).unwrap();
    harness.drain();
    say(&mut harness, 2, &theirs, Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.reads_ready, [], "no confirmation counts");

    harness.take_sent();
    let before = harness.replica.counters().dropped_disagreeing;
    say(&mut harness, 2, &theirs, Prepare { ballot: ballot(9, 2), from: slot(1) });
    let values = vec![value("b")];
    say(
        &mut harness,
        2,
        &theirs,
        Accept { ballot: ballot(9, 2), committed: slot(0), first: slot(2), values },
    );
    say(&mut harness, 2, &theirs, Fetch { from: slot(1), through: Slot::MAX });
    harness.sync();
    assert_eq!(harness.take_sent(), [], "no request is answered");
    assert_eq!((harness.role(), harness.replica.status().promised), (Role::Leader, Some(own)));
    assert_eq!(harness.replica.counters().dropped_disagreeing, before + 3);

    // Once reformatted with the right membership, the peer counts again.
    harness.receive(id(2), Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.replica.status().disagreeing, []);
    assert_eq!(harness.reads_ready.len(), 1);
}

/// Regression: two of three replicas changed the membership while ignoring the third, which was
/// formatted with different lease terms. Once the epochs differed they accepted its messages, so it
/// confirmed read rounds without honouring any lease.
#[test]
fn q4_peer_with_different_lease_terms_is_ignored_in_every_epoch() {
    let drift = 100_000;
    let terms = LeaseTerms::new(Duration::from_millis(300), drift).unwrap();
    let ours = three().with_lease(terms);
    let mut harness = Harness::start(blank(1, &ours), Config::default());
    let own = harness.lead(&[2, 3]);
    let observer = Member::new(id(4));
    harness.replica.reconfigure(Change::AddObserver(observer.clone()), harness.now).unwrap();
    harness.drain();
    harness.sync();
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!((harness.committed(), harness.replica.status().epoch), (slot(1), Epoch::new(2)));

    harness.replica.read(harness.now).unwrap();
    harness.drain();
    let confirmed = Confirmed { ballot: own, round: 1 };
    say(&mut harness, 3, &three(), confirmed);
    assert_eq!(harness.reads_ready, [], "the peer is one epoch behind");
    // The peer has gone through the same change.
    let theirs = three().changed(Change::AddObserver(observer)).unwrap();
    say(&mut harness, 3, &theirs, confirmed);
    assert_eq!(harness.reads_ready, [], "the peer is at the same epoch");
    let later = theirs.changed(Change::Leases(Some(terms))).unwrap();
    let (ballot, first, values) = (ballot(9, 3), slot(2), vec![value("b")]);
    say(&mut harness, 3, &later, Accept { ballot, committed: slot(2), first, values });
    assert_eq!(harness.role(), Role::Leader, "the peer is at a later epoch");
    assert_eq!(harness.replica.status().disagreeing, [(id(3), Disagreement::Quorums)]);
    harness.receive(id(2), confirmed);
    assert_eq!(harness.reads_ready.len(), 1);
}

/// A joiner is formatted with the membership that its operator expects. If another change is chosen
/// first, the joiner is still accepted, because the cluster's first membership is the same.
#[test]
fn joiner_is_accepted_when_another_change_came_first() {
    let second = three().changed(Change::AddObserver(Member::new(id(4)))).unwrap();
    let other = three().changed(Change::AddObserver(Member::new(id(5)))).unwrap();
    let third = other.changed(Change::AddObserver(Member::new(id(4)))).unwrap();
    let mut harness = Harness::start(blank(4, &second), Config::default());
    let (ballot, committed) = (ballot(1, 1), slot(9));
    let noop = Value::Noop;
    let mut values = vec![Value::Membership(Arc::new(other.clone()))];
    values.extend(std::iter::repeat_n(noop, 7));
    values.push(Value::Membership(Arc::new(third.clone())));
    say(&mut harness, 1, &third, Accept { ballot, committed, first: slot(1), values });
    harness.sync();
    assert_eq!((&harness.halted, harness.committed()), (&None, slot(9)));
    assert_eq!(harness.replica.status().epoch, Epoch::new(3));
    // The same holds if the memberships arrive in a snapshot.
    let mut harness = Harness::start(blank(4, &second), Config::default());
    let mut meta = snapshot(9, &other);
    meta.governs = vec![
        EffectiveMembership { from: slot(9), membership: other },
        EffectiveMembership { from: slot(17), membership: third },
    ];
    assert_eq!(harness.replica.install(&meta, harness.now), Ok(()));
    assert_eq!(harness.replica.status().epoch, Epoch::new(3));
}

/// Several joiners are prepared at once and others are added first. This joiner sees two
/// memberships that do not include it, and must not conclude that it was removed.
#[test]
fn joiner_does_not_halt_on_memberships_that_precede_it() {
    let expected = three().changed(Change::AddObserver(Member::new(id(4)))).unwrap();
    let second = three().changed(Change::AddObserver(Member::new(id(5)))).unwrap();
    let third = second.changed(Change::AddObserver(Member::new(id(6)))).unwrap();
    let mut harness = Harness::start(blank(4, &expected), Config::default());
    let noops = || std::iter::repeat_n(Value::Noop, 7);
    let mut values = vec![Value::Membership(Arc::new(second))];
    values.extend(noops());
    values.push(Value::Membership(Arc::new(third.clone())));
    values.extend(noops());
    let (ballot, committed) = (ballot(1, 1), slot(16));
    say(&mut harness, 1, &third, Accept { ballot, committed, first: slot(1), values });
    harness.sync();
    assert_eq!(harness.committed(), slot(16));
    for _ in 0..3 {
        harness.pass(Config::default().heartbeat_interval);
        harness.hear(&[1, 2, 3], |_, heartbeat| {
            (heartbeat.committed, heartbeat.durable, heartbeat.held) =
                (slot(16), slot(16), slot(16));
        });
    }
    assert_eq!(harness.halted, None);
}

/// If a quorum has a mismatched membership, the replica is not quorum-connected: it steps down and
/// does not campaign.
#[test]
fn leader_steps_down_when_a_quorum_is_mismatched() {
    let theirs = formatted(&[1, 2, 3], &[], QuorumRule::Majority, 64);
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2, 3]);
    for step in 0..20 {
        harness.pass(Duration::from_millis(100));
        harness.hear(&[], |_, _| {});
        for peer in [2, 3] {
            let body = harness.pulse_of_a_peer();
            say(&mut harness, peer, &theirs, body);
        }
        if step == 9 {
            let status = harness.replica.status();
            assert_eq!((status.role, status.connectivity), (Role::Follower, Connectivity::Partial));
        }
    }
    assert_eq!(harness.role(), Role::Follower, "it must not campaign");
    let window = Disagreement::Window;
    assert_eq!(harness.replica.status().disagreeing, [(id(2), window), (id(3), window)]);
    assert_eq!(harness.replica.status().connected_peers, []);
}

/// Non-members that claim to be members are also reported, up to a limit.
#[test]
fn mismatched_non_members_are_reported_up_to_a_limit() {
    let theirs = formatted(&[1, 2, 3, 4], &[], QuorumRule::Majority, 8);
    let mut harness = Harness::new(1, 3);
    say(&mut harness, 4, &theirs, Prepare { ballot: ballot(1, 4), from: slot(1) });
    assert_eq!(harness.replica.status().disagreeing, [(id(4), Disagreement::Members)]);
    for number in 5..500 {
        say(&mut harness, number, &theirs, Prepare { ballot: ballot(1, number), from: slot(1) });
    }
    assert_eq!(harness.replica.status().disagreeing.len(), 95);
    // A message from another cluster counts as foreign, not as a mismatch.
    let origin = Origin {
        cluster: paxos_core::ids::ClusterId::new(0xC2),
        membership: theirs.initial_digest(),
        ..harness.origin_of(id(2))
    };
    let body = Body::from(Prepare { ballot: ballot(1, 2), from: slot(1) });
    harness.replica.handle_message(id(2), Message { origin, body }, harness.now);
    assert!(harness.replica.status().disagreeing.iter().all(|(peer, _)| *peer != id(2)));
    assert_eq!(harness.replica.counters().dropped_foreign, 1);
}

#[test]
fn digest_distinguishes_members_quorums_and_windows() {
    let own = three().digest();
    let differs = |other: &Membership| own.disagreement(other.digest());
    assert_eq!(differs(&three()), None);
    let majority = || QuorumRule::Majority;
    for (voters, observers) in [(&[1, 2][..], &[3][..]), (&[1, 2, 4], &[]), (&[1, 2, 3], &[4])] {
        let other = formatted(voters, observers, majority(), 8);
        assert_eq!(differs(&other), Some(Disagreement::Members), "{voters:?} {observers:?}");
    }
    let sets = |sets: &[&[usize]]| -> Vec<VoterSet> {
        sets.iter().map(|set| set.iter().copied().collect()).collect()
    };
    for rule in [
        QuorumRule::Counts { prepare: 3, accept: 1 },
        QuorumRule::Counts { prepare: 1, accept: 3 },
        QuorumRule::Weights { weights: vec![1, 1, 1], prepare: 2, accept: 2 },
        QuorumRule::Weights { weights: vec![1, 1, 2], prepare: 3, accept: 2 },
        QuorumRule::Sets { prepare: sets(&[&[0, 1, 2]]), accept: sets(&[&[0], &[1], &[2]]) },
        QuorumRule::Sets { prepare: sets(&[&[0], &[1], &[2]]), accept: sets(&[&[0, 1, 2]]) },
    ] {
        let other = formatted(&[1, 2, 3], &[], rule.clone(), 8);
        assert_eq!(differs(&other), Some(Disagreement::Quorums), "{rule:?}");
    }
    // Every window size has a distinct digest.
    let windows: BTreeSet<MembershipDigest> = (1..=WINDOW_MAX)
        .map(|window| formatted(&[1, 2, 3], &[], majority(), window).digest())
        .collect();
    assert_eq!(windows.len(), WINDOW_MAX as usize);
    let window = formatted(&[1, 2, 3], &[], majority(), 9);
    assert_eq!(differs(&window), Some(Disagreement::Window));

    // Addresses and keys are not part of the digest.
    let mut voters: Vec<Member> = [1, 2, 3].map(|number| Member::new(id(number))).into();
    voters[1].addresses.push("two.example:7101".to_owned());
    voters[2].keys.push([7; 32]);
    let other = Membership::new(Epoch::FIRST, voters, Vec::new(), majority(), 8).unwrap();
    assert_eq!(differs(&other), None);
}

/// Replicas of different releases compare these six-byte digests, so they must never change.
#[test]
fn digests_are_the_same_in_every_release() {
    let digest = |membership: &Membership| membership.initial_digest().to_bytes();
    let uneven = formatted(&[1, 2, 300], &[7], QuorumRule::Counts { prepare: 3, accept: 1 }, 9);
    assert_eq!(digest(&three()), [96, 111, 31, 16, 170, 23]);
    assert_eq!(digest(&uneven), [96, 4, 222, 36, 58, 73]);
}

#[test]
fn digests_of_many_memberships_are_all_different() {
    let mut digests = BTreeSet::new();
    let mut count = 0;
    for voters in 1..=7_u16 {
        for first in 1..=20 {
            let ids: Vec<u16> = (first..first + voters).collect();
            for accept in 1..=voters {
                let rule = QuorumRule::accepting(voters, accept);
                for window in [1, 8, 64, 256, 65_536] {
                    let digest = formatted(&ids, &[], rule.clone(), window).digest();
                    assert_eq!(MembershipDigest::from_bytes(digest.to_bytes()), digest);
                    digests.insert(digest);
                    count += 1;
                }
            }
        }
    }
    assert_eq!(digests.len(), count);
}
