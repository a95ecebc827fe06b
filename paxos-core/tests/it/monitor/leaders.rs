//! Invalid traces: the proposer, the learner, incarnations and message senders.

use super::*;

const LOW: Ballot = Ballot { round: 0, leader: R0 };
const LOST: &[Entry] = &[Entry { slot: 3, report: Report::Unknown { up_to: B1 } }];

#[test]
fn p1_promise_with_a_missing_page_does_not_count() {
    let mut run = start(&[R0, R1, R2]);
    run.push(promised(R0, B1));
    run.extend(passed(R0, R1, prepare(B1)));
    run.push(promised(R1, B1));
    run.extend(passed(R1, R0, promise(B1, 0, 1, Some(7), &[])));
    run.extend(passed(R1, R0, promise(B1, 0, 8, None, &[])));
    run.push(Event::BecameLeader { at: R0, ballot: B1 });
    for page in [promise(B1, 0, 1, Some(7), &[]), promise(B1, 0, 8, None, &[])] {
        needs(&run, &delivered(R1, R0, page), Rule::P1, Invariant::S8);
    }
    let hole = promise(B1, 0, 9, None, &[]);
    let last = delivered(R1, R0, promise(B1, 0, 8, None, &[]));
    not_instead(&run, &last, delivered(R1, R0, hole), Rule::P1, Invariant::S8);
}

#[test]
fn p1_a_campaign_asks_for_every_slot_above_its_prefix() {
    let run = [start(&[R0, R1, R2]), vec![promised(R0, B1)]].concat();
    let asks = |from| left(R0, R1, Message::Prepare { ballot: B1, from });
    not_then(&run, &[asks(1)], &[asks(2)], Rule::P1, Invariant::S8);
}

#[test]
fn p1_non_leader_must_not_propose() {
    let won = Event::BecameLeader { at: R0, ballot: B1 };
    needs(&first_slot(), &won, Rule::P1, Invariant::S8);
}

#[test]
fn p2_the_value_that_was_voted_for_is_adopted() {
    let run = second_reign();
    for other in [left(R2, R1, accept(B2, 0, 3, &[D])), left(R2, R1, accept(B2, 0, 3, &[NOOP]))] {
        let adopts = left(R2, R1, accept(B2, 0, 3, &[C]));
        not_instead(&run, &adopts, other, Rule::P2, Invariant::S8);
    }
}

#[test]
fn p2_the_highest_ballot_wins() {
    // r0 voted for A in slot 1 and r2 for B. r1 voted for neither and receives both promises.
    let mut run = start(&[R0, R1, R2]);
    run.extend(elected(B1, R1, 0, &[]));
    run.push(vote(R0, 1, B1, A));
    run.extend(elected(B2, R1, 0, &[]));
    run.push(vote(R2, 1, B2, B));
    run.extend([promised(R1, B3)]);
    run.extend(passed(R1, R0, prepare(B3)));
    run.extend(passed(R1, R2, prepare(B3)));
    run.extend([promised(R0, B3), promised(R2, B3)]);
    run.extend(passed(R0, R1, promise(B3, 0, 1, None, const { &[voted(1, B1, A)] })));
    run.extend(passed(R2, R1, promise(B3, 0, 1, None, const { &[voted(1, B2, B)] })));
    run.push(Event::BecameLeader { at: R1, ballot: B3 });
    let legal = left(R1, R0, accept(B3, 0, 1, &[B]));
    let illegal = left(R1, R0, accept(B3, 0, 1, &[A]));
    not_then(&run, &[legal], &[illegal], Rule::P2, Invariant::S8);
}

#[test]
fn p2_candidates_own_vote_must_be_adopted() {
    // r0 voted for A in slot 1 and lost leadership. It is elected again by r2, which has no votes.
    let mut run = start(&[R0, R1, R2]);
    run.extend(elected(B1, R1, 0, &[]));
    run.push(vote(R0, 1, B1, A));
    let again = Ballot { round: 5, leader: R0 };
    run.extend(elected(again, R2, 0, &[]));
    let legal = left(R0, R2, accept(again, 0, 1, &[A]));
    let illegal = left(R0, R2, accept(again, 0, 1, &[B]));
    not_then(&run, &[legal], &[illegal], Rule::P2, Invariant::S8);
}

#[test]
fn p2_page_of_an_incomplete_promise_may_be_used() {
    // r2 voted in slots 1 and 2 at ballot 1. Its second page is late, and r0 completes the quorum.
    let mut run = start(&[R0, R1, R2]);
    run.extend(elected(B1, R1, 0, &[]));
    for slot in [1, 2] {
        run.extend(voted_for(B1, R2, 0, slot, if slot == 1 { &[A] } else { &[B] }));
    }
    run.push(promised(R1, B3));
    run.extend(passed(R1, R2, prepare(B3)));
    run.extend(passed(R1, R0, prepare(B3)));
    run.extend([promised(R2, B3), promised(R0, B3)]);
    let page = promise(B3, 0, 1, Some(2), const { &[voted(1, B1, A), voted(2, B1, B)] });
    run.extend(passed(R2, R1, page));
    run.extend(passed(R0, R1, promise(B3, 0, 1, None, &[])));
    run.push(Event::BecameLeader { at: R1, ballot: B3 });
    let adopts = left(R1, R0, accept(B3, 0, 2, &[B]));
    let stamps = left(R1, R0, accept(B3, 0, 2, &[C]));
    not_then(&run, &[adopts], &[stamps], Rule::V1, Invariant::S14);
}

#[test]
fn p3_nothing_is_proposed_below_a_reported_prefix() {
    let run = second_reign();
    let first = left(R2, R1, accept(B2, 0, 2, &[NOOP]));
    let below = left(R2, R1, accept(B2, 0, 1, &[NOOP]));
    not_instead(&run, &first, below, Rule::P3, Invariant::S8);
}

/// Found by seed 105059995 at depth `core`.
#[test]
fn p3_candidate_may_count_either_copy_of_a_deferred_promise() {
    let recorded = Event::LifeDurable { at: R2, peer: R1, life: life(R1, 1) };
    let proposal_after = |prefixes: [u64; 2]| {
        let mut run = start(&[R0, R1, R2]);
        run.retain(|step| *step != recorded);
        run.extend(elected(B1, R1, 0, &[]));
        run.extend(voted_for(B1, R1, 0, 1, &[A]));
        run.extend([vote(R0, 1, B1, A), committed(R0, 1)]);

        run.push(promised(R2, B2));
        run.extend(passed(R2, R1, prepare(B2)));
        run.push(promised(R1, B2));
        let copies =
            [promise(B2, 0, 1, None, const { &[voted(1, B1, A)] }), promise(B2, 1, 1, None, &[])];
        run.push(left(R1, R2, copies[0]));
        run.extend(passed(R0, R1, commit(B1, 1)));
        run.extend([committed(R1, 1), left(R1, R2, copies[1])]);

        run.extend(prefixes.map(|prefix| delivered(R1, R2, copies[prefix as usize])));
        run.extend([recorded, Event::BecameLeader { at: R2, ballot: B2 }]);
        run.push(left(R2, R1, accept(B2, 0, 1, &[A])));
        run
    };

    accepts(&proposal_after([0, 1]));
    accepts(&proposal_after([1, 0]));
    rejects(&proposal_after([1, 1]), Rule::P3, Invariant::S8);
}

#[test]
fn p4_new_commands_go_above_all_reported_slots() {
    let run = second_reign();
    let fills = left(R2, R1, accept(B2, 0, 2, &[NOOP]));
    let squeezes = left(R2, R1, accept(B2, 0, 2, &[D]));
    not_instead(&run, &fills, squeezes, Rule::P4, Invariant::S8);
}

#[test]
fn p5_an_unknown_slot_is_not_covered() {
    let mut run = gap();
    run.extend(elected(B2, R1, 1, const { &[voted(3, B1, C)] }));
    run.push(left(R2, R1, accept(B2, 0, 3, &[C])));
    accepts(&run);
    let mut broken = gap();
    broken.extend(elected(B2, R1, 1, LOST));
    accepts(&broken);
    broken.push(left(R2, R1, accept(B2, 0, 3, &[NOOP])));
    rejects(&broken, Rule::P5, Invariant::S8);
}

/// A leader is the only voter for its first value, loses that vote to disk damage, and is
/// re-elected by the others. The monitor must not require it to adopt the lost vote (seed 701958 at
/// depth `log`).
#[test]
fn p5_candidate_need_not_adopt_its_own_lost_vote() {
    const AGAIN: Ballot = Ballot { round: 4, leader: R0 };
    const LIVES: &[(Acceptor, Incarnation)] = &[(R1, life(R1, 1)), (R2, life(R2, 1))];
    let says = |to, message| {
        let (from, life) = (R0, life(R0, 2));
        let left = Event::Left { from, life, to: Some(to), message };
        [left, Event::Delivered { from, life, to, message }]
    };
    let led = |entries, others: &[Acceptor]| {
        let mut run = start(&[R0, R1, R2]);
        run.extend(elected(B1, R1, 0, &[]));
        run.extend([left(R0, R2, accept(B1, 0, 1, &[A])), vote(R0, 1, B1, A)]);
        run.push(Event::Stopped { at: R0 });
        let recovered = Recovered { promised: Some(B1), entries, lives: LIVES, ..NOTHING };
        run.push(Event::Started { at: R0, life: life(R0, 2), recovered });
        run.push(promised(R0, AGAIN));
        for &other in others {
            run.push(Event::LifeDurable { at: other, peer: R0, life: life(R0, 2) });
            run.extend(says(other, prepare(AGAIN)));
            run.push(promised(other, AGAIN));
            run.extend(passed(other, R0, promise(AGAIN, 0, 1, None, &[])));
        }
        run.push(Event::BecameLeader { at: R0, ballot: AGAIN });
        run.extend(says(R2, accept(AGAIN, 0, 1, &[NOOP])));
        run
    };
    let lost: &[Entry] = const { &[Entry { slot: 1, report: Report::Unknown { up_to: B1 } }] };
    accepts(&led(lost, &[R1, R2]));
    rejects(&led(lost, &[R1]), Rule::P5, Invariant::S8);
    rejects(&led(const { &[voted(1, B1, A)] }, &[R1, R2]), Rule::P2, Invariant::S8);
}

#[test]
fn p6_one_value_for_each_ballot_and_slot() {
    let legal = left(R0, R2, accept(B1, 1, 1, &[A]));
    let illegal = left(R0, R2, accept(B1, 1, 1, &[B]));
    not_then(&first_slot(), &[legal], &[illegal], Rule::P6, Invariant::S4);
}

#[test]
fn p7_higher_promise_ends_leadership() {
    let says = left(R0, R2, accept(B1, 1, 2, &[B]));
    not_then(&first_slot(), &[says], &[promised(R0, B2), says], Rule::P7, Invariant::S6);
}

#[test]
fn p8_contradicted_leader_must_stop_sending() {
    // Slot 2 is chosen as a no-op at ballot 2; r0 proposed B there at ballot 1.
    let run = second_reign();
    let told = passed(R1, R0, fetched(2, &[NOOP], 4));
    let says = left(R0, R1, commit(B1, 1));
    not_then(&run, &[says, told[0], told[1]], &[told[0], told[1], says], Rule::P8, Invariant::S13);
}

#[test]
fn l1_commit_requires_a_quorum_of_received_votes() {
    let told = delivered(R1, R0, accepted(B1, 1));
    needs(&first_slot(), &told, Rule::L1, Invariant::S13);
}

#[test]
fn l1_a_vote_of_another_ballot_is_not_counted() {
    let run = second_reign();
    let told = delivered(R1, R2, accepted(B2, 2));
    let other = delivered(R1, R2, accepted(B1, 2));
    not_instead(&run, &told, other, Rule::L1, Invariant::S13);
}

#[test]
fn l2_a_prefix_does_not_shrink() {
    not_then(&first_slot(), &[committed(R1, 1)], &[committed(R1, 0)], Rule::L2, Invariant::S13);
}

#[test]
fn l2_a_prefix_has_no_gap() {
    // Slot 3 is chosen at ballot 1, slot 2 is not.
    let mut run = gap();
    run.push(vote(R0, 3, B1, C));
    let both = [committed(R0, 3)];
    let fills = voted_for(B1, R1, 1, 2, &[B]);
    not_then(&run, &[fills.as_slice(), &both].concat(), &both, Rule::L1, Invariant::S13);
}

#[test]
fn l3_watermark_commits_only_votes_of_its_ballot() {
    // r1 voted for C in slot 3 at ballot 1. Ballot 2 commits through slot 4, but its Accept for
    // slot 3 is lost.
    let run = second_reign();
    accepts(&run);
    let mut broken = run;
    for step in [delivered(R2, R1, accept(B2, 0, 3, &[C])), vote(R1, 3, B2, C)] {
        let at = position(&broken, &step);
        broken.remove(at);
    }
    // r0 supplies the missing vote, so the slot is still chosen.
    let asked = position(&broken, &left(R2, R1, accept(B2, 0, 3, &[C]))) + 1;
    broken.insert(asked, delivered(R2, R0, accept(B2, 0, 3, &[C])));
    for old in [left(R1, R2, accepted(B2, 3)), delivered(R1, R2, accepted(B2, 3))] {
        let at = position(&broken, &old);
        let (Event::Left { message, .. } | Event::Delivered { message, .. }) = old else {
            panic!("expected a delivered message")
        };
        if matches!(old, Event::Left { .. }) {
            broken[at] = left(R0, R2, message);
            broken.insert(at, vote(R0, 3, B2, C));
        } else {
            broken[at] = delivered(R0, R2, message);
        }
    }
    rejects(&broken, Rule::L3, Invariant::S13);
    // The run is valid if r1 fetches the value instead.
    let end = broken.pop().expect("r1 commits last");
    broken.extend(passed(R2, R1, fetched(3, &[C], 4)));
    broken.push(end);
    accepts(&broken);
}

#[test]
fn l4_fetched_values_must_be_chosen() {
    let legal = left(R1, R2, fetched(1, &[A], 1));
    let illegal = left(R1, R2, fetched(1, &[B], 1));
    not_then(&first_slot(), &[legal], &[illegal], Rule::L4, Invariant::S1);
    let beyond = left(R1, R2, fetched(1, &[A, B], 1));
    not_then(&first_slot(), &[legal], &[beyond], Rule::L4, Invariant::S1);
}

#[test]
fn l4_the_log_holds_what_it_records_as_committed() {
    let mut run = second_reign();
    let recorded = Event::ChosenDurable { at: R2, slot: 1, value: A };
    run.push(Event::PrefixDurable { at: R2, committed: 4 });
    run.remove(position(&run, &applied(R2, 1, A)));
    for (slot, value) in [(2, NOOP), (3, C), (4, D)] {
        run.remove(position(&run, &applied(R2, slot, value)));
    }
    needs(&run, &recorded, Rule::L4, Invariant::S10);
}

#[test]
fn l5_slots_are_applied_in_order_and_once() {
    let run = first_slot();
    needs(&second_reign(), &applied(R2, 2, NOOP), Rule::L5, Invariant::S12);
    not_then(&run, &[], &[applied(R1, 1, A)], Rule::L5, Invariant::S12);
    not_instead(&run, &applied(R1, 1, A), applied(R1, 1, B), Rule::L5, Invariant::S12);
}

#[test]
fn hashes_agree_at_equal_slots() {
    let run = first_slot();
    let other = Event::Applied { at: R1, slot: 1, value: A, state: Some(77) };
    not_instead(&run, &applied(R1, 1, A), other, Rule::Hashes, Invariant::S12);
}

#[test]
fn a_vote_survives_a_restart() {
    let mut run = gap();
    run.push(Event::Stopped { at: R1 });
    let lives: &[(Acceptor, Incarnation)] = const { &[(R0, life(R0, 1)), (R2, life(R2, 1))] };
    let started = |entries| {
        let recovered = Recovered { promised: Some(B1), entries, lives, ..NOTHING };
        Event::Started { at: R1, life: life(R1, 2), recovered }
    };
    let whole: &[Entry] = const { &[voted(1, B1, A), voted(3, B1, C)] };
    let part: &[Entry] = const { &[voted(1, B1, A)] };
    not_then(&run, &[started(whole)], &[started(part)], Rule::D2, Invariant::S7);
    // A damaged vote may be reported as unknown, but not with a lower ballot.
    let lost: &[Entry] =
        const { &[voted(1, B1, A), Entry { slot: 3, report: Report::Unknown { up_to: B1 } }] };
    let less: &[Entry] =
        const { &[voted(1, B1, A), Entry { slot: 3, report: Report::Unknown { up_to: LOW } }] };
    not_then(&run, &[started(lost)], &[started(less)], Rule::D2, Invariant::S7);
    // Recovery must not produce a vote that no Accept asked for.
    let forged: &[Entry] = const { &[voted(1, B1, A), voted(2, B1, B), voted(3, B1, C)] };
    not_then(&run, &[started(whole)], &[started(forged)], Rule::A2, Invariant::S8);
}

#[test]
fn restart_must_advance_incarnation_and_remember_peers() {
    let mut run = start(&[R0, R1, R2]);
    run.push(Event::Stopped { at: R1 });
    let lives: &[(Acceptor, Incarnation)] = const { &[(R0, life(R0, 1)), (R2, life(R2, 1))] };
    let recovered = Recovered { lives, ..NOTHING };
    let started = |boot| Event::Started { at: R1, life: life(R1, boot), recovered };
    not_then(&run, &[started(2)], &[started(1)], Rule::Lives, Invariant::S19);
    let forgetful = Event::Started { at: R1, life: life(R1, 2), recovered: NOTHING };
    not_then(&run, &[started(2)], &[forgetful], Rule::D5, Invariant::S19);
}

#[test]
fn message_must_carry_its_senders_incarnation() {
    let says = |boot| Event::Left {
        from: R0,
        life: life(R0, boot),
        to: Some(R1),
        message: Message::Heartbeat { committed: 0, leader: None, held: 0 },
    };
    not_then(&start(&[R0, R1, R2]), &[says(1)], &[says(2)], Rule::Lives, Invariant::S19);
}

#[test]
fn a_wiped_directory_does_not_vote() {
    let mut run = start(&[R0, R1, R2]);
    let wiped = Incarnation { directory: 999, boot: 1, start: 0 };
    run.extend(elected(B1, R1, 0, &[]));
    accepts(&run);
    let page = promise(B1, 0, 1, None, &[]);
    let asked = position(&run, &promised(R0, B1));
    run.insert(asked, Event::Stopped { at: R1 });
    run.insert(asked + 1, Event::Started { at: R1, life: wiped, recovered: NOTHING });
    for step in &mut run {
        if let Event::Left { from: R1, life, .. } | Event::Delivered { from: R1, life, .. } = step {
            *life = wiped;
        }
    }
    assert!(run.contains(&Event::Delivered { from: R1, life: wiped, to: R0, message: page }));
    rejects(&run, Rule::P1, Invariant::S8);
}

#[test]
fn current_or_later_incarnation_must_not_be_refused() {
    let refused = |boot| {
        let message = Message::Refused { refused: life(R0, boot), remembered: life(R0, 3) };
        left(R1, R0, message)
    };
    let run = start(&[R0, R1, R2]);
    not_then(&run, &[refused(2)], &[refused(3)], Rule::Lives, Invariant::S19);
    not_then(&run, &[refused(2)], &[refused(4)], Rule::Lives, Invariant::S19);
}

#[test]
fn only_a_ballots_leader_may_send_with_it() {
    let run = first_slot();
    let foreign = left(R1, R2, commit(B1, 1));
    let own = left(R0, R2, commit(B1, 1));
    not_then(&run, &[own], &[foreign], Rule::Messages, Invariant::S19);
    let prepares = [promised(R0, B3), left(R0, R2, prepare(B3))];
    let legal = [promised(R1, B3), left(R1, R2, prepare(B3))];
    not_then(&run, &legal, &prepares, Rule::Messages, Invariant::S19);
}
