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

use crate::bed::{
    Bed, accepted, ballot, blank, id, promise, remembered, slot, value, voters_under,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// Takes the Confirm messages sent since the last call, as (recipients, round).
fn rounds(bed: &mut Bed) -> Vec<(Recipients, u64)> {
    let sent = bed.take_sent().into_iter();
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
    let mut bed = Bed::new(1, 3);
    let own = bed.campaign(&[2, 3]);
    bed.sync();
    let entry =
        PromiseEntry { slot: slot(1), state: SlotState::Accepted(ballot(1, 2), value("a")) };
    bed.receive(id(2), promise(own, 1, slot(0), vec![entry]));
    assert_eq!(bed.role(), Role::Leader);
    bed.replica.read(bed.now).unwrap();
    bed.drain();
    bed.sync();
    assert_eq!(rounds(&mut bed), [], "reported slots are not committed yet");
    bed.receive(id(2), accepted(own, 1, 1));
    assert_eq!(rounds(&mut bed), [(Recipients::AllPeers, 1)]);
    bed.receive(id(3), Confirmed { ballot: own, round: 1 });
    assert_eq!(bed.reads_ready.last().map(|(_, point)| *point), Some(slot(1)));

    // A reported committed prefix that the leader has not fetched yet.
    let mut bed = Bed::new(1, 3);
    let own = bed.campaign(&[2, 3]);
    bed.sync();
    bed.receive(id(2), promise(own, 1, slot(4), Vec::new()));
    bed.replica.read(bed.now).unwrap();
    bed.drain();
    assert_eq!((bed.role(), rounds(&mut bed)), (Role::Leader, Vec::new()));
}

/// **R2** Without a lease, a read index is the leader's committed prefix at the start of a Confirm
/// round. It is valid once an accept quorum of the membership in effect for the slot after it,
/// counting the leader, has confirmed exactly that ballot and round. It serves only the reads that
/// were requested before the round started.
#[test]
fn r2_read_is_confirmed_only_by_a_round_that_began_after_it() {
    let mut bed = Bed::new(1, 5);
    let own = bed.lead(&[2, 3]);
    bed.propose("a");
    bed.sync();
    bed.receive(id(2), accepted(own, 1, 1));
    bed.receive(id(3), accepted(own, 1, 1));
    assert_eq!(bed.committed(), slot(1));
    let first = bed.replica.read(bed.now).unwrap();
    let second = bed.replica.read(bed.now).unwrap();
    bed.drain();
    assert_eq!(rounds(&mut bed), [(Recipients::AllPeers, 1)], "one round for both");
    let late = bed.replica.read(bed.now).unwrap();
    bed.drain();
    assert_eq!(rounds(&mut bed), []);
    let lower = ballot(own.round() - 1, 1);
    bed.receive(id(2), Confirmed { ballot: lower, round: 1 });
    bed.receive(id(3), Confirmed { ballot: own, round: 2 });
    bed.receive(id(4), Confirmed { ballot: own, round: 1 });
    bed.receive(id(4), Confirmed { ballot: own, round: 1 });
    assert_eq!(bed.reads_ready, [], "stale and duplicate answers are ignored");
    bed.receive(id(5), Confirmed { ballot: own, round: 1 });
    assert_eq!(bed.reads_ready, [(second, slot(1))]);
    assert!(first < second && second < late);
    assert_eq!(rounds(&mut bed), [(Recipients::AllPeers, 2)], "the late read gets the next round");
    assert_eq!(bed.replica.status().reads_waiting, 1);
    bed.receive(id(2), Confirmed { ballot: own, round: 2 });
    bed.receive(id(3), Confirmed { ballot: own, round: 1 });
    assert_eq!(bed.reads_ready.len(), 1, "a late answer confirms only its round");
    bed.receive(id(3), Confirmed { ballot: own, round: 2 });
    assert_eq!(bed.reads_ready.last(), Some(&(late, slot(1))));
    assert_eq!(bed.replica.status().reads_waiting, 0);
    assert_eq!(bed.replica.counters().read_rounds, 2);
}

/// **R3** A replica confirms a round only if it has promised no ballot above the round's. Otherwise
/// it replies with Reject.
#[test]
fn r3_replica_with_higher_promise_does_not_confirm() {
    let mut bed = Bed::new(1, 3);
    bed.receive(
        id(2),
        Accept {
            ballot: ballot(3, 2),
            committed: slot(0),
            first: slot(1),
            values: vec![value("a")],
        },
    );
    bed.sync();
    bed.take_sent();
    let ask = |bed: &mut Bed, round, number| {
        bed.receive(id(2), Confirm { ballot: ballot(round, 2), round: number });
        bed.take_sent()
    };
    let to = Recipients::One(id(2));
    let confirmed =
        |round, number| Body::from(Confirmed { ballot: ballot(round, 2), round: number });
    assert_eq!(ask(&mut bed, 3, 8), [(to, confirmed(3, 8))]);
    assert_eq!(ask(&mut bed, 4, 9), [(to, confirmed(4, 9))], "confirming is not promising");
    assert_eq!(bed.replica.status().promised, Some(ballot(3, 2)));
    let reject = Reject { refused: ballot(2, 2), promised: ballot(3, 2) };
    assert_eq!(ask(&mut bed, 2, 7), [(to, reject.into())]);
    bed.receive(id(3), Confirm { ballot: ballot(9, 2), round: 1 });
    assert_eq!(bed.take_sent(), [], "the sender does not own the ballot");
}

/// **R4** A read is answered from a state that has applied its read index.
///
/// The host enforces this rule. The core only supplies the read index, which may be above the
/// applied slot.
#[test]
fn r4_read_index_is_the_committed_not_the_applied_slot() {
    let mut bed = Bed::new(1, 1);
    bed.pass(Duration::from_millis(1));
    bed.sync();
    assert_eq!(bed.role(), Role::Leader);
    bed.propose("a");
    // The state machine is slow and has not yet reported the value as applied.
    let batch = loop {
        if let Some(batch) = bed.pending.pop() {
            break batch;
        }
        bed.drain();
    };
    bed.replica.handle_durable(batch.into_durable(), bed.now);
    let ticket = bed.replica.read(bed.now).unwrap();
    assert_eq!(bed.replica.status().applied, slot(0));
    bed.drain();
    assert_eq!(bed.reads_ready, [(ticket, slot(1))]);
}

/// **R5** Rounds are numbered within an incarnation, and no number is reused. A leader that stops
/// leading answers none of the waiting reads.
#[test]
fn r5_pending_reads_fail_when_leadership_ends() {
    let mut bed = Bed::new(1, 3);
    let own = bed.lead(&[2]);
    let ticket = bed.replica.read(bed.now).unwrap();
    bed.drain();
    assert_eq!(rounds(&mut bed), [(Recipients::AllPeers, 1)]);
    bed.receive(id(2), Reject { refused: own, promised: ballot(own.round() + 1, 2) });
    assert_eq!((bed.reads_lost.as_slice(), bed.role()), ([ticket].as_slice(), Role::Follower));
    let hint = None;
    assert_eq!(bed.replica.read(bed.now), Err(ReadError::NotLeader { hint }));
    bed.receive(id(3), Confirmed { ballot: own, round: 1 });
    assert_eq!(bed.reads_ready, []);
    let again = bed.lead(&[2]);
    assert!(again > own);
    let next = bed.replica.read(bed.now).unwrap();
    bed.drain();
    assert_eq!(rounds(&mut bed), [(Recipients::AllPeers, 2)], "round numbers are not reused");
    bed.receive(id(3), Confirmed { ballot: again, round: 1 });
    assert_eq!(bed.reads_ready, [], "an answer to an old ballot is ignored");
    bed.receive(id(3), Confirmed { ballot: again, round: 2 });
    assert_eq!(bed.reads_ready, [(next, slot(0))]);
}

/// Confirm is retransmitted to the voters that have not replied.
#[test]
fn confirm_is_retransmitted_only_to_silent_voters() {
    let mut bed = Bed::new(1, 5);
    let own = bed.lead(&[2, 3]);
    bed.replica.read(bed.now).unwrap();
    bed.drain();
    rounds(&mut bed);
    bed.receive(id(2), Confirmed { ballot: own, round: 1 });
    bed.hear(&[2, 3, 4, 5], |_, _| {});
    bed.pass(HEARTBEAT);
    let again = rounds(&mut bed);
    assert_eq!(again, [3, 4, 5].map(|peer| (Recipients::One(id(peer)), 1)));
}

/// The confirming voters must intersect every prepare quorum, which any accept quorum does
/// regardless of size.
#[test]
fn round_completes_with_an_accept_quorum_of_any_size() {
    for (prepare, accept) in [(2, 4), (4, 2)] {
        let membership = voters_under(5, QuorumRule::Counts { prepare, accept });
        let mut bed = Bed::start(blank(1, &membership), Config::default());
        let promisers: Vec<u16> = (2..=prepare).collect();
        let own = bed.campaign(&[2, 3, 4, 5]);
        bed.sync();
        for peer in promisers {
            bed.receive(id(peer), promise(own, 1, slot(0), Vec::new()));
        }
        assert_eq!(bed.role(), Role::Leader, "{prepare} and {accept}");
        let ticket = bed.replica.read(bed.now).unwrap();
        bed.drain();
        for peer in 2..=accept {
            assert_eq!(bed.reads_ready, [], "{peer} of {accept}");
            bed.receive(id(peer), Confirmed { ballot: own, round: 1 });
        }
        assert_eq!(bed.reads_ready, [(ticket, slot(0))]);
    }
}

/// In a grid of two rows, a full row elects a leader. Choosing a value or confirming a read needs a
/// column.
#[test]
fn a_grid_elects_by_a_row_and_chooses_and_confirms_by_a_column() {
    let membership = voters_under(6, QuorumRule::grid(2, 3).unwrap());
    let mut bed = Bed::start(blank(1, &membership), Config::default());
    let own = bed.campaign(&[2, 3, 4, 5, 6]);
    bed.sync();
    for peer in [2, 4, 5] {
        bed.receive(id(peer), promise(own, 1, slot(0), Vec::new()));
        assert_eq!(bed.role(), Role::Candidate, "a column cannot elect: {peer}");
    }
    bed.receive(id(3), promise(own, 1, slot(0), Vec::new()));
    assert_eq!(bed.role(), Role::Leader, "1, 2 and 3 are a row");

    bed.propose("a");
    bed.sync();
    for peer in [2, 3] {
        bed.receive(id(peer), accepted(own, 1, 1));
        assert_eq!(bed.committed(), slot(0), "a row cannot choose");
    }
    bed.receive(id(5), accepted(own, 1, 1));
    assert_eq!(bed.committed(), slot(1), "2 and 5 are a column");

    let ticket = bed.replica.read(bed.now).unwrap();
    bed.drain();
    for peer in [2, 3] {
        bed.receive(id(peer), Confirmed { ballot: own, round: 1 });
        assert_eq!(bed.reads_ready, [], "a row cannot confirm");
    }
    bed.receive(id(4), Confirmed { ballot: own, round: 1 });
    assert_eq!(bed.reads_ready, [(ticket, slot(1))], "1 and 4 are a column");
}

/// An observer's confirmation does not count.
#[test]
fn only_voters_confirm() {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let observers = vec![Member::new(id(4))];
    let membership =
        Membership::new(Epoch::FIRST, voters, observers, QuorumRule::Majority, 8).unwrap();
    let mut bed = Bed::start(blank(1, &membership), Config::default());
    let own = bed.lead(&[2]);
    let ticket = bed.replica.read(bed.now).unwrap();
    bed.drain();
    let confirmed = Confirmed { ballot: own, round: 1 };
    bed.receive(id(4), confirmed);
    assert_eq!(bed.reads_ready, []);
    bed.receive(id(3), confirmed);
    assert_eq!(bed.reads_ready, [(ticket, slot(0))]);
}

/// Starts a replica with leases of 400 ms and a drift limit of 0.1%.
fn leased(own: u16) -> Bed {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let terms = LeaseTerms::new(LEASE, 1000).unwrap();
    let membership = Membership::majority(voters).unwrap().with_lease(terms);
    let mut bed = Bed::start(blank(own, &membership), Config::default());
    // Skip the startup wait for leases granted before a restart.
    bed.now = bed.now.after(LEASE);
    bed
}

const LEASE: Duration = Duration::from_millis(400);

/// **R7** A leader holds a lease until D · (1 − ρ) / (1 + ρ) has passed on its own clock since it
/// first sent a round that an accept quorum has confirmed, and only while that quorum's membership
/// is in effect for the slot after its committed prefix. While it holds the lease, its committed
/// prefix is immediately a read index, provided that it checks its clock after the read was
/// requested.
#[test]
fn r7_lease_is_timed_from_the_start_of_its_round() {
    let mut bed = leased(1);
    let own = bed.lead(&[2]);
    let asked_at = bed.now;
    assert_eq!(
        rounds(&mut bed),
        [(Recipients::AllPeers, 1)],
        "the lease is requested before any read"
    );
    assert_eq!(bed.replica.status().lease_until, None);
    bed.now = bed.now.after(Duration::from_millis(50));
    bed.receive(id(2), Confirmed { ballot: own, round: 1 });
    let held = LEASE * 999 / 1001;
    assert_eq!(bed.replica.status().lease_until, Some(asked_at.after(held)));
    assert_eq!(bed.replica.counters().read_rounds, 1);
    let served = bed.replica.read(bed.now).unwrap();
    bed.drain();
    assert_eq!(bed.reads_ready, [(served, slot(0))], "without a round");
    assert_eq!(bed.replica.counters().lease_reads, 1);

    bed.now = asked_at.after(held);
    let waits = bed.replica.read(bed.now).unwrap();
    bed.drain();
    assert_eq!(bed.reads_ready.len(), 1, "the lease has expired");
    assert!(bed.replica.counters().read_rounds > 1);
    let round = bed.replica.counters().read_rounds;
    bed.receive(id(2), Confirmed { ballot: own, round });
    assert_eq!(bed.reads_ready.last(), Some(&(waits, slot(0))));
}

/// **R6** A replica that confirms a round grants that leader a lease. Until D has passed on its own
/// clock since the confirmation, it answers no Prepare from another replica at or above its
/// promise, starts no ballot itself, and confirms no round from another replica or at a lower
/// ballot.
#[test]
fn r6_grantor_promises_no_other_candidate() {
    let confirmed = |round| Body::from(Confirmed { ballot: ballot(1, 2), round });
    let promised = |bed: &mut Bed, round, from| {
        bed.receive(id(from), Prepare { ballot: ballot(round, from), from: slot(1) });
        bed.sync();
        bed.replica.status().promised
    };
    let mut bed = leased(1);
    bed.receive(id(2), Confirm { ballot: ballot(1, 2), round: 7 });
    assert_eq!(bed.take_sent(), [(Recipients::One(id(2)), confirmed(7))]);
    let granted_at = bed.now;
    assert_eq!(promised(&mut bed, 2, 3), None);
    assert_eq!(bed.take_sent(), [], "no Reject: the candidate will retry");
    assert_eq!(bed.replica.counters().prepares_withheld, 1);
    // Rounds of other replicas, and late rounds of a lower ballot, are not confirmed because they
    // could not be grants.
    for other in [ballot(0, 3), ballot(5, 3), ballot(0, 2)] {
        bed.receive(other.leader(), Confirm { ballot: other, round: 99 });
        assert_eq!(bed.take_sent(), [], "{other}");
    }
    assert_eq!(bed.replica.counters().dropped_stale, 3);
    assert_eq!(promised(&mut bed, 2, 3), None);
    bed.now = granted_at.after(LEASE * 999 / 1000);
    assert_eq!(promised(&mut bed, 2, 3), None);
    bed.now = granted_at.after(LEASE);
    assert_eq!(promised(&mut bed, 2, 3), Some(ballot(2, 3)));

    // The lease holder may campaign again, which implies that it gave up the lease. Once elected,
    // it gets a new one.
    let mut bed = leased(1);
    bed.receive(id(2), Confirm { ballot: ballot(1, 2), round: 7 });
    assert_eq!(promised(&mut bed, 3, 2), Some(ballot(3, 2)));
    bed.take_sent();
    bed.receive(id(2), Confirm { ballot: ballot(3, 2), round: 8 });
    assert!(bed.has_sent("Confirmed"));
}

/// A grantor may receive an Accept from a leader elected by earlier voters. It votes, but sends
/// that leader no promise until the grant expires.
#[test]
fn r6_grantor_votes_for_another_leader_but_withholds_promise() {
    let mut bed = leased(1);
    bed.receive(id(2), Confirm { ballot: ballot(1, 2), round: 7 });
    let granted_at = bed.now;
    let other = ballot(5, 3);
    let values = vec![value("a")];
    bed.receive(id(3), Accept { ballot: other, committed: slot(0), first: slot(1), values });
    bed.sync();
    assert!(bed.has_sent("Accepted"));
    assert_eq!(bed.replica.status().promised, Some(other));
    let answers = |bed: &mut Bed| {
        bed.take_sent();
        bed.receive(id(3), Confirm { ballot: other, round: 1 });
        bed.receive(id(3), Prepare { ballot: other, from: slot(1) });
        bed.sync();
        (bed.has_sent("Promise"), bed.has_sent("Confirmed"))
    };
    bed.now = granted_at.after(LEASE * 999 / 1000);
    assert_eq!(answers(&mut bed), (false, false));
    bed.now = granted_at.after(LEASE);
    assert_eq!(answers(&mut bed), (true, true));
}

#[test]
fn r6_grantor_does_not_campaign() {
    let campaigns_after = |grants: bool| {
        let mut bed = leased(1);
        let beat = |bed: &mut Bed| {
            bed.pass(HEARTBEAT);
            bed.hear(&[2, 3], |_, _| {});
        };
        while bed.replica.counters().campaigns == 0 {
            // Replica 2 leads, but sends only Confirm messages.
            if grants && bed.now < Time::ZERO.after(HEARTBEAT * 40) {
                bed.receive(id(2), Confirm { ballot: ballot(1, 2), round: 7 });
            }
            beat(&mut bed);
        }
        bed.now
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
    let mut bed = leased(1);
    let own = bed.lead(&[2]);
    bed.receive(id(2), Confirmed { ballot: own, round: 1 });
    assert!(bed.replica.status().lease_until.is_some());
    bed.take_sent();
    bed.receive(id(3), Prepare { ballot: ballot(9, 3), from: slot(1) });
    assert_eq!(bed.replica.status().lease_until, None);
    let told =
        |(_, body)| if let Body::Heartbeat(beat) = body { Some(beat.released) } else { None };
    assert_eq!(bed.take_sent().into_iter().find_map(told), Some(1));

    let promises = |released| {
        let mut bed = leased(1);
        // Rounds may arrive out of order.
        for round in [7, 5] {
            bed.receive(id(2), Confirm { ballot: ballot(1, 2), round });
        }
        bed.hear(&[2], |_, heartbeat| heartbeat.released = released);
        bed.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(1) });
        bed.replica.status().promised.is_some()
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
        let mut bed = Bed::start(remembered(1, &membership, &known), Config::default());
        let started_at = bed.now;
        bed.now = started_at.after(LEASE * 999 / 1000);
        bed.receive(id(3), prepare);
        bed.sync();
        assert!(!bed.has_sent("Promise"));
        bed.now = started_at.after(LEASE);
        bed.receive(id(3), prepare);
        bed.sync();
        assert!(bed.has_sent("Promise"));
        assert_eq!(bed.replica.status().promised, Some(prepare.ballot));
    }
    let mut bed = Bed::start(remembered(1, &membership, &[]), Config::default());
    bed.receive(id(2), Confirm { ballot: ballot(1, 2), round: 1 });
    bed.sync();
    assert!(bed.has_sent("Confirmed"));
    // It does not even answer a Prepare from the leader that it confirmed.
    bed.receive(id(2), Prepare { ballot: ballot(2, 2), from: slot(1) });
    bed.sync();
    assert!(!bed.has_sent("Promise"));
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
    let mut bed = leased(1);
    let own = bed.lead(&[2]);
    bed.hear(&[2, 3], |_, heartbeat| heartbeat.connectivity = Connectivity::Quorum);
    bed.replica.transfer(id(2), bed.now).unwrap();
    bed.drain();
    assert!(bed.has_sent("Transfer"));
    bed.receive(id(2), Confirmed { ballot: own, round: 1 });
    assert_eq!(bed.replica.status().lease_until, None);
}

#[test]
fn r8_leader_releases_its_lease_before_a_transfer() {
    let mut bed = leased(1);
    let own = bed.lead(&[2]);
    bed.receive(id(2), Confirmed { ballot: own, round: 1 });
    bed.hear(&[2, 3], |_, heartbeat| heartbeat.connectivity = Connectivity::Quorum);
    assert!(bed.replica.status().lease_until.is_some());
    bed.take_sent();
    bed.replica.transfer(id(2), bed.now).unwrap();
    bed.drain();
    assert_eq!(bed.replica.status().lease_until, None);
    let sent = bed.take_sent();
    let transfer = Transfer { ballot: own, committed: slot(0), released: 1 };
    assert!(sent.contains(&(Recipients::One(id(2)), transfer.into())), "{sent:?}");
    let told = |(_, body): &(_, Body)| matches!(body, Body::Heartbeat(beat) if beat.released == 1);
    assert!(sent.iter().any(told), "{sent:?}");
    // A new round would obtain a new lease, so none is started.
    bed.replica.read(bed.now).unwrap();
    bed.pass(HEARTBEAT);
    assert_eq!(rounds(&mut bed), []);

    // The transfer target is itself a grantor.
    let mut heir = leased(2);
    heir.receive(id(1), Confirm { ballot: ballot(1, 1), round: 3 });
    let campaigns = |bed: &mut Bed, released| {
        let leads = |peer, heartbeat: &mut Heartbeat| {
            heartbeat.connectivity = Connectivity::Quorum;
            heartbeat.leader = (peer == 1).then_some(ballot(1, 1));
        };
        bed.pass(HEARTBEAT);
        bed.hear(&[1, 3], leads);
        bed.receive(id(1), Transfer { ballot: ballot(1, 1), committed: slot(0), released });
        bed.replica.counters().campaigns
    };
    assert_eq!(campaigns(&mut heir, 2), 0);
    assert_eq!(campaigns(&mut heir, 3), 1);
}
