//! Tests of timer behaviour that a cluster test would only see as a slower election.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;
use crate::membership::LeaseTerms;

const OWN: ReplicaId = ReplicaId::new(1);
const PEER: ReplicaId = ReplicaId::new(2);
const THIRD: ReplicaId = ReplicaId::new(3);
const INCARNATION: Incarnation = Incarnation::new(1, 0);

fn at(millis: u64) -> Time {
    Time::from_nanos(millis * 1_000_000)
}

fn three() -> Membership {
    Membership::voters_only([OWN, PEER, THIRD]).unwrap()
}

/// Uses the default timers: heartbeats every 100 ms, elections after 500 to 750 ms.
fn start(membership: &Membership) -> Pacemaker {
    Pacemaker::new(
        &Config::default(),
        &MembershipHistory::recovered(membership, &[]),
        OWN,
        INCARNATION,
        7,
        at(0),
    )
}

/// Returns the heartbeat of a peer that reaches a quorum and echoes heartbeat 1.
fn heartbeat(sequence: u64) -> Heartbeat {
    Heartbeat {
        sequence,
        echoes: vec![Echo { peer: OWN, incarnation: INCARNATION, sequence: 1 }],
        promised: None,
        leader: None,
        connectivity: Connectivity::Quorum,
        committed: Slot::ZERO,
        durable: Slot::ZERO,
        held: Slot::ZERO,
        released: 0,
        priority: Priority::default(),
    }
}

/// Returns the longest delay of a hastened election, rounded up to a multiple of 50 ms.
fn longest_haste(pacemaker: &mut Pacemaker) -> u64 {
    let draw = |_| {
        pacemaker.disarm(Timer::Election);
        pacemaker.hasten_election(at(0));
        pacemaker.deadline(Timer::Election).unwrap().nanos() / 1_000_000
    };
    (0..2000).map(draw).max().unwrap().next_multiple_of(50)
}

#[test]
fn candidates_that_are_outbid_leave_time_for_a_slow_disk() {
    let mut pacemaker = start(&three());
    pacemaker.note_campaign(at(0));
    pacemaker.note_written(at(600));

    // First the jitter, then the disk's write time, doubling up to twice `disk_stall`.
    for range in [250, 1200, 2400, 4000, 4000] {
        assert_eq!(longest_haste(&mut pacemaker), 100 + range);
        pacemaker.note_outbid();
    }

    pacemaker.reset_backoff();
    assert_eq!(longest_haste(&mut pacemaker), 350);
}

#[test]
fn heartbeat_overdue_by_an_election_timeout_is_a_pause() {
    let pacemaker = start(&three());
    assert_eq!([500, 501].map(|now| pacemaker.was_paused(at(now))), [false, true]);
    assert!(!start(&Membership::voters_only([OWN]).unwrap()).was_paused(at(501)));
}

#[test]
fn heartbeats_are_remembered_as_long_as_their_echo_counts() {
    let mut pacemaker = start(&three());
    for (now, kept) in [(0, 1), (500, 2), (501, 2), (2000, 1)] {
        pacemaker.next_heartbeat(at(now));
        assert_eq!(pacemaker.sent.len(), kept, "at {now} ms");
    }
}

#[test]
fn echo_connects_only_the_incarnation_that_sent_it() {
    let mut pacemaker = start(&three());
    pacemaker.next_heartbeat(at(0));
    pacemaker.on_heartbeat(PEER, INCARNATION, &heartbeat(1), at(1));

    let deaf = Heartbeat { echoes: Vec::new(), ..heartbeat(2) };
    for (incarnation, connected) in [(INCARNATION, true), (Incarnation::new(2, 0), false)] {
        pacemaker.on_heartbeat(PEER, incarnation, &deaf, at(2));
        assert_eq!(pacemaker.is_connected(PEER, at(2)), connected);
    }
}

#[test]
fn former_voter_is_not_a_transfer_candidate() {
    let mut pacemaker = start(&three());
    pacemaker.next_heartbeat(at(0));
    pacemaker.on_heartbeat(PEER, INCARNATION, &heartbeat(1), at(1));
    assert!(pacemaker.can_lead(PEER, at(1)));
    let others = Membership::voters_only([OWN, THIRD]).unwrap();
    pacemaker.set_peers(&[PEER, THIRD], &MembershipHistory::recovered(&others, &[]));
    assert!(pacemaker.is_connected(PEER, at(1)) && !pacemaker.can_lead(PEER, at(1)));
}

#[test]
fn vouching_is_ignored_when_leader_reports_no_quorum() {
    let mut pacemaker = start(&three());
    let leader = Some(Ballot::new(1, THIRD));
    pacemaker.next_heartbeat(at(0));
    pacemaker.on_heartbeat(PEER, INCARNATION, &Heartbeat { leader, ..heartbeat(1) }, at(1));
    assert!(pacemaker.is_vouched(at(1)));

    let own_word = Heartbeat { leader, connectivity: Connectivity::Partial, ..heartbeat(1) };
    pacemaker.on_heartbeat(THIRD, INCARNATION, &own_word, at(1));
    assert!(!pacemaker.is_vouched(at(1)));
}

/// Returns a pacemaker that has granted [`PEER`] a lease from 1,000 to 1,400 ms.
fn grantor() -> Pacemaker {
    let terms = LeaseTerms::new(Duration::from_millis(400), 1000).unwrap();
    let mut pacemaker = start(&three().with_lease(terms));
    assert!(pacemaker.grant_lease(Ballot::new(1, PEER), 1, at(1000)));
    pacemaker
}

#[test]
fn a_grantor_campaigns_soon_after_its_grant() {
    let mut pacemaker = grantor();
    pacemaker.arm_election_after_grants(at(1100));
    assert_eq!([1399, 1650].map(|now| pacemaker.take_due(Timer::Election, at(now))), [false, true]);
}

/// Regression: after leases were disabled, a voter confirmed the next leader during its grant. The
/// lease had already ended (R13), so no read was stale, but R6 has no such exception.
#[test]
fn r6_a_grant_binds_after_leases_were_turned_off() {
    let mut pacemaker = grantor();
    pacemaker.set_peers(&[PEER, THIRD], &MembershipHistory::recovered(&three(), &[]));
    assert!(!pacemaker.has_leases());
    let next = Ballot::new(2, THIRD);
    assert_eq!([1399, 1400].map(|now| pacemaker.grant_lease(next, 1, at(now))), [false, true]);
    assert!(!pacemaker.withholds_from(PEER, at(1400)), "nothing new is granted");
}

/// Two ballots of one round.
const LOW: Ballot = Ballot::new(1, PEER);
const HIGH: Ballot = Ballot::new(1, THIRD);

#[test]
fn same_round_the_higher_leader_is_the_highest_ballot_in_either_order() {
    for ballots in [[LOW, HIGH], [HIGH, LOW]] {
        let mut pacemaker = start(&three());
        for ballot in ballots {
            let leads = Heartbeat { leader: Some(ballot), promised: Some(ballot), ..heartbeat(1) };
            assert!(pacemaker.on_heartbeat(ballot.leader(), INCARNATION, &leads, at(0)));
            pacemaker.withhold(ballot);
            pacemaker.note_vote(PEER, ballot, Slot::new(if ballot == LOW { 2 } else { 1 }));
        }

        assert_eq!(pacemaker.seen(), Some(HIGH));
        assert_eq!(pacemaker.withheld(), Some(HIGH));
        assert_eq!(pacemaker.heard_leader(at(0)), Some(HIGH));
        assert_eq!(pacemaker.vouches_for(at(0)), Some(HIGH));
        assert_eq!(pacemaker.voted(PEER), Some((HIGH, Slot::FIRST)));
    }
}

#[test]
fn same_round_a_peer_that_follows_one_leader_does_not_support_the_other() {
    let mut pacemaker = start(&three());
    pacemaker.next_heartbeat(at(0));
    let follows = Heartbeat { leader: Some(HIGH), promised: Some(HIGH), ..heartbeat(1) };
    assert!(pacemaker.on_heartbeat(PEER, INCARNATION, &follows, at(0)));
    assert!(pacemaker.says_promised(PEER, HIGH, at(0)));
    assert!(!pacemaker.says_promised(PEER, LOW, at(0)));
    assert!(pacemaker.denies(LOW, at(0)));
}

/// **E19** A replica waits for each peer by the timeout of its own link: in E1, E3, E7 and E11, and when the
/// peer leads or campaigns. A campaign waits by the longest timeout of a connected voter. A peer whose
/// timeout exceeds the election timeout cannot vouch for a leader.
#[test]
fn e19_slow_peer_is_waited_for_but_delays_no_election() {
    let mut pacemaker = start(&three());
    pacemaker.set_peer_timeout(PEER, Duration::from_secs(4));
    pacemaker.next_heartbeat(at(0));
    let led = Heartbeat { leader: Some(Ballot::new(1, THIRD)), ..heartbeat(1) };
    pacemaker.on_heartbeat(THIRD, INCARNATION, &led, at(1));
    pacemaker.next_heartbeat(at(900));
    let now = at(1000);
    pacemaker.on_heartbeat(PEER, INCARNATION, &led, now);

    assert_eq!(pacemaker.connected_peers(now), [PEER]);
    assert_eq!(pacemaker.heard_leader(now), None);
    assert!(!pacemaker.is_vouched(now));

    pacemaker.await_peer(PEER, now);
    assert!(pacemaker.deadline(Timer::Election) >= Some(at(5000)));
    pacemaker.await_peer(THIRD, now);
    assert!(pacemaker.deadline(Timer::Election) < Some(at(1750)));
    pacemaker.await_voters(now);
    assert!(pacemaker.deadline(Timer::Election) >= Some(at(5000)));

    // Once the quorum needs the slow peer, it vouches. The silent one stays disconnected.
    pacemaker.set_peer_timeout(THIRD, Duration::from_millis(500));
    let election_timeout = Duration::from_secs(4);
    pacemaker.set_timeouts(&Config { election_timeout, ..Config::default() });
    assert!(pacemaker.is_vouched(now));
    assert_eq!(pacemaker.connected_peers(now), [PEER]);
}

/// A distant leader that has handed over needs a round trip to announce its lower priority.
#[test]
fn transfer_by_priority_waits_by_the_timeout_of_its_target() {
    let mut pacemaker = start(&three());
    pacemaker.set_peer_timeout(PEER, Duration::from_secs(4));
    pacemaker.begin_leadership(at(0));
    assert!(pacemaker.may_yield(THIRD, at(2000)));
    assert!(!pacemaker.may_yield(PEER, at(15_999)) && pacemaker.may_yield(PEER, at(16_000)));
}
