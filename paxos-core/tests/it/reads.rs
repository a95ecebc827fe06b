//! Leader reads and leases: the rules of docs/protocol.md §12.

use std::time::Duration;

use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{Epoch, Slot, Time};
use paxos_core::membership::{LeaseError, LeaseTerms, Member, Membership};
use paxos_core::message::{
    Accept, Body, Confirm, Confirmed, Connectivity, Heartbeat, Prepare, PromiseEntry, Reject,
    SlotState, Transfer,
};
use paxos_core::output::{ReadError, Recipients, Role};
use paxos_core::quorum::QuorumRule;
use paxos_core::replica::Replica;

use crate::support::harness::{
    Harness, accepted, ballot, blank, id, promise, remembered, slot, value, voters_under,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// Takes the Confirm messages sent since the last call, as (recipients, round).
fn rounds(harness: &mut Harness) -> Vec<(Recipients, u64)> {
    let sent = harness.take_sent().into_iter();
    sent.filter_map(|(to, body)| {
        if let Body::Confirm(Confirm { round, .. }) = body { Some((to, round)) } else { None }
    })
    .collect()
}

/// **R1** A leader issues no read index until a prepare quorum of the membership in effect for the
/// next slot has promised its ballot, and its committed prefix includes every slot and prefix
/// reported in those promises.
#[test]
fn r1_new_leader_serves_no_read_until_reported_slots_are_committed() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    let entry =
        PromiseEntry { slot: slot(1), state: SlotState::Accepted(ballot(1, 2), value("a")) };
    harness.receive(id(2), promise(own, 1, slot(0), vec![entry]));
    assert_eq!(harness.role(), Role::Leader);
    harness.replica.read(harness.now).unwrap();
    harness.drain();
    harness.sync();
    assert_eq!(rounds(&mut harness), [], "reported slots are not committed yet");
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!(rounds(&mut harness), [(Recipients::AllPeers, 1)]);
    harness.receive(id(3), Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.reads_ready.last().map(|(_, point)| *point), Some(slot(1)));

    // A reported committed prefix that the leader has not fetched yet.
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, slot(4), Vec::new()));
    harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!((harness.role(), rounds(&mut harness)), (Role::Leader, Vec::new()));
}

/// **R2** Without a lease, a read index is the leader's committed prefix at the start of a Confirm
/// round. It is valid once an accept quorum of the membership in effect for the slot after it,
/// counting the leader, has confirmed exactly that ballot and round. It serves only the reads that
/// were requested before the round started. R14 may raise it.
#[test]
fn r2_read_is_confirmed_only_by_a_round_that_began_after_it() {
    let mut harness = Harness::new(1, 5);
    let own = harness.lead(&[2, 3]);
    harness.propose("a");
    harness.sync();
    harness.receive(id(2), accepted(own, 1, 1));
    harness.receive(id(3), accepted(own, 1, 1));
    assert_eq!(harness.committed(), slot(1));
    let first = harness.replica.read(harness.now).unwrap();
    let second = harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(rounds(&mut harness), [(Recipients::AllPeers, 1)], "one round for both");
    let late = harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(rounds(&mut harness), []);
    let lower = ballot(own.round() - 1, 1);
    harness.receive(id(2), Confirmed { ballot: lower, round: 1 });
    harness.receive(id(3), Confirmed { ballot: own, round: 2 });
    harness.receive(id(4), Confirmed { ballot: own, round: 1 });
    harness.receive(id(4), Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.reads_ready, [], "stale and duplicate answers are ignored");
    harness.receive(id(5), Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.reads_ready, [(second, slot(1))]);
    assert!(first < second && second < late);
    assert_eq!(
        rounds(&mut harness),
        [(Recipients::AllPeers, 2)],
        "the late read gets the next round"
    );
    assert_eq!(harness.replica.status().reads_waiting, 1);
    harness.receive(id(2), Confirmed { ballot: own, round: 2 });
    harness.receive(id(3), Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.reads_ready.len(), 1, "a late answer confirms only its round");
    harness.receive(id(3), Confirmed { ballot: own, round: 2 });
    assert_eq!(harness.reads_ready.last(), Some(&(late, slot(1))));
    assert_eq!(harness.replica.status().reads_waiting, 0);
    assert_eq!(harness.replica.counters().read_rounds, 2);
}

/// **R3** A replica confirms a round only if it has promised no ballot above the round's. Otherwise
/// it replies with Reject.
#[test]
fn r3_replica_with_higher_promise_does_not_confirm() {
    let mut harness = Harness::new(1, 3);
    harness.receive(
        id(2),
        Accept {
            ballot: ballot(3, 2),
            committed: slot(0),
            first: slot(1),
            values: vec![value("a")],
        },
    );
    harness.sync();
    harness.take_sent();
    let ask = |harness: &mut Harness, round, number| {
        harness.receive(id(2), Confirm { ballot: ballot(round, 2), round: number });
        harness.take_sent()
    };
    let to = Recipients::One(id(2));
    let confirmed =
        |round, number| Body::from(Confirmed { ballot: ballot(round, 2), round: number });
    assert_eq!(ask(&mut harness, 3, 8), [(to, confirmed(3, 8))]);
    assert_eq!(ask(&mut harness, 4, 9), [(to, confirmed(4, 9))], "confirming is not promising");
    assert_eq!(harness.replica.status().promised, Some(ballot(3, 2)));
    let reject = Reject { refused: ballot(2, 2), promised: ballot(3, 2) };
    assert_eq!(ask(&mut harness, 2, 7), [(to, reject.into())]);
    harness.receive(id(3), Confirm { ballot: ballot(9, 2), round: 1 });
    assert_eq!(harness.take_sent(), [], "the sender does not own the ballot");
}

/// **R4** A read is answered from a state that has applied its read index.
///
/// The host enforces this rule. The core only supplies the read index, which may be above the
/// applied slot.
#[test]
fn r4_read_index_is_the_committed_not_the_applied_slot() {
    let mut harness = Harness::new(1, 1);
    harness.pass(Duration::from_millis(1));
    harness.sync();
    assert_eq!(harness.role(), Role::Leader);
    harness.propose("a");
    // The state machine is slow and has not yet reported the value as applied.
    let batch = loop {
        if let Some(batch) = harness.pending.pop() {
            break batch;
        }
        harness.drain();
    };
    harness.replica.handle_durable(batch.into_durable(), harness.now);
    let ticket = harness.replica.read(harness.now).unwrap();
    assert_eq!(harness.replica.status().applied, slot(0));
    harness.drain();
    assert_eq!(harness.reads_ready, [(ticket, slot(1))]);
}

/// **R5** Rounds are numbered within an incarnation, and no number is reused. A leader that stops
/// leading answers none of the waiting reads.
#[test]
fn r5_pending_reads_fail_when_leadership_ends() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    let ticket = harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(rounds(&mut harness), [(Recipients::AllPeers, 1)]);
    harness.receive(id(2), Reject { refused: own, promised: ballot(own.round() + 1, 2) });
    assert_eq!(
        (harness.reads_lost.as_slice(), harness.role()),
        ([ticket].as_slice(), Role::Follower)
    );
    let hint = None;
    assert_eq!(harness.replica.read(harness.now), Err(ReadError::NotLeader { hint }));
    harness.receive(id(3), Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.reads_ready, []);
    let again = harness.lead(&[2]);
    assert!(again > own);
    let next = harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(rounds(&mut harness), [(Recipients::AllPeers, 2)], "round numbers are not reused");
    harness.receive(id(3), Confirmed { ballot: again, round: 1 });
    assert_eq!(harness.reads_ready, [], "an answer to an old ballot is ignored");
    harness.receive(id(3), Confirmed { ballot: again, round: 2 });
    assert_eq!(harness.reads_ready, [(next, slot(0))]);
}

/// Confirm is retransmitted to the voters that have not replied.
#[test]
fn confirm_is_retransmitted_only_to_silent_voters() {
    let mut harness = Harness::new(1, 5);
    let own = harness.lead(&[2, 3]);
    harness.replica.read(harness.now).unwrap();
    harness.drain();
    rounds(&mut harness);
    harness.receive(id(2), Confirmed { ballot: own, round: 1 });
    harness.hear(&[2, 3, 4, 5], |_, _| {});
    harness.pass(HEARTBEAT);
    let again = rounds(&mut harness);
    assert_eq!(again, [3, 4, 5].map(|peer| (Recipients::One(id(peer)), 1)));
}

/// The confirming voters must intersect every prepare quorum, which any accept quorum does
/// regardless of size.
#[test]
fn round_completes_with_an_accept_quorum_of_any_size() {
    for (prepare, accept) in [(2, 4), (4, 2)] {
        let membership = voters_under(5, QuorumRule::Counts { prepare, accept });
        let mut harness = Harness::start(blank(1, &membership), Config::default());
        let promisers: Vec<u16> = (2..=prepare).collect();
        let own = harness.campaign(&[2, 3, 4, 5]);
        harness.sync();
        for peer in promisers {
            harness.receive(id(peer), promise(own, 1, slot(0), Vec::new()));
        }
        assert_eq!(harness.role(), Role::Leader, "{prepare} and {accept}");
        let ticket = harness.replica.read(harness.now).unwrap();
        harness.drain();
        for peer in 2..=accept {
            assert_eq!(harness.reads_ready, [], "{peer} of {accept}");
            harness.receive(id(peer), Confirmed { ballot: own, round: 1 });
        }
        assert_eq!(harness.reads_ready, [(ticket, slot(0))]);
    }
}

/// In a grid of two rows, a full row elects a leader. Choosing a value or confirming a read needs a
/// column.
#[test]
fn a_grid_elects_by_a_row_and_chooses_and_confirms_by_a_column() {
    let membership = voters_under(6, QuorumRule::grid(2, 3).unwrap());
    let mut harness = Harness::start(blank(1, &membership), Config::default());
    let own = harness.campaign(&[2, 3, 4, 5, 6]);
    harness.sync();
    for peer in [2, 4, 5] {
        harness.receive(id(peer), promise(own, 1, slot(0), Vec::new()));
        assert_eq!(harness.role(), Role::Candidate, "a column cannot elect: {peer}");
    }
    harness.receive(id(3), promise(own, 1, slot(0), Vec::new()));
    assert_eq!(harness.role(), Role::Leader, "1, 2 and 3 are a row");

    harness.propose("a");
    harness.sync();
    for peer in [2, 3] {
        harness.receive(id(peer), accepted(own, 1, 1));
        assert_eq!(harness.committed(), slot(0), "a row cannot choose");
    }
    harness.receive(id(5), accepted(own, 1, 1));
    assert_eq!(harness.committed(), slot(1), "2 and 5 are a column");

    let ticket = harness.replica.read(harness.now).unwrap();
    harness.drain();
    for peer in [2, 3] {
        harness.receive(id(peer), Confirmed { ballot: own, round: 1 });
        assert_eq!(harness.reads_ready, [], "a row cannot confirm");
    }
    harness.receive(id(4), Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.reads_ready, [(ticket, slot(1))], "1 and 4 are a column");
}

/// An observer's confirmation does not count.
#[test]
fn only_voters_confirm() {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let observers = vec![Member::new(id(4))];
    let membership =
        Membership::new(Epoch::FIRST, voters, observers, QuorumRule::Majority, 8).unwrap();
    let mut harness = Harness::start(blank(1, &membership), Config::default());
    let own = harness.lead(&[2]);
    let ticket = harness.replica.read(harness.now).unwrap();
    harness.drain();
    let confirmed = Confirmed { ballot: own, round: 1 };
    harness.receive(id(4), confirmed);
    assert_eq!(harness.reads_ready, []);
    harness.receive(id(3), confirmed);
    assert_eq!(harness.reads_ready, [(ticket, slot(0))]);
}

/// Starts a replica with leases of 400 ms and a drift limit of 0.1%.
fn leased(own: u16) -> Harness {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let terms = LeaseTerms::new(LEASE, 1000).unwrap();
    let membership = Membership::majority(voters).unwrap().with_lease(terms);
    let mut harness = Harness::start(blank(own, &membership), Config::default());
    // Skip the startup wait for leases granted before a restart.
    harness.now = harness.now.after(LEASE);
    harness
}

const LEASE: Duration = Duration::from_millis(400);

/// **R7** A leader holds a lease until D · (1 − ρ) / (1 + ρ) has passed on its own clock since it
/// first sent a round that an accept quorum has confirmed, and only while that quorum's membership
/// is in effect for the slot after its committed prefix. While it holds the lease, its committed
/// prefix is immediately a read index, provided that it checks its clock after the read was
/// requested.
#[test]
fn r7_lease_is_timed_from_the_start_of_its_round() {
    let mut harness = leased(1);
    let own = harness.lead(&[2]);
    let asked_at = harness.now;
    assert_eq!(
        rounds(&mut harness),
        [(Recipients::AllPeers, 1)],
        "the lease is requested before any read"
    );
    assert_eq!(harness.replica.status().lease_until, None);
    harness.now = harness.now.after(Duration::from_millis(50));
    harness.receive(id(2), Confirmed { ballot: own, round: 1 });
    let held = LEASE * 999 / 1001;
    assert_eq!(harness.replica.status().lease_until, Some(asked_at.after(held)));
    assert_eq!(harness.replica.counters().read_rounds, 1);
    let served = harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(harness.reads_ready, [(served, slot(0))], "without a round");
    assert_eq!(harness.replica.counters().lease_reads, 1);

    harness.now = asked_at.after(held);
    let waits = harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(harness.reads_ready.len(), 1, "the lease has expired");
    assert!(harness.replica.counters().read_rounds > 1);
    let round = harness.replica.counters().read_rounds;
    harness.receive(id(2), Confirmed { ballot: own, round });
    assert_eq!(harness.reads_ready.last(), Some(&(waits, slot(0))));
}

/// **R6** A replica that confirms a round grants that leader a lease. Until D has passed on its own
/// clock since the confirmation, it answers no Prepare from another replica at or above its
/// promise, starts no ballot itself, and confirms no round from another replica or at a lower
/// ballot.
#[test]
fn r6_grantor_promises_no_other_candidate() {
    let confirmed = |round| Body::from(Confirmed { ballot: ballot(1, 2), round });
    let promised = |harness: &mut Harness, round, from| {
        harness.receive(id(from), Prepare { ballot: ballot(round, from), from: slot(1) });
        harness.sync();
        harness.replica.status().promised
    };
    let mut harness = leased(1);
    harness.receive(id(2), Confirm { ballot: ballot(1, 2), round: 7 });
    assert_eq!(harness.take_sent(), [(Recipients::One(id(2)), confirmed(7))]);
    let granted_at = harness.now;
    assert_eq!(promised(&mut harness, 2, 3), None);
    assert_eq!(harness.take_sent(), [], "no Reject: the candidate will retry");
    assert_eq!(harness.replica.counters().prepares_withheld, 1);
    // Rounds of other replicas, and late rounds of a lower ballot, are not confirmed because they
    // could not be grants.
    for other in [ballot(0, 3), ballot(5, 3), ballot(0, 2)] {
        harness.receive(other.leader(), Confirm { ballot: other, round: 99 });
        assert_eq!(harness.take_sent(), [], "{other}");
    }
    assert_eq!(harness.replica.counters().dropped_stale, 3);
    assert_eq!(promised(&mut harness, 2, 3), None);
    harness.now = granted_at.after(LEASE * 999 / 1000);
    assert_eq!(promised(&mut harness, 2, 3), None);
    harness.now = granted_at.after(LEASE);
    assert_eq!(promised(&mut harness, 2, 3), Some(ballot(2, 3)));

    // The lease holder may campaign again, which implies that it gave up the lease. Once elected,
    // it gets a new one.
    let mut harness = leased(1);
    harness.receive(id(2), Confirm { ballot: ballot(1, 2), round: 7 });
    assert_eq!(promised(&mut harness, 3, 2), Some(ballot(3, 2)));
    harness.take_sent();
    harness.receive(id(2), Confirm { ballot: ballot(3, 2), round: 8 });
    assert!(harness.has_sent("Confirmed"));
}

/// A grantor may receive an Accept from a leader elected by earlier voters. It votes, but sends
/// that leader no promise until the grant expires.
#[test]
fn r6_grantor_votes_for_another_leader_but_withholds_promise() {
    let mut harness = leased(1);
    harness.receive(id(2), Confirm { ballot: ballot(1, 2), round: 7 });
    let granted_at = harness.now;
    let other = ballot(5, 3);
    let values = vec![value("a")];
    harness.receive(id(3), Accept { ballot: other, committed: slot(0), first: slot(1), values });
    harness.sync();
    assert!(harness.has_sent("Accepted"));
    assert_eq!(harness.replica.status().promised, Some(other));
    let answers = |harness: &mut Harness| {
        harness.take_sent();
        harness.receive(id(3), Confirm { ballot: other, round: 1 });
        harness.receive(id(3), Prepare { ballot: other, from: slot(1) });
        harness.sync();
        (harness.has_sent("Promise"), harness.has_sent("Confirmed"))
    };
    harness.now = granted_at.after(LEASE * 999 / 1000);
    assert_eq!(answers(&mut harness), (false, false));
    harness.now = granted_at.after(LEASE);
    assert_eq!(answers(&mut harness), (true, true));
}

#[test]
fn r6_grantor_does_not_campaign() {
    let campaigns_after = |grants: bool| {
        let mut harness = leased(1);
        let beat = |harness: &mut Harness| {
            harness.pass(HEARTBEAT);
            harness.hear(&[2, 3], |_, _| {});
        };
        while harness.replica.counters().campaigns == 0 {
            // Replica 2 leads, but sends only Confirm messages.
            if grants && harness.now < Time::ZERO.after(HEARTBEAT * 40) {
                harness.receive(id(2), Confirm { ballot: ballot(1, 2), round: 7 });
            }
            beat(&mut harness);
        }
        harness.now
    };
    let unbound = campaigns_after(false);
    assert!(unbound < Time::ZERO.after(HEARTBEAT * 20), "{unbound:?}");
    let last_grant = Time::ZERO.after(HEARTBEAT * 39);
    let bound = campaigns_after(true);
    assert!(bound >= last_grant.after(LEASE), "{bound:?}");
    assert!(bound < last_grant.after(LEASE + HEARTBEAT * 20), "{bound:?}");
}

/// **R8** A lease ends when its leader stops leading or transfers leadership. The leader announces
/// the highest round that it no longer relies on. Grants for rounds up to that one end; other
/// grants do not.
#[test]
fn r8_released_lease_frees_its_grantors() {
    let mut harness = leased(1);
    let own = harness.lead(&[2]);
    harness.receive(id(2), Confirmed { ballot: own, round: 1 });
    assert!(harness.replica.status().lease_until.is_some());
    harness.take_sent();
    harness.receive(id(3), Prepare { ballot: ballot(9, 3), from: slot(1) });
    assert_eq!(harness.replica.status().lease_until, None);
    let told =
        |(_, body)| if let Body::Heartbeat(beat) = body { Some(beat.released) } else { None };
    assert_eq!(harness.take_sent().into_iter().find_map(told), Some(1));

    let promises = |released| {
        let mut harness = leased(1);
        // Rounds may arrive out of order.
        for round in [7, 5] {
            harness.receive(id(2), Confirm { ballot: ballot(1, 2), round });
        }
        harness.hear(&[2], |_, heartbeat| heartbeat.released = released);
        harness.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(1) });
        harness.replica.status().promised.is_some()
    };
    assert!(!promises(6), "the grant is for a later round");
    assert!(promises(7));
}

/// **R9** After a start, a replica answers no Prepare at or above its promise, and starts no
/// ballot, until D has passed, because it may have granted a lease before. It may confirm the
/// rounds of a leader that was elected without it, since its earlier grant still keeps it from
/// answering any candidate.
#[test]
fn r9_started_replica_waits_one_lease_before_promising() {
    let membership = leased(1).replica.membership().clone();
    let prepare = Prepare { ballot: ballot(2, 3), from: slot(1) };
    // After a restart, the replica cannot tell whether a Prepare or an Accept raised its promise.
    for known in [vec![], vec![Write::Promised(prepare.ballot)]] {
        let mut harness = Harness::start(remembered(1, &membership, &known), Config::default());
        let started_at = harness.now;
        harness.now = started_at.after(LEASE * 999 / 1000);
        harness.receive(id(3), prepare);
        harness.sync();
        assert!(!harness.has_sent("Promise"));
        harness.now = started_at.after(LEASE);
        harness.receive(id(3), prepare);
        harness.sync();
        assert!(harness.has_sent("Promise"));
        assert_eq!(harness.replica.status().promised, Some(prepare.ballot));
    }
    let mut harness = Harness::start(remembered(1, &membership, &[]), Config::default());
    harness.receive(id(2), Confirm { ballot: ballot(1, 2), round: 1 });
    harness.sync();
    assert!(harness.has_sent("Confirmed"));
    // It does not even answer a Prepare from the leader that it confirmed.
    harness.receive(id(2), Prepare { ballot: ballot(2, 2), from: slot(1) });
    harness.sync();
    assert!(!harness.has_sent("Promise"));
}

#[test]
fn an_election_timeout_below_the_lease_is_refused() {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let terms = LeaseTerms::new(Duration::from_millis(501), 1000).unwrap();
    let membership = Membership::majority(voters).unwrap().with_lease(terms);
    let recovered = blank(1, &membership);
    let refused = Replica::recover(Config::default(), recovered, Slot::ZERO, 1, Time::ZERO);
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("election_timeout must be at least the lease"), "{error}");
    let ms = Duration::from_millis;
    assert_eq!(LeaseTerms::new(ms(400), 1_000_000), Err(LeaseError));
    assert_eq!(LeaseTerms::new(ms(400), 0), Err(LeaseError), "zero drift is invalid");
    assert_eq!(LeaseTerms::new(Duration::ZERO, 1), Err(LeaseError));
    assert_eq!(LeaseTerms::new(ms(60_001), 1), Err(LeaseError));
    assert!(LeaseTerms::new(ms(1000), 1).unwrap().leader_duration() < ms(1000));
    assert_eq!(LeaseTerms::new(ms(1000), 600_000).unwrap().leader_duration(), ms(250));
}

/// The transfer target may be elected before the last confirmation arrives, so that round's grants
/// have ended.
#[test]
fn r8_late_confirmation_does_not_renew_a_released_lease() {
    let mut harness = leased(1);
    let own = harness.lead(&[2]);
    harness.hear(&[2, 3], |_, heartbeat| heartbeat.connectivity = Connectivity::Quorum);
    harness.replica.transfer(id(2), harness.now).unwrap();
    harness.drain();
    assert!(harness.has_sent("Transfer"));
    harness.receive(id(2), Confirmed { ballot: own, round: 1 });
    assert_eq!(harness.replica.status().lease_until, None);
}

#[test]
fn r8_leader_releases_its_lease_before_a_transfer() {
    let mut harness = leased(1);
    let own = harness.lead(&[2]);
    harness.receive(id(2), Confirmed { ballot: own, round: 1 });
    harness.hear(&[2, 3], |_, heartbeat| heartbeat.connectivity = Connectivity::Quorum);
    assert!(harness.replica.status().lease_until.is_some());
    harness.take_sent();
    harness.replica.transfer(id(2), harness.now).unwrap();
    harness.drain();
    assert_eq!(harness.replica.status().lease_until, None);
    let sent = harness.take_sent();
    let transfer = Transfer { ballot: own, committed: slot(0), released: 1 };
    assert!(sent.contains(&(Recipients::One(id(2)), transfer.into())), "{sent:?}");
    let told = |(_, body): &(_, Body)| matches!(body, Body::Heartbeat(beat) if beat.released == 1);
    assert!(sent.iter().any(told), "{sent:?}");
    // A new round would obtain a new lease, so none is started.
    harness.replica.read(harness.now).unwrap();
    harness.pass(HEARTBEAT);
    assert_eq!(rounds(&mut harness), []);

    // The transfer target is itself a grantor.
    let mut heir = leased(2);
    heir.receive(id(1), Confirm { ballot: ballot(1, 1), round: 3 });
    let campaigns = |harness: &mut Harness, released| {
        let leads = |peer, heartbeat: &mut Heartbeat| {
            heartbeat.connectivity = Connectivity::Quorum;
            heartbeat.leader = (peer == 1).then_some(ballot(1, 1));
        };
        harness.pass(HEARTBEAT);
        harness.hear(&[1, 3], leads);
        harness.receive(id(1), Transfer { ballot: ballot(1, 1), committed: slot(0), released });
        harness.replica.counters().campaigns
    };
    assert_eq!(campaigns(&mut heir, 2), 0);
    assert_eq!(campaigns(&mut heir, 3), 1);
}
