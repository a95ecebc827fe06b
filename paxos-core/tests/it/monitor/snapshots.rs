//! Invalid traces: snapshots and log trimming.

use super::*;

const fn trimmed(at: Acceptor, through: u64) -> Step {
    Event::Trimmed { at, through }
}

/// After [`first_slot`], r2 installs a snapshot of slot 1 and records the install.
fn jump() -> Run {
    let mut run = first_slot();
    run.extend([kept(R2, 1, 1), Event::Installed { at: R2, slot: 1 }, trimmed(R2, 1)]);
    run.push(Event::TrimDurable { at: R2, through: 1 });
    run.push(Event::PrefixDurable { at: R2, committed: 1 });
    run
}

#[test]
fn a_trim_stops_at_what_was_applied() {
    let run = [first_slot(), vec![kept(R1, 1, 1)]].concat();
    not_then(&run, &[trimmed(R1, 1)], &[trimmed(R1, 2)], Rule::L5, Invariant::S17);
}

#[test]
fn n1_a_trim_stops_at_what_a_snapshot_includes() {
    let run = [first_slot(), vec![kept(R1, 1, 1), trimmed(R1, 1)]].concat();
    needs(&run, &kept(R1, 1, 1), Rule::N1, Invariant::S17);
}

#[test]
fn n2_a_snapshot_holds_what_is_chosen_and_has_one_image() {
    not_then(&first_slot(), &[kept(R1, 1, 1)], &[kept(R1, 2, 1)], Rule::N2, Invariant::S17);
    let run = [first_slot(), vec![kept(R1, 1, 1)]].concat();
    let other = |image| {
        let snapshot = Snapshot { slot: 1, image, clock: 1, governs: const { &[(1, FIRST)] } };
        Event::SnapshotDurable { at: R0, snapshot }
    };
    not_then(&run, &[other(1)], &[other(2)], Rule::N2, Invariant::S12);
}

#[test]
fn n3_restart_resumes_from_newest_snapshot_and_trims_first() {
    let mut run = [first_slot(), vec![kept(R1, 1, 1), Event::Stopped { at: R1 }]].concat();
    let lives: &[(Acceptor, Incarnation)] = const { &[(R0, life(R0, 1)), (R2, life(R2, 1))] };
    let started = |applied, trimmed| {
        let promised = Some(B1);
        let recovered = Recovered { promised, lives, applied, snapshot: 1, trimmed, ..NOTHING };
        Event::Started { at: R1, life: life(R1, 2), recovered }
    };
    not_then(&run, &[started(1, 0)], &[started(0, 0)], Rule::N3, Invariant::S17);
    run.push(started(1, 0));
    let gives = |values| Event::Left {
        from: R1,
        life: life(R1, 2),
        to: Some(R2),
        message: fetched(1, values, 1),
    };
    not_then(&run, &[trimmed(R1, 1), gives(&[A])], &[gives(&[A])], Rule::N3, Invariant::S17);
    // A replica may run only if its state machine or a snapshot covers every trimmed slot.
    let says = gives(&[]);
    run.pop();
    not_then(&run, &[started(1, 1), says], &[started(1, 2), says], Rule::N3, Invariant::S17);
}

/// Installing a snapshot commits, applies and records its slots without any local vote or value.
/// The snapshot must be durable and include an uncommitted slot.
#[test]
fn n4_a_snapshot_is_installed_once_it_is_durable_and_only_forward() {
    let run = jump();
    let installed = Event::Installed { at: R2, slot: 1 };
    needs(&run, &kept(R2, 1, 1), Rule::N4, Invariant::S17);
    needs(&run, &installed, Rule::L5, Invariant::S17);
    not_then(&run, &[], &[installed], Rule::N4, Invariant::S17);
    // The trim must be recorded before the committed prefix.
    needs(&run, &Event::TrimDurable { at: R2, through: 1 }, Rule::L4, Invariant::S10);
}

#[test]
fn n4_promise_reports_a_snapshot_only_once_it_is_recorded() {
    let mut run = jump();
    run.pop();
    run.extend(elected(B3, R2, 1, &[]));
    needs(&run, &Event::TrimDurable { at: R2, through: 1 }, Rule::N4, Invariant::S17);
}

/// r0 proposed B in slot 2 and lost leadership. Another leader got a no-op chosen there, which r0
/// receives in a snapshot.
#[test]
fn n5_installing_a_snapshot_over_own_proposals_ends_leadership() {
    let run = second_reign();
    let jumps = [kept(R0, 2, 1), Event::Installed { at: R0, slot: 2 }];
    let says = left(R0, R1, Message::Heartbeat { committed: 1, leader: Some(B1), held: 0 });
    let legal = [says, jumps[0], jumps[1]];
    not_then(&run, &legal, &[jumps[0], jumps[1], says], Rule::N5, Invariant::S13);
}

#[test]
fn n6_snapshot_is_not_requested_from_a_peer_that_has_the_values() {
    let answer = |trimmed| {
        let message = Message::Fetched { first: 1, values: &[], committed: 1, trimmed };
        delivered(R1, R2, message)
    };
    let wanted = Event::SnapshotWanted { at: R2, from: R1 };
    let run = first_slot();
    not_then(&run, &[answer(1), wanted], &[answer(0), wanted], Rule::N6, Invariant::S17);
    // Seed 3090: two replies arrive out of order.
    not_then(&run, &[answer(1), answer(0), wanted], &[wanted], Rule::N6, Invariant::S17);
}

#[test]
fn n7_a_snapshot_has_the_clock_of_its_batches() {
    not_then(&first_slot(), &[kept(R1, 1, 1)], &[kept(R1, 1, 0)], Rule::N7, Invariant::S14);
}

#[test]
fn n8_fallback_to_older_snapshot_requires_the_log_after_it() {
    let mut run = second_reign();
    run.extend([kept(R2, 1, 1), kept(R2, 3, 3), Event::Stopped { at: R2 }]);
    let lives: &[(Acceptor, Incarnation)] = const { &[(R0, life(R0, 1)), (R1, life(R1, 1))] };
    let entries: &[Entry] = const { &[voted(2, B2, NOOP), voted(3, B2, C), voted(4, B2, D)] };
    let says = Event::Left {
        from: R2,
        life: life(R2, 2),
        to: Some(R1),
        message: Message::Heartbeat { committed: 0, leader: None, held: 0 },
    };
    let started = |trimmed| {
        let (promised, applied, snapshot) = (Some(B2), 1, 1);
        let recovered =
            Recovered { promised, entries, lives, applied, snapshot, trimmed, ..NOTHING };
        Event::Started { at: R2, life: life(R2, 2), recovered }
    };
    not_then(&run, &[started(1), says], &[started(2), says], Rule::N8, Invariant::S17);
}
