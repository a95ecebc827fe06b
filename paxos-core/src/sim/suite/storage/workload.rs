//! Checks random histories of several groups, and values at their limits.

use std::sync::Arc;

use super::harness::{GROUP, MakeTestbed, ballot, governs, value, vote};
use super::images::image;
use super::model::{Image, Subject};
use super::{Checked, Outcome};
use crate::ballot::Ballot;
use crate::config::PAGE_BYTES_LIMIT;
use crate::durable::Write;
use crate::ids::{
    ClientId, GroupId, Incarnation, LogClock, ReplicaId, RequestNumber, SessionId, SessionTtl, Slot,
};
use crate::membership::{
    ADDRESS_BYTES_MAX, ADDRESSES_MAX, Change, Member, Membership, OBSERVERS_MAX,
};
use crate::port::Recovered;
use crate::sim::Rng;
use crate::snapshot::EffectiveMembership;
use crate::value::{Batch, Command, CommandKind, Level, Value};

const SEEDS: u64 = 3;
const STEPS: u64 = 80;

pub(super) fn nonces(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::new(make_testbed)?;
    subject.restart()?;
    subject.restart()?;
    Ok(Checked::Yes)
}

pub(super) fn maxima(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::new(make_testbed)?;
    subject.commit(9)?;
    subject.snapshot(&Image::new(GROUP, 9, 10))?;

    let promise = |round, leader| Write::Promised(Ballot::new(round, ReplicaId::new(leader)));
    for writes in [
        vec![vote(10, 2, value(1 << 30, 1)), vote(10, 3, value(1, 1))],
        vec![promise(256, 1), promise(256, 3), Write::Trimmed(Slot::new(6))],
        vec![promise(256, 2), promise(255, 4)],
        vec![Write::Committed(Slot::new(7)), Write::Trimmed(Slot::new(3))],
        vec![Write::Chosen { slot: Slot::new(10), value: value(1 << 31, 1) }],
        vec![vote(10, 300, value(2, 1)), Write::Committed(Slot::new(10))],
    ] {
        subject.write(GROUP, writes)?;
        subject.restart()?;
    }

    // Only the trimmed records had the highest ballot and clock.
    trim(&mut subject, GROUP)?;
    subject.restart()?;
    Ok(Checked::Yes)
}

/// Returns a batch with each kind of command, whose payloads have `len` bytes in all.
pub(super) fn batch(seed: u64, len: usize) -> Value {
    let request = RequestNumber::new(seed + 2);
    let session = SessionId::new(u128::MAX - u128::from(seed));
    let command = |kind, len| Command {
        kind,
        ..Command::apply(ClientId::new(u64::MAX), request, image(seed, len).into())
    };
    let in_session = command(CommandKind::InSession { session, request }, 0);
    let commands = vec![
        command(CommandKind::OpenSession { session, ttl: SessionTtl::from_millis(9000) }, 0),
        Command { acknowledged_below: RequestNumber::new(1), ..in_session },
        command(CommandKind::Apply, len),
        command(CommandKind::CloseSession { session }, 0),
        command(CommandKind::Raise { level: Level::known(3) }, 0),
    ];
    Value::Batch(Batch::new(LogClock::from_millis((1 << 41) + seed), commands))
}

/// Returns a write that a replica in this state could make.
fn next_write(state: &Recovered, rng: &mut Rng) -> Write {
    let round = state.promised.map_or(1, |promised| promised.round() + 1);
    let is_chosen = |slot| state.chosen.iter().any(|(chosen, _)| *chosen == slot);
    let mut hole = state.committed.next();
    while is_chosen(hole) || state.votes.iter().any(|vote| vote.slot == hole) {
        hole = hole.next();
    }

    let near = state.committed.plus(rng.between(1, 5));
    let value = match rng.below(6) {
        0 => Value::Noop,
        1 => Value::Membership(Arc::new(state.format.membership.clone())),
        _ => batch(rng.below(1 << 20), *rng.pick(&[0, 1, 30, 255, 256, 4096])),
    };
    match rng.below(12) {
        0 => Write::Promised(ballot(round)),
        1 => {
            let boot = state.peers.iter().map(|(_, known)| known.boot()).max().unwrap_or(0);
            let peer = ReplicaId::new(*rng.pick(&[1, 3, 10, 257, 40_000]));
            Write::Peer { peer, incarnation: Incarnation::new(boot + 1, u32::MAX - boot) }
        }
        2 if state.governs.len() < 8 => {
            let last = state.governs.last().map_or(hole, |last| last.from.max(hole));
            governs(last.number() + 1, state.governs.len() as u16 + 1)
        }
        3 | 4 if !is_chosen(near) => Write::Chosen { slot: near, value },
        5 | 6 if hole > state.committed.next() => Write::Committed(hole.previous()),
        7 => vote(near.number(), round, value),
        _ => vote(hole.number(), round, value),
    }
}

/// Returns a call of several batches, in which the groups alternate.
pub(super) fn next_call(subject: &mut Subject, batches: u64) -> Vec<(GroupId, Vec<Write>)> {
    let ids = subject.ids();
    let mut groups = subject.model.groups.clone();
    let mut call = Vec::new();
    for _ in 0..batches {
        let id = *subject.rng.pick(&ids);
        let group = groups.get_mut(&id).expect("the id is from the model");
        let before = group.writes.len();
        for _ in 0..subject.rng.between(1, 3) {
            group.writes.push(next_write(&group.state(), &mut subject.rng));
        }
        call.push((id, group.writes[before..].to_vec()));
    }
    call
}

/// Makes a snapshot of the committed slots, and trims them.
fn trim(subject: &mut Subject, group: GroupId) -> Result<(), String> {
    let Recovered { committed, trimmed, .. } = subject.group(group).state();
    if committed == trimmed {
        return Ok(());
    }
    subject.snapshot(&Image::new(group, committed.number(), 300))?;
    subject.write(group, vec![Write::Trimmed(committed)])?;
    subject.remove_below(group, committed)
}

/// Installs a peer's snapshot that is ahead of the log.
fn install(subject: &mut Subject, group: GroupId, slot: Slot) -> Result<(), String> {
    subject.download(&Image::new(group, slot.number(), 2000))?;
    subject.write(group, vec![Write::Trimmed(slot), Write::Committed(slot)])?;
    subject.remove_below(group, slot)
}

fn step(subject: &mut Subject, number: u64) -> Result<(), String> {
    let ids = subject.ids();
    let group = *subject.rng.pick(&ids);
    match subject.rng.below(20) {
        0 | 1 => subject.restart(),
        2 => {
            subject.stop();
            subject.resume()
        }
        3 | 4 => trim(subject, group),
        5 => {
            let slot = subject.group(group).state().committed.plus(126);
            install(subject, group, slot)
        }
        6 => subject.create(&[GroupId::new(500 + number)]).map(drop),
        7 if group != GROUP => subject.retire(&[group]).map(drop),
        8 => subject.save_note(group, 1 + number as usize).map(drop),
        _ => {
            let call = next_call(subject, number % 7);
            subject.persist(call)
        }
    }
}

pub(super) fn random(make_testbed: MakeTestbed<'_>) -> Outcome {
    for seed in 0..SEEDS {
        let mut subject = Subject::with_groups(make_testbed)?;
        subject.rng = Rng::new(seed);
        for number in 0..STEPS {
            step(&mut subject, number)
                .map_err(|what| format!("in step {number} of history {seed}, {what}"))?;
        }
        subject.restart()?;
    }
    Ok(Checked::Yes)
}

/// Adds the most observers, with the longest addresses.
fn enlarged(mut membership: Membership) -> Membership {
    for id in 0..OBSERVERS_MAX as u16 {
        let mut member = Member::new(ReplicaId::new(1000 + id));
        let width = ADDRESS_BYTES_MAX - 2;
        member.addresses =
            (1..=ADDRESSES_MAX).map(|port| format!("{id:h>width$}:{port}")).collect();
        membership = membership.changed(Change::AddObserver(member)).expect("it is within limits");
    }
    membership
}

pub(super) fn limits(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::new(make_testbed)?;
    install(&mut subject, GROUP, Slot::new(65_000))?;
    subject.commit(5000)?;
    subject.restart()?;
    trim(&mut subject, GROUP)?;

    let membership = enlarged(subject.group(GROUP).format.membership.clone());
    let from = Slot::new(70_257);
    let mut snapshot = Image::new(GROUP, 70_001, 10);
    snapshot.meta.clock = LogClock::from_millis(1 << 41);
    snapshot.meta.governs.push(EffectiveMembership { from, membership: membership.clone() });

    let membership = Arc::new(membership);
    let peer = ReplicaId::new(u16::MAX);
    let ballot = Ballot::new((1 << 40) + 1, peer);
    let mut writes = vec![
        vote(70_001, 2, Value::Membership(Arc::clone(&membership))),
        Write::Governs { from, membership },
        vote(70_002, 2, batch(1, PAGE_BYTES_LIMIT - batch(1, 0).encoded_len())),
        Write::Committed(Slot::new(70_002)),
    ];
    writes.extend((70_003..71_100).map(|slot| vote(slot, 2, Value::Noop)));
    writes.extend([
        Write::Chosen { slot: Slot::new(70_003), value: batch(2, (1 << 20) + 1) },
        Write::Accepted { slot: Slot::new((1 << 32) + 7), ballot, value: Value::Noop },
        Write::Peer { peer, incarnation: Incarnation::new(u32::MAX - 1, u32::MAX) },
    ]);
    subject.write(GROUP, writes)?;
    subject.snapshot(&snapshot)?;

    subject.crash();
    subject.resume()?;
    Ok(Checked::Yes)
}
