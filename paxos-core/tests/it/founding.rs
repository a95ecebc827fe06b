//! Bootstrapping a cluster from another cluster's log: the rules of docs/protocol.md §17.

use bytes::Bytes;
use paxos_core::bootstrap::{Bootstrap, BootstrapError, SalvageReason, rebase_snapshot, salvage};
use paxos_core::config::Config;
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{
    ClientId, ClusterId, GroupId, Incarnation, LogClock, RequestNumber, SessionId, SessionTtl, Slot,
};
use paxos_core::membership::Membership;
use paxos_core::message::{Body, Message, Prepare};
use paxos_core::output::Role;
use paxos_core::port::{Recovered, Start};
use paxos_core::session::{Bounds, SessionTable, Verdict};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::{Batch, Command, CommandKind, Value};
use std::sync::Arc;

use crate::support::harness::{
    Harness, ballot, blank, id, members, promise, remembered, slot, snapshot, text, value,
};

const OLD: SessionId = SessionId::new(7);
const LATE: SessionId = SessionId::new(8);

fn in_kind(kind: CommandKind, text: &str) -> Command {
    Command { kind, ..Command::apply(ClientId::new(1), RequestNumber::new(1), text_of(text)) }
}

fn text_of(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn request(session: SessionId, number: u64) -> CommandKind {
    CommandKind::InSession { session, request: RequestNumber::new(number) }
}

fn opening(session: SessionId) -> CommandKind {
    CommandKind::OpenSession { session, ttl: SessionTtl::from_millis(60_000) }
}

fn batch(clock: u64, commands: Vec<Command>) -> Value {
    Value::Batch(Batch::new(LogClock::from_millis(clock), commands))
}

/// Returns a session table in which [`OLD`] is open and its request 1 is applied.
fn table(clock: u64) -> SessionTable {
    let mut table = SessionTable::new(Bounds::default());
    table.begin(LogClock::from_millis(clock));
    table.open(OLD, SessionTtl::from_millis(60_000));
    table.decide(OLD, RequestNumber::new(1), RequestNumber::new(1));
    table
}

fn meta(at: u64, clock: u64, membership: &Membership) -> SnapshotMeta {
    SnapshotMeta { clock: LogClock::from_millis(clock), ..snapshot(at, membership) }
}

/// Returns the last slot and the writes of one of three replicas, bootstrapped from a snapshot at
/// slot 4 followed by `values`.
fn writes(own: u16, values: &[Value]) -> (Slot, Vec<Write>) {
    let membership = members(3, 8);
    let facts = rebase_snapshot(&meta(4, 50, &members(5, 8)), GroupId::default(), &membership);
    let mut founding =
        Bootstrap::begin(blank(own, &membership), Some((&facts, &table(50)))).unwrap();
    for value in values {
        founding.fill(value.clone());
    }
    let (last, batch) = founding.finish();
    (last, batch.iter().flat_map(WriteBatch::writes).cloned().collect())
}

/// Returns the slots and values of the `Chosen` writes.
fn chosen(writes: &[Write]) -> impl Iterator<Item = (u64, &Value)> {
    writes.iter().filter_map(|write| {
        if let Write::Chosen { slot, value } = write { Some((slot.number(), value)) } else { None }
    })
}

/// Returns the state recovered from such a replica's storage.
fn started(own: u16, values: &[Value]) -> Recovered {
    let membership = members(3, 8);
    let (_, writes) = writes(own, values);
    let facts = rebase_snapshot(&meta(4, 50, &members(5, 8)), GroupId::default(), &membership);
    Recovered { snapshot: Some(facts), ..remembered(own, &membership, &writes) }
}

/// **B1** A bootstrapped cluster has an id that was never used, and replicas that have promised
/// nothing, cast no vote and recorded no peer. It takes only slots from the source cluster.
#[test]
fn b1_bootstrap_inherits_only_slots_from_the_old_cluster() {
    let values = [value("a"), value("b")];
    let recovered = started(1, &values);
    assert_eq!((recovered.promised, recovered.votes.len(), recovered.peers.len()), (None, 0, 0));
    let membership = members(3, 8);
    let used = [
        Recovered { start: Start::Again, ..blank(1, &membership) },
        Recovered { promised: Some(ballot(1, 2)), ..blank(1, &membership) },
        Recovered { peers: vec![(id(2), Incarnation::first(1))], ..blank(1, &membership) },
        Recovered { chosen: vec![(slot(1), value("x"))], ..blank(1, &membership) },
    ];
    for used in used {
        assert_eq!(Bootstrap::begin(used, None).unwrap_err(), BootstrapError::NotEmpty);
    }

    // A member of the old cluster gets no reply, however high its ballot.
    let mut harness = Harness::start(recovered, Config::default());
    let prepare = Prepare { ballot: ballot(99, 2), from: slot(1) };
    let origin = harness.origin_of(id(2));
    let cluster = ClusterId::new(0xDEAD);
    let stranger = paxos_core::message::Origin { cluster, ..origin };
    harness.replica.handle_message(
        id(2),
        Message { origin: stranger, body: prepare.into() },
        harness.now,
    );
    harness.drain();
    harness.sync();
    assert!(harness.take_sent().is_empty(), "it is not answered");
    assert!(harness.replica.status().promised < Some(ballot(99, 2)));
    harness.replica.handle_message(id(2), Message { origin, body: prepare.into() }, harness.now);
    harness.drain();
    harness.sync();
    assert!(harness.has_sent("Promise"), "a peer of the same cluster is answered");
}

/// **B2** Every replica of its first membership starts with the same slots, from slot 1 on, all
/// chosen and committed: those of a snapshot, and the values of the slots after it.
#[test]
fn b2_every_replica_begins_with_the_same_slots() {
    let values = [value("a"), Value::Noop, value("b")];
    let (last, first) = writes(1, &values);
    assert_eq!(last, slot(8), "one extra slot closes the sessions");
    for own in 2..=3 {
        assert_eq!(writes(own, &values).1, first);
    }
    let mut harness = Harness::start(started(1, &values), Config::default());
    assert_eq!((harness.committed(), harness.replica.status().trimmed), (slot(8), slot(4)));
    // Nothing is proposed in the bootstrapped slots, and the next command gets the slot after them.
    let led = harness.campaign(&[2, 3]);
    harness.receive(id(2), promise(led, 9, slot(8), Vec::new()));
    harness.sync();
    assert_eq!(harness.role(), Role::Leader);
    assert_eq!(harness.propose("next").slot, slot(9));
    harness.drain();
    assert!(
        harness.accepts().iter().all(|accept| accept.first == slot(9)),
        "{:?}",
        harness.accepts()
    );
}

/// **B3** A membership in one of these initial slots is replaced by a no-op and has no effect. The
/// first membership is in effect for every slot from slot 1 on, including in the snapshot's
/// metadata.
#[test]
fn b3_first_membership_is_in_effect_from_the_first_slot() {
    let others = Value::Membership(Arc::new(members(5, 8)));
    let (_, writes) = writes(1, &[value("a"), others]);
    let kept: Vec<_> = chosen(&writes).map(|(at, value)| (at, text(value))).take(2).collect();
    assert_eq!(kept, [(5, "a".to_owned()), (6, "no-op".to_owned())]);

    let (old, new) = (members(5, 8), members(3, 8));
    let before = meta(4, 50, &old);
    let after = rebase_snapshot(&before, GroupId::new(9), &new);
    let [governs] = after.governs.as_slice() else { panic!("expected one membership") };
    assert_eq!((governs.from, &governs.membership), (Slot::FIRST, &new));
    assert_eq!((after.bytes, after.digest), (before.bytes, before.digest));
    // Snapshot metadata that does not match the membership or the session table is rejected.
    let begun = Bootstrap::begin(blank(1, &new), Some((&before, &table(50))));
    assert_eq!(begun.unwrap_err(), BootstrapError::Foreign);
    let facts = rebase_snapshot(&before, GroupId::default(), &new);
    let begun = Bootstrap::begin(blank(1, &new), Some((&facts, &table(49))));
    assert_eq!(begun.unwrap_err(), BootstrapError::Table);
}

/// **B4** The last initial slots close every session that is known in the slots before them.
#[test]
fn b4_the_last_slots_close_every_session() {
    let closed = SessionId::new(9);
    let values = [
        batch(60, vec![in_kind(request(OLD, 1), "again"), in_kind(request(OLD, 2), "new")]),
        batch(55, vec![in_kind(opening(LATE), ""), in_kind(opening(closed), "")]),
        batch(70, vec![in_kind(CommandKind::CloseSession { session: closed }, "")]),
        batch(65, vec![in_kind(request(LATE, 1), "late")]),
    ];
    let (last, writes) = writes(1, &values);
    assert_eq!(last, slot(9));
    let mut table = table(50);
    let mut applied = Vec::new();
    for write in &writes {
        let Write::Chosen { value: Value::Batch(batch), .. } = write else { continue };
        table.begin(batch.clock());
        for command in batch.commands() {
            match command.kind {
                CommandKind::InSession { session, request } => {
                    let verdict = table.decide(session, request, command.acknowledged_below);
                    if verdict == Verdict::Apply {
                        applied.push(command.payload.clone());
                    }
                }
                CommandKind::OpenSession { session, ttl } => drop(table.open(session, ttl)),
                CommandKind::CloseSession { session } => table.close(session),
                CommandKind::Apply | _ => panic!("{command:?}"),
            }
        }
    }
    assert_eq!(applied, ["new", "late"], "each command is applied once");
    assert!(table.is_empty(), "{table:?}");
    assert_eq!(table.clock(), LogClock::from_millis(70), "log time is unchanged");
    let Some(Write::Chosen { value: Value::Batch(closing), .. }) = writes.iter().rev().nth(1)
    else {
        panic!("{writes:?}")
    };
    assert_eq!(closing.commands().len(), 2, "{closing:?}");
    // A large number of sessions is closed in several batches.
    let many = (1..=3000).map(|number| in_kind(opening(SessionId::new(number)), "")).collect();
    let (last, _) = self::writes(1, &[batch(60, many)]);
    assert_eq!(last, slot(4 + 1 + 3));
    // An empty log has no sessions to close.
    let founding = Bootstrap::begin(blank(1, &members(3, 8)), None).unwrap();
    let (last, batch) = founding.finish();
    assert_eq!((last, batch.is_none()), (Slot::ZERO, true));
}

/// **B5** A bootstrapped directory is not started until all of this is durable in it. A directory
/// whose bootstrap was interrupted does not belong to the new cluster and is discarded.
///
/// If an incomplete directory were started anyway, it would lack slots but hold no wrong ones.
#[test]
fn b5_bootstrap_writes_trimmed_then_chosen_then_committed() {
    let values = [value("a"), value("b")];
    let (last, all) = writes(1, &values);
    assert_eq!(all.first(), Some(&Write::Trimmed(slot(4))));
    assert_eq!(all.last(), Some(&Write::Committed(last)));
    assert_eq!(chosen(&all).map(|(at, _)| at).collect::<Vec<_>>(), [5, 6, 7]);
    assert_eq!(all.len(), 5, "unexpected extras: {all:?}");

    // Batches are numbered consecutively and belong to an incarnation that never runs.
    let membership = members(3, 8);
    let mut founding = Bootstrap::begin(blank(1, &membership), None).unwrap();
    assert!(founding.take_batch().is_none());
    founding.fill(value("a"));
    assert_eq!((founding.next(), founding.gathered_bytes() > 0), (slot(2), true));
    let one = founding.take_batch().unwrap();
    assert_eq!(founding.gathered_bytes(), 0);
    founding.fill(value("b"));
    let (_, two) = founding.finish();
    let two = two.unwrap();
    assert_eq!((one.sequence().number(), two.sequence().number()), (1, 2));
    assert_eq!(one.origin().incarnation, Incarnation::first(0));
}

/// **B6** A bootstrap from one survivor of a lost quorum keeps every slot up to the survivor's
/// committed prefix. In each slot above that, up to the highest slot that the survivor knows
/// anything about, it keeps the value known to be chosen, otherwise the last accepted value,
/// otherwise a no-op.
#[test]
fn b6_salvage_keeps_every_possibly_acknowledged_value() {
    let accepted = |at: u64, round, text: &str| Write::Accepted {
        slot: slot(at),
        ballot: ballot(round, 2),
        value: value(text),
    };
    let history = [
        accepted(3, 1, "three"),
        accepted(4, 1, "four"),
        accepted(5, 1, "never"),
        accepted(5, 2, "five"),
        accepted(6, 2, "perhaps"),
        Write::Chosen { slot: slot(6), value: value("six") },
        accepted(9, 2, "nine"),
        Write::Committed(slot(3)),
    ];
    let mut survivor = remembered(1, &members(3, 8), &history);
    survivor.lost = vec![slot(8), slot(10)];
    let kept: Vec<_> = salvage(&survivor)
        .into_iter()
        .map(|kept| (kept.slot.number(), text(&kept.value), kept.grounds))
        .collect();
    let expected = [
        (4, "four", SalvageReason::Accepted(ballot(1, 2))),
        (5, "five", SalvageReason::Accepted(ballot(2, 2))),
        (6, "six", SalvageReason::Chosen),
        (7, "no-op", SalvageReason::Unknown),
        (8, "no-op", SalvageReason::Lost),
        (9, "nine", SalvageReason::Accepted(ballot(2, 2))),
        (10, "no-op", SalvageReason::Lost),
    ];
    let expected = expected.map(|(slot, text, grounds)| (slot, text.to_owned(), grounds));
    assert_eq!(kept, expected);
    assert_eq!(salvage(&blank(1, &members(3, 8))), []);
    // A snapshot marks its slots as committed even if the log does not.
    let snapshot = Some(meta(5, 0, &members(3, 8)));
    let jumped = Recovered { snapshot, ..survivor };
    let first = salvage(&jumped).into_iter().next().map(|kept| kept.slot);
    assert_eq!(first, Some(slot(6)));
}

/// Salvage gives the same values as rule P2 applied to the survivor's promise only.
#[test]
fn salvage_matches_what_a_leader_would_adopt() {
    let history = [
        Write::Accepted { slot: slot(2), ballot: ballot(1, 2), value: value("two") },
        Write::Accepted { slot: slot(4), ballot: ballot(1, 2), value: value("four") },
        Write::Chosen { slot: slot(1), value: value("one") },
    ];
    let alone = members(1, 8);
    let survivor = remembered(1, &alone, &history);
    let kept: Vec<_> = salvage(&survivor).into_iter().map(|kept| (kept.slot, kept.value)).collect();
    let mut harness = Harness::start(survivor, Config::default());
    harness.lead(&[]);
    for _ in 0..8 {
        harness.sync();
    }
    assert_eq!(kept, harness.applied);
    assert!(
        !matches!(harness.sent.first(), Some((_, Body::Prepare(_)))),
        "there are no peers to ask"
    );
}

#[test]
fn session_close_commands_are_numbered_consecutively() {
    let mut founding = Bootstrap::begin(blank(1, &members(3, 8)), None).unwrap();
    let openings = (1..=3000).map(|session| in_kind(opening(SessionId::new(session)), ""));
    founding.fill(batch(1, openings.collect()));
    let writes = founding.finish().1.unwrap();
    let mut numbers = Vec::new();
    for (_, value) in chosen(writes.writes()).skip(1) {
        let Value::Batch(closings) = value else { panic!("expected a batch, got {value:?}") };
        numbers.extend(closings.commands().iter().map(|command| command.request.number()));
    }
    assert_eq!(numbers, (1..=3000).collect::<Vec<_>>());
}

#[test]
fn bootstrap_snapshot_takes_the_new_group_id() {
    let (first, group) = (members(3, 8), GroupId::new(9));
    assert_eq!(rebase_snapshot(&snapshot(4, &first), group, &first).group, group);
}
