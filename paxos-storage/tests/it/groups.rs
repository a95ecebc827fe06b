//! Several groups in one log. Each recovers independently, and none prevents the others from
//! freeing disk space.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::ErrorKind;

use paxos_core::durable::Write;
use paxos_core::ids::{Epoch, GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::membership::{Member, Membership, WINDOW_DEFAULT};
use paxos_core::port::{Format, LoadRange, Recovered, Start, Storage, StorageError};
use paxos_core::quorum::QuorumRule;
use paxos_core::sim::Batches;
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use paxos_storage::inspect::Inspection;
use paxos_storage::sim::{SimFs, SimOp};
use paxos_storage::{Wal, WalOptions, report};
use testkit::few_or_all;

use crate::crashes::{Random, Story, expected};
use crate::support::images::{fill, image, meta, read};
use crate::support::{
    Contents, DIR, accepted, ballot, batches_of, facts, format, hidden_loss, newest_segment,
    second, small, value,
};

pub(crate) const BUSY: usize = 0;
pub(crate) const QUIET: usize = 1;

fn format_of(group: usize) -> Format {
    Format { group: GroupId::new(group as u64), ..format() }
}

/// A log with the recovered state and the batch numbering of each of its groups.
pub(crate) struct Several {
    pub(crate) wal: Wal<SimFs>,
    pub(crate) recovered: Vec<Recovered>,
    batches: Vec<Batches>,
}

impl Several {
    pub(crate) fn open_with(
        fs: &SimFs,
        groups: usize,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        let mut wal = Wal::open_or_format_on(fs.clone(), DIR, &format_of(0), options)?;
        (1..groups).try_for_each(|group| wal.add(&format_of(group)))?;
        let recovered = wal.recover(7)?;
        assert!(
            recovered.iter().map(|of| of.format.group).eq((0..groups as u64).map(GroupId::new))
        );
        let batches = recovered.iter().map(batches_of).collect();
        Ok(Self { wal, recovered, batches })
    }

    pub(crate) fn open(fs: &SimFs, groups: usize) -> Result<Self, StorageError> {
        Self::open_with(fs, groups, small())
    }

    /// Persists writes of any groups in one call.
    pub(crate) fn write(&mut self, writes: Vec<(usize, Vec<Write>)>) -> Result<(), StorageError> {
        let batches = writes.into_iter().map(|(group, writes)| self.batches[group].batch(writes));
        let batches: Vec<_> = batches.collect();
        let due: Vec<_> = batches.iter().map(|b| (b.origin().group, b.sequence())).collect();
        let proofs = self.wal.persist(batches)?;
        assert!(proofs.iter().map(|p| (p.origin().group, p.through())).eq(due));
        Ok(())
    }

    /// Returns every value of a group that can be loaded, skipping holes.
    pub(crate) fn values(
        &mut self,
        group: usize,
        last: u64,
    ) -> Result<Vec<(u64, Value)>, StorageError> {
        let first = self.recovered[group].trimmed.next().number();
        let mut all = Vec::new();
        for slot in first..=last {
            let (group, at) = (GroupId::new(group as u64), Slot::new(slot));
            let range = LoadRange { group, from: at, through: at, bytes_max: usize::MAX };
            let values = self.wal.load(range)?.values;
            all.extend(values.into_iter().map(|value| (slot, value)));
        }
        Ok(all)
    }

    /// Returns a group's recovered state and values, in the form of a single-group log.
    pub(crate) fn contents(&mut self, group: usize, last: u64) -> Result<Contents, StorageError> {
        let found = Recovered { format: format(), ..facts(&self.recovered[group]) };
        Ok((found, self.values(group, last)?))
    }
}

/// Returns the writes of a lagging group: several kinds of record, including a chosen value in a
/// slot with a vote.
fn kept() -> Vec<Write> {
    vec![
        Write::Promised(ballot(3)),
        Write::Peer { peer: ReplicaId::new(1), incarnation: Incarnation::new(4, 4) },
        Write::Governs { from: Slot::new(40), membership: second().into() },
        accepted(1, 3, value(1, 700)),
        accepted(2, 3, value(2, 700)),
        accepted(3, 3, value(3, 700)),
        Write::Chosen { slot: Slot::new(3), value: value(4, 700) },
        Write::Committed(Slot::new(1)),
        Write::Promised(ballot(9)),
    ]
}

/// Returns one batch of the busy group, which trims as it goes.
pub(crate) fn busy(slot: u64) -> Vec<Write> {
    let mut writes = vec![accepted(slot, 1, value(slot, 9_000))];
    if slot.is_multiple_of(5) {
        writes.push(Write::Committed(Slot::new(slot)));
        writes.push(Write::Trimmed(Slot::new(slot - 2)));
    }
    writes
}

#[test]
fn groups_recover_independently_and_can_be_added_later() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    assert!(log.recovered.iter().all(|group| group.start == Start::First));
    let other = vec![accepted(1, 5, value(9, 30)), Write::Committed(Slot::FIRST)];
    log.write(vec![(BUSY, other.clone()), (QUIET, kept()), (BUSY, busy(2))]).unwrap();
    fs.crash(1);
    let mut log = Several::open(&fs, 3).unwrap();
    let starts: Vec<_> = log.recovered.iter().map(|group| group.start).collect();
    assert_eq!(starts, [Start::Again, Start::Again, Start::First]);
    assert_eq!(log.contents(QUIET, 9).unwrap(), expected(&kept(), 9));
    assert_eq!(log.contents(BUSY, 9).unwrap(), expected(&[other, busy(2)].concat(), 9));
    assert_eq!(log.contents(2, 9).unwrap(), expected(&[], 9));
    log.write(vec![(2, kept())]).unwrap();
    fs.crash(2);
    let mut log = Several::open(&fs, 3).unwrap();
    assert_eq!(log.contents(2, 9).unwrap(), expected(&kept(), 9));
    assert_eq!(log.recovered[2].start, Start::Again);
}

/// A format with another membership or replica id belongs to another directory.
#[test]
fn group_with_another_replica_or_membership_is_refused() {
    let fs = SimFs::new();
    let mut wal = Wal::open_or_format_on(fs.clone(), DIR, &format_of(0), small()).unwrap();
    let strangers = [
        Format { replica: ReplicaId::new(3), ..format_of(1) },
        Format { membership: second(), ..format_of(0) },
    ];
    for stranger in strangers {
        assert!(matches!(wal.add(&stranger), Err(StorageError::Mismatch { .. })));
    }
    drop(wal);
    let missing = Wal::open_on(fs, DIR, &format_of(1), small()).map(drop);
    assert!(
        matches!(missing, Err(StorageError::Mismatch { .. })),
        "opening must not create a group"
    );
}

/// A lagging group needs a few records in the oldest segment. Without rewriting, everything that a
/// busy group wrote since would be kept.
#[test]
fn lagging_group_does_not_pin_another_groups_segments() {
    let most_used = |percent| {
        let fs = SimFs::new();
        let options = WalOptions { rewrite_below_percent: percent, ..small() };
        let mut log = Several::open_with(&fs, 2, options.clone()).unwrap();
        log.write(vec![(QUIET, kept())]).unwrap();
        let mut most = 0;
        for slot in 1..1_000 {
            log.write(vec![(BUSY, busy(slot))]).unwrap();
            most = most.max(fs.used());
        }
        fs.crash(percent.into());
        let mut log = Several::open_with(&fs, 2, options).unwrap();
        assert_eq!(log.contents(QUIET, 9).unwrap(), expected(&kept(), 9));
        most
    };
    let segment = small().segment_bytes;
    assert!(most_used(40) < 9 * segment, "{} segments", most_used(40) / segment);
    assert!(most_used(0) > 100 * segment, "without rewriting, the log keeps growing");
}

/// A lagging group with much live data is rewritten repeatedly, and the log stays within a small
/// multiple of that data.
#[test]
fn large_lagging_group_is_rewritten_incrementally() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    let held: Vec<_> = (1..=70).map(|slot| accepted(slot, 3, value(slot, 9_000))).collect();
    for writes in held.chunks(5) {
        log.write(vec![(QUIET, writes.to_vec())]).unwrap();
    }
    let (begun, mut most) = (fs.used(), 0);
    for slot in 1..3_000 {
        log.write(vec![(BUSY, busy(slot))]).unwrap();
        most = most.max(fs.used());
    }
    assert!(most < 8 * begun, "{most} bytes, {begun} of them needed");
    fs.crash(1);
    assert_eq!(Several::open(&fs, 2).unwrap().contents(QUIET, 71).unwrap(), expected(&held, 71));
}

/// Power fails at each disk operation while a group is added and the log starts.
#[test]
fn crash_while_adding_a_group_loses_nothing() {
    for changes in 0..40 {
        let fs = SimFs::new();
        let mut log = Several::open(&fs, 2).unwrap();
        log.write(vec![(QUIET, kept()), (BUSY, busy(1))]).unwrap();
        fs.kill();
        drop(log);
        fs.cut_power_after(changes);
        let _ = Several::open(&fs, 3);
        fs.crash(changes);
        let mut log = Several::open(&fs, 3).unwrap();
        for (group, writes) in [(BUSY, busy(1)), (QUIET, kept()), (2, Vec::new())] {
            assert_eq!(log.contents(group, 9).unwrap(), expected(&writes, 9), "{changes}, {group}");
        }
    }
}

#[test]
fn each_group_has_separate_snapshots() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    let mut store = log.wal.snapshots().unwrap();
    let (images, of) = ([1, 2, 3].map(|seed| image(seed, 900)), |group, slot, image: &[u8]| {
        SnapshotMeta { group: GroupId::new(group), ..meta(slot, image) }
    });
    let metas = [of(0, 5, &images[0]), of(1, 7, &images[1]), of(0, 9, &images[2])];
    // Two groups write snapshots concurrently, and neither cancels the other.
    let writers = [0, 1].map(|at: usize| store.create(metas[at].group).unwrap());
    for (at, writer) in writers.into_iter().enumerate() {
        fill(writer, &metas[at], &images[at]).unwrap();
    }
    let writer = store.create(metas[2].group).unwrap();
    fill(writer, &metas[2], &images[2]).unwrap();
    store.remove_below(GroupId::new(0), Slot::new(9)).unwrap();
    drop((store, log));
    fs.crash(5);
    let mut log = Several::open(&fs, 2).unwrap();
    let mut store = log.wal.snapshots().unwrap();
    for (group, at) in [(BUSY, 2), (QUIET, 1)] {
        assert_eq!(log.recovered[group].snapshot.as_ref(), Some(&metas[at]));
        assert_eq!(store.list(metas[at].group).unwrap(), [metas[at].clone()]);
        assert_eq!(read(&mut store, &metas[at]).unwrap().as_ref(), Some(&images[at]));
    }
}

#[test]
fn inspection_shows_every_group() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    log.write(vec![(BUSY, busy(1)), (QUIET, kept())]).unwrap();
    drop(log);
    let mut inspection = Inspection::open_on(fs, DIR).unwrap();
    assert_eq!(inspection.groups(), [0, 1].map(GroupId::new));
    assert_eq!(inspection.recovered().unwrap().promised, Some(ballot(1)));
    assert!(inspection.turn_to(GroupId::new(1)) && !inspection.turn_to(GroupId::new(2)));
    assert_eq!(inspection.recovered().unwrap().promised, Some(ballot(9)));
    let words = report::inspection(&mut inspection).unwrap();
    assert_eq!(words.matches("formatted for").count(), 2, "{words}");
    let fields = report::inspection_json(&mut inspection).unwrap();
    assert_eq!((&fields["group"], &fields["others"][0]["group"]), (&0.into(), &1.into()));
}

/// Power fails at each disk operation while segments are rewritten and freed, and again during the
/// next start.
#[test]
fn acknowledged_writes_of_each_group_survive_any_crash() {
    const CALLS: u64 = 70;
    let mut rewritten = 0;
    for changes in (0..).step_by(few_or_all(37, 1)) {
        let fs = SimFs::new();
        let mut log = Several::open(&fs, 2).unwrap();
        log.write(vec![(QUIET, kept())]).unwrap();
        fs.cut_power_after(changes);
        let (mut all, mut proved) = (Vec::new(), 0);
        for slot in 1..=CALLS {
            all.extend(busy(slot));
            if log.write(vec![(BUSY, busy(slot))]).is_err() {
                break;
            }
            proved = all.len();
        }
        let ended = proved == all.len();
        for again in 0..3 {
            fs.crash(changes * 3 + again);
            if again < 2 {
                // The next start is interrupted too.
                fs.cut_power_after((changes + again) % 19);
                let _ = Several::open(&fs, 2);
            }
        }
        let mut log = Several::open(&fs, 2).unwrap();
        assert_eq!(
            log.contents(QUIET, 9).unwrap(),
            expected(&kept(), 9),
            "after {changes} changes"
        );
        let found = log.contents(BUSY, CALLS).unwrap();
        let count = (proved..=all.len()).find(|count| expected(&all[..*count], CALLS) == found);
        assert!(count.is_some(), "after {changes} changes: {found:?}");
        drop(log);
        let first = Inspection::open_on(fs, DIR).unwrap().segments()[0];
        // The quiet group's original records were in the second segment.
        rewritten += u64::from(first.sequence > 2);
        if ended {
            break;
        }
    }
    assert!(rewritten > few_or_all(1, 50), "the oldest segments were freed: {rewritten}");
}

/// Each rename or directory fsync in turn fails with a full disk, while segments roll and are
/// rewritten. Every acknowledged write must survive the next start.
#[test]
fn full_disk_during_segment_rename_does_not_break_recovery() {
    const CALLS: u64 = 70;
    for op in [SimOp::Rename, SimOp::SyncDir] {
        let mut stopped = 0;
        for skip in 0.. {
            let fs = SimFs::new();
            let mut log = Several::open(&fs, 2).unwrap();
            log.write(vec![(QUIET, kept())]).unwrap();
            fs.fail(op, skip, ErrorKind::StorageFull);
            let (mut all, mut proved) = (Vec::new(), 0);
            for slot in 1..=CALLS {
                all.extend(busy(slot));
                if log.write(vec![(BUSY, busy(slot))]).is_err() {
                    stopped += 1;
                    break;
                }
                proved = all.len();
                // Stop here: once this segment is freed, later ones would hide the problem.
                if fs.faults_left() == 0 {
                    break;
                }
            }
            drop(log);
            if fs.faults_left() > 0 {
                break;
            }
            let mut log = Several::open(&fs, 2)
                .unwrap_or_else(|error| panic!("{op:?}, {skip} before it: {error}"));
            assert_eq!(log.contents(QUIET, 9).unwrap(), expected(&kept(), 9), "{op:?}, {skip}");
            let found = log.contents(BUSY, CALLS).unwrap();
            let count = (proved..=all.len()).find(|count| expected(&all[..*count], CALLS) == found);
            assert!(count.is_some(), "{op:?}, {skip} before it: {found:?}");
        }
        assert!(stopped > 5, "{op:?}: {stopped}");
    }
}

/// Random histories of three groups, one of which never trims.
#[test]
fn random_histories_of_several_groups_survive_crashes() {
    for seed in 0..few_or_all(4, 300) {
        let mut random = Random((seed + 1_u64).wrapping_mul(0x9e37_79b9) | 1);
        let fs = SimFs::new();
        let mut stories: [Story; 3] = Default::default();
        stories[1].keeps = true;
        let mut attempted: [Vec<Write>; 3] = Default::default();
        let mut proved = [0; 3];
        for _ in 0..5 {
            let read = Several::open(&fs, 3).and_then(|mut log| {
                let found = (0..3).map(|group| log.contents(group, stories[group].slot));
                let found = found.collect::<Result<Vec<_>, _>>()?;
                Ok((log, found))
            });
            let (mut log, found) = match read {
                Ok(read) => read,
                Err(StorageError::Io { .. }) => {
                    fs.crash(random.below(1 << 30));
                    continue;
                }
                Err(error) => panic!("seed {seed}: {error}"),
            };
            for (group, found) in found.into_iter().enumerate() {
                let (facts, last) = (&mut attempted[group], stories[group].slot);
                let count = (proved[group]..=facts.len())
                    .find(|count| expected(&facts[..*count], last) == found);
                facts.truncate(count.unwrap_or_else(|| panic!("seed {seed}, {group}: {found:?}")));
                proved[group] = facts.len();
            }
            fs.cut_power_after(random.below(90));
            for _ in 0..40 {
                let mut call = Vec::new();
                for _ in 0..random.below(4) {
                    let group = random.below(3) as usize;
                    let count = random.below(5);
                    let writes: Vec<_> =
                        (0..count).map(|_| stories[group].next(&mut random)).collect();
                    attempted[group].extend(writes.iter().cloned());
                    call.push((group, writes));
                }
                if log.write(call).is_err() {
                    break;
                }
                proved = [0, 1, 2].map(|group: usize| attempted[group].len());
            }
            fs.crash(random.below(1 << 30));
            // A start may be interrupted too.
            fs.cut_power_after(random.below(40));
        }
    }
}

/// Builds a cleanly closed log in which two groups write in turns after a third has gone idle.
/// Returns the disk, each group's contents, and the end offset of the idle group's records.
fn damageable() -> (SimFs, [Contents; 3], usize) {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 3).unwrap();
    log.write(vec![(2, kept())]).unwrap();
    let (_, end) = fs.last_write(newest_segment(&fs)).unwrap();
    let mut all = [Vec::new(), Vec::new(), kept()];
    for slot in 1..=40 {
        let group = (slot % 2) as usize;
        let writes = vec![accepted(slot, slot, value(slot, 200))];
        all[group].extend(writes.iter().cloned());
        log.write(vec![(group, writes)]).unwrap();
    }
    drop(log);
    (fs, all.map(|facts| expected(&facts, 41)), end)
}

/// A flipped bit costs one slot of one group at most.
#[test]
fn a_flipped_bit_leaves_every_other_group_whole() {
    let (fs, whole, _) = damageable();
    let newest = newest_segment(&fs);
    let used = fs.contents(&newest).unwrap().iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let mut lost = [0; 3];
    for byte in (0..used).step_by(few_or_all(303, 3)) {
        let copy = fs.fork();
        copy.rot(&newest, byte, (byte % 8) as u8);
        let mut log = Several::open(&copy, 3).unwrap_or_else(|error| panic!("{byte}: {error}"));
        let damaged: Vec<_> =
            (0..3).filter(|group| log.contents(*group, 41).unwrap() != whole[*group]).collect();
        assert!(damaged.len() <= 1, "byte {byte}: groups {damaged:?}");
        for group in damaged {
            let found = log.contents(group, 41).unwrap();
            let hidden = hidden_loss(&found, &whole[group], &whole[group]);
            assert_eq!(
                (found.0.lost.len() <= 1, hidden),
                (true, None),
                "byte {byte}, group {group}"
            );
            lost[group] += 1;
        }
    }
    assert!(
        lost[0] > few_or_all(4, 500)
            && lost[1] > few_or_all(4, 500)
            && lost[2] > few_or_all(0, 100),
        "{lost:?}"
    );
}

/// A lost block holds records of several groups. Groups that wrote afterwards know whether they
/// lost anything. If an idle group may have lost its last records, its promise is unknown and the
/// log refuses to open.
#[test]
fn lost_block_affects_only_the_groups_in_it() {
    let (fs, whole, silent_since) = damageable();
    let newest = newest_segment(&fs);
    let bytes = fs.contents(&newest).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let (mut repaired, mut refused) = (0, 0);
    for start in (4096..used - 2048).step_by(512) {
        let copy = fs.fork();
        copy.overwrite(&newest, start, &[0; 1024]);
        let mut log = match Several::open(&copy, 3) {
            Ok(log) => log,
            Err(StorageError::Corrupt { .. }) => {
                refused += 1;
                continue;
            }
            Err(error) => panic!("{start}: {error}"),
        };
        let found = [0, 1, 2].map(|group: usize| log.contents(group, 41).unwrap());
        for (group, (found, whole)) in found.iter().zip(&whole).enumerate() {
            assert_eq!(hidden_loss(found, whole, whole), None, "{start}, group {group}");
        }
        if start >= silent_since {
            assert!(found[2] == whole[2], "{start}: earlier writes survive");
            assert!(!found[0].0.lost.is_empty() && !found[1].0.lost.is_empty(), "{start}");
        }
        repaired += 1;
    }
    assert!(repaired > 10 && (1..8).contains(&refused), "{repaired} {refused}");
}

/// A group that did not fit in META would make all groups unrecoverable at the next start.
#[test]
fn group_that_does_not_fit_in_meta_is_refused() {
    let members: Vec<_> = (1..=31)
        .map(|id| {
            let addresses = (0..8).map(|number| format!("{}:{number}", "a".repeat(500))).collect();
            Member { addresses, ..Member::new(ReplicaId::new(id)) }
        })
        .collect();
    let rule = QuorumRule::Majority;
    let membership = Membership::new(Epoch::FIRST, members, vec![], rule, WINDOW_DEFAULT).unwrap();
    let wide = |group| Format { membership: membership.clone(), ..format_of(group) };
    let fs = SimFs::new();
    let mut wal = Wal::open_or_format_on(fs.clone(), DIR, &wide(0), small()).unwrap();
    let refused = (1..100).find_map(|group| wal.add(&wide(group)).err()).unwrap();
    assert!(refused.to_string().contains("META cannot hold another"), "{refused}");
    drop(wal);
    assert!(Wal::open_on(fs, DIR, &wide(0), small()).is_ok());
}

/// Regression: a segment's initial records grow with the number of groups. With hundreds of groups
/// and the smallest segments, every write started a new segment.
#[test]
fn many_groups_do_not_take_a_segment_for_each_call() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 500).unwrap();
    let newest = newest_segment(&fs);
    for slot in 1..=20 {
        log.write(vec![(QUIET, vec![accepted(slot, 1, value(slot, 100))])]).unwrap();
    }
    assert_eq!(newest_segment(&fs), newest);
}
