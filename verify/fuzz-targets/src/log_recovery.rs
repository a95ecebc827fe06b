//! Fuzzes the recovery of paxos-storage from arbitrarily modified files on `SimFs`.
//!
//! The first byte selects a killed or cleanly closed log, and one of three treatments:
//!
//! - Damage. Recovery must return the state after some prefix of the writes, except for slots that
//!   it reports lost, or fail with an error that names a file.
//! - Forgery: damage and arbitrary bytes, with all checksums recomputed. Recovery may return
//!   anything, but must not panic. The log must then accept writes and recover to the same state.
//! - Replacement of one file by the raw input, with the same requirements as forgery.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use bytes::Bytes;
use paxos_core::ballot::Ballot;
use paxos_core::durable::Write;
use paxos_core::fuzzing::Input;
use paxos_core::ids::{
    ClientId, ClusterId, Epoch, GroupId, Incarnation, LogClock, ReplicaId, RequestNumber, Slot,
};
use paxos_core::membership::Membership;
use paxos_core::message::Origin;
use paxos_core::port::{Format, LoadRange, Recovered, Start, Storage, StorageError};
use paxos_core::sim::Batches;
use paxos_core::value::{Batch, Command, Value};
use paxos_storage::fs::FileSystem;
use paxos_storage::fuzzing::{SEGMENT_HEADER_LEN, claimed_len, segment_salt};
use paxos_storage::sim::{SECTOR_LEN, SimFs};
use paxos_storage::{MemoryStorage, SEGMENT_BYTES_MIN, Wal, WalOptions};

const DIR: &str = "/data";
const GROUP: GroupId = GroupId::new(3);
/// Above every slot of the log.
const LAST: Slot = Slot::new(20);
const NONCE: u32 = 0xabcd;

/// A log's recovered state without its incarnation, and its values.
type LogState = (Recovered, Vec<(Slot, Value)>);

/// An undamaged log, and its expected state after each prefix of the writes.
struct Base {
    killed: SimFs,
    closed: SimFs,
    state: Vec<LogState>,
}

static BASE: LazyLock<Base> = LazyLock::new(|| {
    let facts = facts();
    Base {
        killed: written(&facts, true),
        closed: written(&facts, false),
        state: (0..=facts.len()).map(|count| model(&facts[..count])).collect(),
    }
});

pub(super) fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let choice = input.byte();
    let fs = if choice & 1 == 0 { BASE.killed.fork() } else { BASE.closed.fork() };
    match choice >> 1 & 3 {
        0 | 1 => {
            while !input.is_empty() {
                damage(&fs, &mut input);
            }
            if let Ok(state) = recovered(&fs) {
                let is_true = BASE.state.iter().any(|whole| matches_state(&state, whole));
                assert!(is_true, "the recovered state matches no prefix of the writes: {state:?}");
            }
        }
        2 => {
            while !input.is_empty() {
                if input.byte() & 1 == 0 {
                    damage(&fs, &mut input);
                } else {
                    paste(&fs, &mut input);
                }
            }
            for path in files(&fs) {
                seal(&fs, &path);
            }
            check_reopens(&fs);
        }
        _ => {
            let files = files(&fs);
            fs.replace(&files[input.below(files.len())], input.rest().to_vec());
            check_reopens(&fs);
        }
    }
}

// Building the log.

fn facts() -> Vec<Write> {
    let ballot = |round| Ballot::new(round, ReplicaId::new(1));
    let value = |seed: u64, len: usize| {
        let payload = Bytes::from(vec![seed as u8; len]);
        let command = Command::apply(ClientId::new(seed), RequestNumber::new(seed), payload);
        Value::Batch(Batch::new(LogClock::from_millis(seed), vec![command]))
    };
    let accepted = |slot, round, value| Write::Accepted {
        slot: Slot::new(slot),
        ballot: ballot(round),
        value,
    };
    let peer =
        |boot| Write::Peer { peer: ReplicaId::new(3), incarnation: Incarnation::new(boot, 7) };
    let mut facts = vec![
        peer(1),
        Write::Promised(ballot(1)),
        accepted(1, 1, value(1, 5)),
        accepted(2, 1, value(2, 70)),
        Write::Committed(Slot::FIRST),
        accepted(2, 2, value(3, 9)),
    ];
    // More than a segment.
    facts.extend((3..9).map(|slot| accepted(slot, 2, value(slot, 15_000))));
    facts.extend([
        Write::Chosen { slot: Slot::new(9), value: value(9, 12) },
        Write::Committed(Slot::new(9)),
        peer(2),
        Write::Promised(ballot(7)),
        accepted(10, 7, Value::Noop),
    ]);
    facts
}

fn format() -> Format {
    let membership = Membership::voters_only([1, 2, 3].map(ReplicaId::new));
    Format {
        cluster: ClusterId::new(0xc1),
        group: GROUP,
        replica: ReplicaId::new(2),
        membership: membership.expect("three voters are a membership"),
    }
}

fn options() -> WalOptions {
    WalOptions {
        segment_bytes: SEGMENT_BYTES_MIN,
        spares: 1,
        prewrite: true,
        ..WalOptions::default()
    }
}

/// Writes a log with one `persist` call per write, and returns its file system.
fn written(facts: &[Write], killed: bool) -> SimFs {
    let fs = SimFs::new();
    let wal = Wal::format_on(fs.clone(), DIR, &format(), options());
    let mut wal = wal.expect("an empty disk is formatted");
    let recovered = start(&mut wal).expect("a new log is recovered");
    let mut batches = batches(&recovered);
    for fact in facts {
        wal.persist(vec![batches.batch(vec![fact.clone()])])
            .expect("an undamaged log accepts writes");
    }
    if killed {
        fs.kill();
    }
    drop(wal);
    fs
}

/// Returns the expected state after `facts`, computed with `MemoryStorage`.
fn model(facts: &[Write]) -> LogState {
    let mut storage = MemoryStorage::formatted(format());
    let recovered = start(&mut storage).expect("MemoryStorage recovers");
    let mut batches = batches(&recovered);
    storage.persist(vec![batches.batch(facts.to_vec())]).expect("MemoryStorage accepts writes");
    let mut storage = storage.clone();
    let recovered = start(&mut storage).expect("MemoryStorage recovers");
    (without_incarnation(recovered), load(&mut storage).expect("MemoryStorage loads"))
}

fn batches(recovered: &Recovered) -> Batches {
    Batches::new(Origin {
        cluster: recovered.format.cluster,
        group: recovered.format.group,
        epoch: Epoch::FIRST,
        membership: paxos_core::agreement::MembershipDigest::default(),
        replica: recovered.format.replica,
        incarnation: recovered.incarnation,
    })
}

fn start(storage: &mut impl Storage) -> Result<Recovered, StorageError> {
    let recovered = storage.recover(NONCE)?;
    let [recovered] = <[Recovered; 1]>::try_from(recovered).expect("a directory has one group");
    Ok(recovered)
}

/// Loads every slot that has a value, including those after a lost slot.
fn load(storage: &mut impl Storage) -> Result<Vec<(Slot, Value)>, StorageError> {
    let mut values = Vec::new();
    for slot in (1..=LAST.number()).map(Slot::new) {
        let range = LoadRange { group: GROUP, from: slot, through: slot, bytes_max: usize::MAX };
        values.extend(storage.load(range)?.values.pop().map(|value| (slot, value)));
    }
    Ok(values)
}

fn without_incarnation(recovered: Recovered) -> Recovered {
    Recovered { start: Start::Again, incarnation: Incarnation::new(0, 0), ..recovered }
}

// Damaging the log.

/// Returns the log's non-empty files, in order.
fn files(fs: &SimFs) -> Vec<PathBuf> {
    let mut files = fs.files();
    files.retain(|path| fs.contents(path).is_some_and(|bytes| !bytes.is_empty()));
    if files.is_empty() {
        files.push(Path::new(DIR).join("META"));
    }
    files
}

/// Picks a file. Returns it with its bytes and an offset in or just after the used part.
fn target<'a>(
    fs: &SimFs,
    files: &'a [PathBuf],
    input: &mut Input<'_>,
) -> (&'a PathBuf, Vec<u8>, usize) {
    let path = &files[input.below(files.len())];
    let bytes = fs.contents(path).unwrap_or_default();
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let place = input.place((used + 64).min(bytes.len()));
    (path, bytes, place)
}

/// Applies one kind of damage to one file.
fn damage(fs: &SimFs, input: &mut Input<'_>) {
    let files = files(fs);
    let (path, mut bytes, place) = target(fs, &files, input);
    match input.below(6) {
        // No checksum covers the length of a file's unused tail.
        0 => bytes.truncate(place),
        1 => {
            if let Some(byte) = bytes.get_mut(place) {
                *byte ^= 1 << (input.byte() % 8);
            }
        }
        2 => {
            if let Some(byte) = bytes.get_mut(place) {
                *byte = input.byte();
            }
        }
        3 => {
            let end = bytes.len().min(place + 1 + usize::from(input.u16()));
            bytes[place..end].fill(0);
        }
        4 => {
            let from = &files[input.below(files.len())];
            let from = fs.contents(from).unwrap_or_default();
            let sectors = |bytes: &[u8]| bytes.len().div_ceil(SECTOR_LEN);
            let from = from.chunks(SECTOR_LEN).nth(input.place(sectors(&from)));
            let to = bytes.chunks_mut(SECTOR_LEN).nth(place / SECTOR_LEN);
            if let (Some(from), Some(to)) = (from, to) {
                let len = from.len().min(to.len());
                to[..len].copy_from_slice(&from[..len]);
            }
        }
        _ => {
            // Deletion also covers renaming, since recovery ignores files with other names.
            let _gone = fs.remove(path);
            return;
        }
    }
    fs.replace(path, bytes);
}

/// Overwrites part of a file with input bytes.
fn paste(fs: &SimFs, input: &mut Input<'_>) {
    let files = files(fs);
    let (path, mut bytes, place) = target(fs, &files, input);
    let count = input.below(72);
    for (to, from) in bytes[place..].iter_mut().zip(input.take(count)) {
        *to = *from;
    }
    fs.replace(path, bytes);
}

/// Recomputes the checksums of two consecutive copies.
fn seal_both(copies: &mut [u8]) {
    let (first, second) = copies.split_at_mut(copies.len() / 2);
    for copy in [first, second] {
        if let Some((body, crc)) = copy.split_last_chunk_mut::<4>() {
            *crc = crc32c::crc32c(body).to_le_bytes();
        }
    }
}

/// Recomputes every checksum in a file.
fn seal(fs: &SimFs, path: &Path) {
    let mut bytes = fs.contents(path).unwrap_or_default();
    if path.extension().is_none_or(|extension| extension != "wal") {
        seal_both(&mut bytes);
        fs.replace(path, bytes);
        return;
    }
    let Some((head, mut records)) = bytes.split_at_mut_checked(SEGMENT_HEADER_LEN) else {
        return;
    };
    seal_both(head);
    let Some(salt) = segment_salt(head) else {
        return;
    };
    while let Some(len) = claimed_len(records) {
        let Some((record, rest)) = records.split_at_mut_checked(len) else {
            break;
        };
        if let Some((crc, body)) = record.split_first_chunk_mut::<4>() {
            *crc = crc32c::crc32c_append(salt, body).to_le_bytes();
        }
        records = rest;
    }
    fs.replace(path, bytes);
}

// Checking the result.

/// Returns whether `said` equals `whole`, apart from slots of `whole` that it reports lost.
fn matches_state(state: &LogState, whole: &LogState) -> bool {
    let (log, values) = state;
    let (all, all_values) = whole;
    let is_lost = |slot: &Slot| log.lost.contains(slot);
    let mut expected = all.clone();
    expected.lost.clone_from(&log.lost);
    expected.votes.retain(|vote| !is_lost(&vote.slot));
    expected.chosen.retain(|(slot, _)| !is_lost(slot));
    let kept = all_values.iter().filter(|(slot, _)| !is_lost(slot));
    *log == expected
        && values.iter().eq(kept)
        && log.lost.iter().all(|slot| all_values.iter().any(|(at, _)| at == slot))
}

/// Recovers the log, and checks that any error is of an expected kind.
fn recovered(fs: &SimFs) -> Result<LogState, StorageError> {
    let state = Wal::open_on(fs.clone(), DIR, &format(), options()).and_then(|mut wal| {
        let recovered = start(&mut wal)?;
        Ok((without_incarnation(recovered), load(&mut wal)?))
    });
    state.inspect_err(check_error)
}

/// Checks that a log that recovers also accepts a write and recovers to the same state.
fn check_reopens(fs: &SimFs) {
    let Ok(first) = recovered(fs) else {
        return;
    };
    fs.kill();
    let mut wal =
        Wal::open_on(fs.clone(), DIR, &format(), options()).expect("the log opened before");
    let now = start(&mut wal).expect("a recovered log recovers again");
    let mut batches = batches(&now);
    // A redundant write, which leaves the state unchanged.
    let known = Write::Committed(now.committed);
    wal.persist(vec![batches.batch(vec![known])]).expect("a recovered log accepts writes");
    fs.kill();
    drop(wal);
    let again = recovered(fs).expect("the log recovers after a write");
    assert_eq!(again, first, "recovery returns the same state");
}

/// Accepts only errors about the files. A corruption error must name its file.
fn check_error(error: &StorageError) {
    if let StorageError::Corrupt { what } = error {
        assert!(what.contains(DIR), "the error must name the file: {what}");
        return;
    }
    let is_named = matches!(
        error,
        StorageError::NotFormatted { .. }
            | StorageError::Mismatch { .. }
            | StorageError::Refused { .. }
    );
    assert!(is_named, "unexpected kind of error: {error}");
}
