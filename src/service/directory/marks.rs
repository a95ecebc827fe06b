//! What a storage adapter has acknowledged, so that a node notices when it was put back to an
//! earlier moment of its last run. docs/formats/control.md specifies the file.
//!
//! # Invariants
//!
//! - A mark is written after the adapter has acknowledged its writes, and before the node acts on that.
//! - A mark that is torn, or of another run, is ignored.
//!
//! So marks need no fsync: a power loss leaves older ones or none, which a correct adapter satisfies.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::{Buf as _, BufMut as _};
use paxos_core::ballot::Ballot;
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::Recovered;
use paxos_env::fs::{self, File};

use crate::service::directory::write_atomically;

pub(super) const MARKS: &str = "storage.marks";
const VERSION: u16 = 1;
const MARK_BYTES: usize = 64;
const NO_BALLOT: Ballot = Ballot::new(0, ReplicaId::new(0));

/// The least that the log of one replica holds.
#[derive(Clone, Copy)]
struct Mark {
    /// The low bits of the cluster's id, which a recovery changes.
    cluster: u32,
    incarnation: Incarnation,
    group: GroupId,
    replica: ReplicaId,
    promised: Ballot,
    committed: Slot,
    /// The vote that was written last. Writes survive in order, so it stands for the earlier ones.
    vote: (Slot, Ballot),
}

impl Mark {
    fn of(recovered: &Recovered) -> Self {
        let vote = recovered.votes.last().map(|vote| (vote.slot, vote.ballot));
        Self {
            cluster: recovered.format.cluster.bits() as u32,
            incarnation: recovered.incarnation,
            group: recovered.format.group,
            replica: recovered.format.replica,
            promised: recovered.promised.unwrap_or(NO_BALLOT),
            committed: recovered.committed,
            vote: vote.unwrap_or((Slot::ZERO, NO_BALLOT)),
        }
    }

    fn advance(&mut self, write: &Write) {
        match *write {
            Write::Promised(ballot) => self.promised = self.promised.max(ballot),
            Write::Accepted { slot, ballot, .. } => {
                self.promised = self.promised.max(ballot);
                if slot > self.committed {
                    self.vote = (slot, ballot);
                }
            }
            Write::Committed(slot) | Write::Trimmed(slot) => {
                self.committed = self.committed.max(slot);
            }
            Write::Chosen { .. }
            | Write::Governs { .. }
            | Write::Refused { .. }
            | Write::Peer { .. } => {}
        }
    }

    fn is_held_by(&self, found: &Recovered) -> bool {
        let snapshot = found.snapshot.as_ref().map_or(Slot::ZERO, |meta| meta.slot);
        let prefix = found.committed.max(found.trimmed).max(snapshot);
        let (slot, ballot) = self.vote;
        // The protocol repairs a vote that the storage reports as lost.
        let has_vote = slot <= prefix
            || found.lost.contains(&slot)
            || found.chosen.iter().any(|(chosen, _)| *chosen == slot)
            || found.votes.iter().any(|vote| vote.slot == slot && vote.ballot >= ballot);
        has_vote && prefix >= self.committed && found.promised.unwrap_or(NO_BALLOT) >= self.promised
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(MARK_BYTES);
        bytes.put_u16_le(VERSION);
        bytes.put_u64_le(self.incarnation.bits());
        bytes.put_u64_le(self.group.number());
        bytes.put_u16_le(self.replica.number());
        for (slot, ballot) in [(self.committed, self.promised), self.vote] {
            bytes.put_u64_le(slot.number());
            bytes.put_u64_le(ballot.round());
            bytes.put_u16_le(ballot.leader().number());
        }
        bytes.put_u32_le(self.cluster);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    fn decode(bytes: &[u8; MARK_BYTES]) -> Option<Self> {
        let (mut body, checksum) = bytes.split_last_chunk()?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) || body.get_u16_le() != VERSION {
            return None;
        }

        let incarnation = Incarnation::from_bits(body.get_u64_le());
        let group = GroupId::new(body.get_u64_le());
        let replica = ReplicaId::new(body.get_u16_le());
        let mut position = || {
            let slot = Slot::new(body.get_u64_le());
            (slot, Ballot::new(body.get_u64_le(), ReplicaId::new(body.get_u16_le())))
        };
        let (committed, promised) = position();
        let vote = position();
        let cluster = body.get_u32_le();
        Some(Self { cluster, incarnation, group, replica, promised, committed, vote })
    }
}

/// Returns a group that lacks writes which were acknowledged in the run `last`.
pub(super) fn find_outdated(
    home: &Path,
    last: Incarnation,
    groups: &[Recovered],
) -> io::Result<Option<GroupId>> {
    let bytes = match fs::read(home.join(MARKS)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };

    let replicas: BTreeMap<_, _> =
        groups.iter().map(|found| ((found.format.group, found.format.replica), found)).collect();
    let is_missed = |mark: &Mark| {
        let found = replicas.get(&(mark.group, mark.replica));
        let found = found.filter(|found| Mark::of(found).cluster == mark.cluster);
        mark.incarnation == last && found.is_some_and(|found| !mark.is_held_by(found))
    };
    let mut marks = bytes.as_chunks().0.iter().filter_map(Mark::decode);
    Ok(marks.find(is_missed).map(|mark| mark.group))
}

/// The marks of the current run.
pub(super) struct Marks {
    file: File,
    /// Each group's offset in the file, and its mark.
    groups: BTreeMap<GroupId, (u64, Mark)>,
    has_warned: bool,
}

impl Marks {
    /// Replaces the file with the marks of what a start has found.
    pub(super) fn create(home: &Path, found: &[Recovered]) -> io::Result<Self> {
        let bytes: Vec<_> = found.iter().flat_map(|found| Mark::of(found).encode()).collect();
        write_atomically(home, MARKS, &bytes)?;

        let file = File::options().write(true).open(home.join(MARKS))?;
        let mut marks = Self { file, groups: BTreeMap::new(), has_warned: false };
        marks.add(found);
        Ok(marks)
    }

    pub(super) fn add(&mut self, created: &[Recovered]) {
        for recovered in created {
            self.insert(Mark::of(recovered));
        }
    }

    /// Returns the mark's offset.
    fn insert(&mut self, mark: Mark) -> u64 {
        let end = (self.groups.len() * MARK_BYTES) as u64;
        let (offset, kept) = self.groups.entry(mark.group).or_insert((end, mark));
        *kept = mark;
        *offset
    }

    /// Passes `batches` to `persist`, and marks them if it succeeds.
    pub(super) fn record<T, E>(
        &mut self,
        batches: Vec<WriteBatch>,
        persist: impl FnOnce(Vec<WriteBatch>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut advanced = BTreeMap::new();
        for batch in &batches {
            let Some((_, before)) = self.groups.get(&batch.origin().group) else { continue };
            let mark = advanced.entry(before.group).or_insert(*before);
            for write in batch.writes() {
                mark.advance(write);
            }
        }

        let proofs = persist(batches)?;
        for mark in advanced.into_values() {
            let offset = self.insert(mark);
            self.warn_once(self.file.write_all_at(&mark.encode(), offset));
        }
        Ok(proofs)
    }

    /// The log is intact, so a full disk must not stop the node here.
    fn warn_once(&mut self, written: io::Result<()>) {
        if let Err(error) = written
            && !core::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, "cannot write {MARKS}, so an old copy of the storage may go unnoticed");
        }
    }
}

impl Drop for Marks {
    fn drop(&mut self) {
        self.warn_once(self.file.sync_data());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use paxos_core::ids::ClusterId;
    use paxos_core::membership::Membership;
    use paxos_core::message::Origin;
    use paxos_core::port::{Format, Storage, StorageError};
    use paxos_core::sim::{Batches, SimDisk};
    use paxos_core::value::Value;
    use paxos_storage::sim::SimFs;
    use paxos_storage::{SEGMENT_BYTES_MIN, Wal, WalOptions};

    use super::*;

    const HOME: &str = "/home";
    const REPLICA: ReplicaId = ReplicaId::new(1);
    const WRITES: usize = 8;

    fn format() -> Format {
        let membership = Membership::voters_only([REPLICA]).unwrap();
        Format { cluster: ClusterId::new(1), group: GroupId::new(7), replica: REPLICA, membership }
    }

    fn disk() -> SimFs {
        let disk = SimFs::for_machine(1);
        disk.make_dirs(HOME);
        disk.sync_all();
        disk
    }

    /// Includes a vote that fills a hole, and one that only raises a slot's ballot.
    fn history(found: &Recovered) -> [WriteBatch; WRITES] {
        let ballot = |round| Ballot::new(round, REPLICA);
        let vote = |slot, round| Write::Accepted {
            slot: Slot::new(slot),
            ballot: ballot(round),
            value: Value::Noop,
        };
        let Format { cluster, group, replica, membership } = format();
        let mut batches = Batches::new(Origin {
            cluster,
            group,
            epoch: membership.epoch(),
            membership: membership.initial_digest(),
            replica,
            incarnation: found.incarnation,
        });

        let writes = [
            Write::Promised(ballot(1)),
            vote(2, 1),
            vote(1, 1),
            Write::Promised(ballot(2)),
            vote(2, 2),
            Write::Committed(Slot::new(2)),
            Write::Trimmed(Slot::new(5)),
            vote(6, 2),
        ];
        writes.map(|write| batches.batch(vec![write]))
    }

    fn run(storage: &mut dyn Storage, found: &[Recovered], count: usize) -> Option<Marks> {
        let mut marks = Marks::create(Path::new(HOME), found).ok()?;
        for batch in history(&found[0]).into_iter().take(count) {
            marks.record(vec![batch], |batches| storage.persist(batches)).ok()?;
        }
        Some(marks)
    }

    fn run_in_memory(count: usize) -> (Marks, Vec<Recovered>) {
        let mut storage = SimDisk::new(format());
        let found = storage.recover(1).unwrap();
        (run(&mut storage, &found, count).unwrap(), storage.recover(1).unwrap())
    }

    fn is_refused(groups: &[Recovered]) -> bool {
        find_outdated(Path::new(HOME), Incarnation::first(1), groups).unwrap().is_some()
    }

    #[test]
    fn after_a_kill_exactly_the_earlier_states_are_refused() {
        let _mounted = disk().attach().mount();
        let states: Vec<_> = (0..=WRITES).map(|count| run_in_memory(count).1).collect();
        for written in 0..=WRITES {
            let _running = run_in_memory(written);
            for (kept, state) in states.iter().enumerate() {
                assert_eq!(is_refused(state), kept < written, "{kept} of {written}");
            }
        }
    }

    #[test]
    fn marks_of_a_clean_stop_survive_a_power_loss() {
        let disk = disk();
        let mounted = disk.attach().mount();
        let earlier = run_in_memory(WRITES - 1).1;
        drop(run_in_memory(WRITES));
        drop(mounted);

        disk.crash_keeping(|_| false);
        let _mounted = disk.attach().mount();
        assert!(is_refused(&earlier));
    }

    #[test]
    fn power_loss_at_any_step_causes_no_refusal() {
        let options = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, ..WalOptions::default() };
        let open = || Wal::open_or_format("/home/log", &format(), options.clone()).unwrap();
        let completes = |seed: u64| {
            let disk = disk();
            let mounted = disk.attach().mount();
            let mut wal = open();
            let found = wal.recover(1).unwrap();
            disk.cut_power_after(seed / 4);
            let is_complete = run(&mut wal, &found, WRITES).is_some_and(|marks| !marks.has_warned);
            drop((wal, mounted));

            disk.crash(seed);
            let _mounted = disk.attach().mount();
            assert!(!is_refused(&open().recover(1).unwrap()), "seed {seed}");
            is_complete
        };
        assert!((0..1000).position(completes).unwrap() > 4 * WRITES);
    }

    #[test]
    fn failed_write_is_not_marked() {
        let _mounted = disk().attach().mount();
        let (mut marks, empty) = run_in_memory(0);
        marks
            .record(history(&empty[0]).into(), |_| Err::<(), _>(StorageError::Poisoned))
            .unwrap_err();
        drop(marks);
        assert!(!is_refused(&empty));
    }

    #[test]
    fn marks_that_are_damaged_or_do_not_apply_refuse_nothing() {
        let _mounted = disk().attach().mount();
        let earlier = run_in_memory(WRITES - 1).1;
        drop(run_in_memory(WRITES));
        assert!(is_refused(&earlier));

        let returned = Format { replica: ReplicaId::new(40_000), ..format() };
        for format in [returned, Format { cluster: ClusterId::new(2), ..format() }] {
            assert!(!is_refused(&[Recovered { format, ..earlier[0].clone() }]));
        }
        assert!(!is_refused(&[Recovered { lost: vec![Slot::new(6)], ..earlier[0].clone() }]));
        let home = Path::new(HOME);
        assert_eq!(find_outdated(home, earlier[0].incarnation, &earlier).unwrap(), None);

        let intact = fs::read(home.join(MARKS)).unwrap();
        for at in 0..MARK_BYTES {
            let mut altered = intact.clone();
            altered[at] ^= 0x40;
            for bytes in [&altered[..], &intact[..at]] {
                fs::write(home.join(MARKS), bytes).unwrap();
                assert!(!is_refused(&earlier), "byte {at}");
            }
        }
    }
}
