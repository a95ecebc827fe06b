//! Invalid traces: which membership is in effect for each slot, and when it may change.
//!
//! There are five replicas and a window of four slots. Initially r0, r1 and r2 vote. The next
//! membership, [`NEXT`], is chosen in slot 2 and takes effect at slot 6: r0, r3 and r4 vote, and r1
//! observes.

use std::sync::LazyLock;

use super::*;

static NEXT: LazyLock<Membership> = LazyLock::new(|| membership(2, 2, 0b11001, 0b00010, 4));
/// A competing membership with the same epoch as [`NEXT`].
static RIVAL: LazyLock<Membership> = LazyLock::new(|| membership(3, 2, 0b01110, 0, 4));
/// A valid successor of [`NEXT`], in which r1 votes again.
static THIRD: LazyLock<Membership> = LazyLock::new(|| membership(4, 3, 0b01011, 0, 4));

const fn change(digest: u128) -> Value {
    Value { digest, kind: Kind::Membership }
}

const TO_NEXT: Value = change(2);
const TO_RIVAL: Value = change(3);
const TO_THIRD: Value = change(4);

const fn proposed(ballot: Ballot, slot: u64, value: Value) -> Step {
    Event::Proposed { ballot, slot, value }
}

const fn governs(at: Acceptor, from: u64, membership: u128) -> Step {
    Event::GovernsDurable { at, from, membership }
}

const fn recorded(at: Acceptor, committed: u64) -> Step {
    Event::PrefixDurable { at, committed }
}

/// Leader r0 gets a value chosen with its own vote and that of `other`.
fn chosen_with(other: Acceptor, slot: u64, values: &'static [Value; 1]) -> Vec<Step> {
    let mut run = voted_for(B1, other, slot - 1, slot, values);
    run.extend([vote(R0, slot, B1, values[0]), committed(R0, slot)]);
    run
}

/// All replicas start, r0 is elected, and A is chosen in slot 1.
fn begin() -> Run {
    let mut run = start(&[R0, R1, R2, R3, R4]);
    for membership in [&NEXT, &RIVAL, &THIRD] {
        run.push(Event::Described { membership });
    }
    run.extend(elected(B1, R1, 0, &[]));
    run.extend(chosen_with(R1, 1, &[A]));
    run
}

/// r0 gets [`NEXT`] chosen and fills the slots before it takes effect.
fn to_boundary() -> Run {
    let mut run = begin();
    run.extend(chosen_with(R1, 2, &[TO_NEXT]));
    for slot in 3..=5 {
        run.extend(chosen_with(R1, slot, &[NOOP]));
    }
    run
}

/// After [`to_boundary`], a new voter promises r0's ballot.
fn over_boundary() -> Run {
    let mut run = to_boundary();
    run.extend(passed(R0, R3, Message::Prepare { ballot: B1, from: 6 }));
    run.push(promised(R3, B1));
    run.extend(passed(R3, R0, promise(B1, 0, 6, None, &[])));
    run
}

/// After [`over_boundary`], the old membership is no longer needed.
fn settled() -> Run {
    let mut run = over_boundary();
    run.extend(chosen_with(R3, 6, &[B]));
    run.extend([governs(R0, 6, 2), recorded(R0, 5)]);
    let governs = const { &[(6, 2)] };
    let snapshot = Snapshot { slot: 5, image: 5, clock: 1, governs };
    run.extend([
        Event::SnapshotDurable { at: R3, snapshot },
        Event::Installed { at: R3, slot: 5 },
        Event::Trimmed { at: R3, through: 5 },
        Event::TrimDurable { at: R3, through: 5 },
    ]);
    run.extend([committed(R1, 1), recorded(R1, 1)]);
    run
}

#[test]
fn accepts_a_change_of_the_membership() {
    let monitor = accepts(&settled());
    assert_eq!(monitor.chosen_prefix(), 6);
    assert_eq!([2, 6].map(|slot| monitor.chosen(slot)), [TO_NEXT, B].map(Some));
}

/// The scenario of protocol.md §4: two leaders each propose a change without knowing of the
/// other's, and a third leader must propose both. The second change has no effect.
#[test]
fn m1_change_with_wrong_epoch_has_no_effect() {
    let mut run = begin();
    run.push(vote(R0, 2, B1, TO_NEXT));
    run.extend(elected(B2, R1, 0, const { &[voted(1, B1, A)] }));
    run.extend([proposed(B2, 1, A), proposed(B2, 2, NOOP)]);
    run.extend(voted_for(B2, R1, 0, 3, &[TO_RIVAL]));
    run.extend(elected(B3, R0, 1, const { &[voted(2, B1, TO_NEXT)] }));
    run.extend(passed(R0, R1, fetched(1, &[A], 1)));
    run.push(committed(R1, 1));
    run.extend(voted_for(B3, R0, 1, 2, &[TO_NEXT]));
    run.extend(voted_for(B3, R0, 1, 3, &[TO_RIVAL]));
    run.extend([vote(R1, 2, B3, TO_NEXT), vote(R1, 3, B3, TO_RIVAL), committed(R1, 3)]);
    let (legal, illegal) = (governs(R1, 6, 2), governs(R1, 7, 3));
    not_then(&run, &[legal], &[illegal], Rule::M1, Invariant::S18);
    // The first change does not take effect immediately either.
    not_then(&run, &[legal], &[governs(R1, 3, 2)], Rule::M1, Invariant::S18);
}

#[test]
fn m2_the_new_voters_promise_before_anything_is_proposed_in_their_slots() {
    let mut run = over_boundary();
    run.push(proposed(B1, 6, B));
    let told = delivered(R3, R0, promise(B1, 0, 6, None, &[]));
    needs(&run, &told, Rule::M2, Invariant::S8);
    // Promises from the old voters do not count in those slots.
    let old = delivered(R2, R0, promise(B1, 0, 6, None, &[]));
    not_instead(&run, &told, old, Rule::M2, Invariant::S8);
}

/// A new voter accepted B in slot 6 from r0. The next leader is elected by the old voters, which
/// know nothing of that slot, and learns of B from the new voters.
#[test]
fn m2_votes_of_new_voters_are_adopted() {
    let mut run = over_boundary();
    run.extend(voted_for(B1, R3, 5, 6, &[B]));
    let old: &[Entry] = const {
        &[
            voted(1, B1, A),
            voted(2, B1, TO_NEXT),
            voted(3, B1, NOOP),
            voted(4, B1, NOOP),
            voted(5, B1, NOOP),
        ]
    };
    run.extend(elected(B2, R1, 0, old));
    for (slot, values) in
        [(1, const { &[A] }), (2, const { &[TO_NEXT] }), (3, &[NOOP]), (4, &[NOOP]), (5, &[NOOP])]
    {
        run.extend(voted_for(B2, R1, slot - 1, slot, values));
        run.extend([vote(R2, slot, B2, values[0]), committed(R2, slot)]);
    }
    for voter in [R3, R4] {
        run.extend(passed(R2, voter, Message::Prepare { ballot: B2, from: 6 }));
        run.push(promised(voter, B2));
        let entries: &[Entry] = if voter == R3 { const { &[voted(6, B1, B)] } } else { &[] };
        run.extend(passed(voter, R2, promise(B2, 0, 6, None, entries)));
    }
    let (adopts, squeezes) = (proposed(B2, 6, B), proposed(B2, 6, C));
    not_then(&run, &[adopts], &[squeezes], Rule::P2, Invariant::S8);
}

#[test]
fn m2_no_proposal_where_membership_may_be_unknown() {
    let run = first_slot();
    let legal = [proposed(B1, 5, NOOP)];
    not_then(&run, &legal, &[proposed(B1, 6, NOOP)], Rule::M2, Invariant::S18);
}

#[test]
fn m2_slots_are_taken_in_order() {
    let (two, three) = (proposed(B1, 2, NOOP), proposed(B1, 3, NOOP));
    not_then(&first_slot(), &[two, three], &[three, two], Rule::M2, Invariant::S8);
}

#[test]
fn m3_vote_counts_only_in_its_slots_membership() {
    let run = over_boundary();
    let (new, old) = (chosen_with(R3, 6, &[B]), chosen_with(R1, 6, &[B]));
    not_then(&run, &new, &old, Rule::M3, Invariant::S13);
}

#[test]
fn m3_observer_vote_does_not_count() {
    let run = begin();
    let (voter, observer) = (chosen_with(R2, 2, &[B]), chosen_with(R4, 2, &[B]));
    not_then(&run, &voter, &observer, Rule::M3, Invariant::S13);
}

#[test]
fn m4_one_change_at_a_time() {
    let run = begin();
    let next = proposed(B1, 2, TO_NEXT);
    let both = [next, proposed(B1, 3, TO_RIVAL)];
    not_then(&run, &[next, proposed(B1, 3, NOOP)], &both, Rule::M4, Invariant::S18);
    // The next change must also wait until the previous one is in effect.
    let run = over_boundary();
    let early = position(&run, &left(R0, R1, accept(B1, 3, 4, &[NOOP])));
    rejects(&[&run[..early], &[proposed(B1, 4, TO_THIRD)]].concat(), Rule::M4, Invariant::S18);
}

#[test]
fn m4_change_must_follow_the_newest_membership() {
    let run = begin();
    let (legal, illegal) = (proposed(B1, 2, TO_NEXT), proposed(B1, 2, TO_THIRD));
    not_then(&run, &[legal], &[illegal], Rule::M4, Invariant::S18);
}

#[test]
fn m4_change_waits_until_old_membership_is_not_needed() {
    let run = [settled(), vec![proposed(B1, 7, TO_THIRD)]].concat();
    needs(&run, &recorded(R0, 5), Rule::M4, Invariant::S10);
}

#[test]
fn m6_needed_replica_must_not_be_sent_removed() {
    let says = left(R0, R2, Message::Removed { epoch: 2, from: 6 });
    let run = [settled(), vec![says]].concat();
    needs(&run, &recorded(R0, 5), Rule::M6, Invariant::S10);
    // r1 observes.
    let other = left(R0, R1, Message::Removed { epoch: 2, from: 6 });
    not_instead(&run, &says, other, Rule::M6, Invariant::S10);
    let wrong = left(R0, R2, Message::Removed { epoch: 2, from: 5 });
    not_instead(&run, &says, wrong, Rule::M1, Invariant::S18);
}

#[test]
fn m6_reported_durable_prefix_must_be_on_disk() {
    let says = |held| left(R0, R1, Message::Heartbeat { committed: 6, leader: Some(B1), held });
    not_then(&settled(), &[says(5)], &[says(6)], Rule::M6, Invariant::S11);
}

#[test]
fn m7_membership_must_be_durable_before_commit_record_and_apply() {
    let mut run = to_boundary();
    let known = governs(R0, 6, 2);
    run.push(known);
    needs(&[run.clone(), vec![recorded(R0, 2)]].concat(), &known, Rule::M7, Invariant::S18);
    run.extend([applied(R0, 1, A), applied(R0, 2, TO_NEXT)]);
    needs(&run, &known, Rule::M7, Invariant::S18);
}

#[test]
fn m8_non_voter_must_not_campaign() {
    let campaign = |at| {
        let ballot = Ballot { round: 7, leader: at };
        [promised(at, ballot), left(at, R0, prepare(ballot))]
    };
    let run = begin();
    not_then(&run, &campaign(R2), &campaign(R3), Rule::M8, Invariant::S18);
    // A new voter may campaign as soon as it knows that it is a voter.
    let run = settled();
    let ballot = Ballot { round: 7, leader: R3 };
    let asks = left(R3, R0, Message::Prepare { ballot, from: 6 });
    accepts(&[run, vec![promised(R3, ballot), asks]].concat());
}

#[test]
fn m9_new_voter_must_have_caught_up() {
    let run = [settled(), vec![proposed(B1, 7, TO_THIRD)]].concat();
    needs(&run, &recorded(R1, 1), Rule::M9, Invariant::S10);
}

#[test]
fn e8_transfer_target_must_vote_in_upcoming_slots() {
    let transfer = |to| left(R0, to, Message::Transfer { ballot: B1, committed: 6 });
    not_then(&settled(), &[transfer(R4)], &[transfer(R2)], Rule::E8, Invariant::S19);
}
