//! Damage to a log shared by several groups: to rewritten records, to their originals, and to the
//! Watermark records between two groups' writes.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::path::PathBuf;

use paxos_core::durable::Write;
use paxos_core::ids::{Incarnation, ReplicaId, Slot};
use paxos_core::port::StorageError;
use paxos_core::value::Value;
use paxos_storage::WalOptions;
use paxos_storage::sim::SimFs;
use testkit::few_or_all;

use crate::crashes::{Random, expected};
use crate::groups::{BUSY, QUIET, Several, busy};
use crate::support::{accepted, ballot, hidden_loss, newest_segment, small, value};

/// Returns the file and offset of each copy of the payload made from `seed`, in log order.
fn places(fs: &SimFs, seed: u8) -> Vec<(PathBuf, usize)> {
    let segments =
        fs.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "wal"));
    let place = segments.filter_map(|path| {
        let bytes = fs.contents(&path)?;
        // A segment holds at most one copy, and the busy group writes longer values.
        let at = bytes.windows(200).position(|window| window.iter().all(|byte| *byte == seed))?;
        Some((path, at))
    });
    place.collect()
}

/// Writes `calls` batches for the busy group, starting at slot `from`.
fn write_busy(log: &mut Several, from: u64, calls: u64) {
    for slot in from..from + calls {
        let mut writes = busy(slot);
        // Use a payload that differs from all those that the tests search for.
        writes[0] = accepted(slot, 1, value(1, 9_000));
        log.write(vec![(BUSY, writes)]).unwrap();
    }
}

/// A slot has a vote and, much later, a different chosen value. It is committed after the log has
/// rewritten the live records. Whichever copies are then damaged, the vote is never returned as the
/// chosen value.
#[test]
fn an_old_vote_is_never_taken_for_the_chosen_value() {
    let (vote, chosen) = (value(0x71, 700), value(0x72, 700));
    let (mut copied, mut lost) = (0, 0);
    for calls in (0..45).step_by(few_or_all(9, 1)) {
        let fs = SimFs::new();
        let mut log = Several::open(&fs, 2).unwrap();
        log.write(vec![(QUIET, vec![accepted(1, 1, vote.clone())])]).unwrap();
        write_busy(&mut log, 1, 14);
        log.write(vec![(QUIET, vec![Write::Chosen { slot: Slot::FIRST, value: chosen.clone() }])])
            .unwrap();
        let begun = places(&fs, 0x72);
        write_busy(&mut log, 15, calls);
        log.write(vec![(QUIET, vec![Write::Committed(Slot::FIRST)])]).unwrap();
        log.write(vec![(BUSY, busy(15 + calls))]).unwrap();
        drop(log);
        let standing = places(&fs, 0x72);
        copied += usize::from(standing != begun);
        // Damage each copy separately, and then all of them.
        let single = standing.iter().map(std::slice::from_ref);
        for damaged in single.chain([&standing[..]]) {
            let copy = fs.fork();
            for (path, at) in damaged {
                copy.rot(path, *at, 3);
            }
            let mut log = Several::open(&copy, 2).unwrap();
            let found = log.values(QUIET, 1).unwrap();
            let is_lost = log.recovered[QUIET].lost == [Slot::FIRST];
            assert_eq!(found.is_empty(), is_lost, "{calls} calls, {damaged:?}");
            assert!(found.iter().all(|(_, value)| *value == chosen), "{calls} calls, {damaged:?}");
            assert!(is_lost || damaged.len() < standing.len(), "{calls} calls: no copy is left");
            lost += usize::from(is_lost);
        }
    }
    assert!(copied > few_or_all(0, 5) && lost >= few_or_all(5, 45), "{copied} {lost}");
}

/// Returns the quiet group's writes: votes in `slots` slots, half of them committed.
fn held(slots: u64) -> Vec<Write> {
    let votes = (1..=slots).map(|slot| accepted(slot, 3, value(slot + 100, 300)));
    votes.chain([Write::Committed(Slot::new(slots / 2))]).collect()
}

/// While the original segment exists, damage to one or several adjacent copies loses nothing, at
/// this start or the next.
#[test]
fn damaged_copy_loses_nothing_while_the_original_exists() {
    const SLOTS: u64 = 100;
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    log.write(vec![(QUIET, held(SLOTS))]).unwrap();
    let mut slot = 1;
    while places(&fs, 101).len() < 2 {
        write_busy(&mut log, slot, 1);
        slot += 1;
    }
    drop(log);
    let twice = (1..=SLOTS).filter(|slot| places(&fs, (slot + 100) as u8).len() == 2).count();
    assert!((10..90).contains(&twice), "a part of the segment was copied: {twice}");
    let (whole, mut tried) = (expected(&held(SLOTS), SLOTS), 0);
    for slot in (1..=SLOTS).step_by(few_or_all(25, 1)) {
        let standing = places(&fs, (slot + 100) as u8);
        let [_, (path, at)] = &standing[..] else { continue };
        for len in [8, 1_500] {
            let copy = fs.fork();
            copy.overwrite(path, *at, &vec![0xee; len]);
            for start in 0..3 {
                let mut log = Several::open(&copy, 2).unwrap();
                assert!(
                    log.contents(QUIET, SLOTS).unwrap() == whole,
                    "{len} bytes of slot {slot}, start {start}: {:?}",
                    log.recovered[QUIET].lost
                );
                write_busy(&mut log, 1_000 + start, 1);
            }
            tried += 1;
        }
    }
    assert!(tried > few_or_all(1, 20), "{tried}");
}

/// Once only the copies remain, the damaged ones are lost. An uncommitted vote just before them may
/// be reported as lost too.
#[test]
fn damaged_block_of_copies_loses_only_nearby_slots() {
    const SLOTS: u64 = 24;
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    log.write(vec![(QUIET, held(SLOTS))]).unwrap();
    let first = places(&fs, 101)[0].0.clone();
    let mut slot = 1;
    while fs.contents(&first).is_some() {
        write_busy(&mut log, slot, 1);
        slot += 1;
    }
    drop(log);
    let whole = expected(&held(SLOTS), SLOTS);
    for slot in 1..=SLOTS {
        let standing = places(&fs, (slot + 100) as u8);
        assert_eq!(standing.len(), 1, "slot {slot}");
        let copy = fs.fork();
        copy.overwrite(&standing[0].0, standing[0].1, &[0xee; 900]);
        for start in 0..2 {
            let mut log = Several::open(&copy, 2).unwrap();
            let found = log.contents(QUIET, SLOTS).unwrap();
            assert_eq!(hidden_loss(&found, &whole, &whole), None, "slot {slot}, start {start}");
            let lost: Vec<_> = found.0.lost.iter().map(|slot| slot.number()).collect();
            assert!(lost.contains(&slot), "slot {slot}, start {start}: {lost:?}");
            let near = slot - 1..=slot + 3;
            assert!(lost.iter().all(|lost| near.contains(lost)), "slot {slot}: {lost:?}");
        }
    }
}

/// Overwrites the bytes on both sides of the start of the last write.
fn damage_before_the_last_call(fs: &SimFs) {
    let newest = newest_segment(fs);
    let (start, _) = fs.last_write(&newest).unwrap();
    fs.overwrite(&newest, start - 8, &[0xee; 24]);
}

/// A group has not written since the log switched to another group. A bad sector destroys the
/// second copy of its last record (or of the checkpoint) and the Watermark after it. Both are
/// redundant, so nothing is lost.
#[test]
fn damaged_copy_and_watermark_lose_nothing() {
    let peer = Write::Peer { peer: ReplicaId::new(1), incarnation: Incarnation::new(4, 4) };
    let votes = |from: u64| (from..from + 3).map(|slot| accepted(slot, 1, value(slot, 300)));
    for silent in [vec![], vec![peer]] {
        let fs = SimFs::new();
        let before: Vec<_> = votes(1).collect();
        Several::open(&fs, 2).unwrap().write(vec![(BUSY, before.clone())]).unwrap();
        let mut log = Several::open(&fs, 2).unwrap();
        if !silent.is_empty() {
            log.write(vec![(BUSY, silent.clone())]).unwrap();
        }
        let mut other = Vec::new();
        for (at, vote) in votes(1).enumerate() {
            log.write(vec![(QUIET, vec![vote.clone()])]).unwrap();
            other.push(vote);
            if at == 0 {
                damage_before_the_last_call(&fs);
            }
        }
        drop(log);
        for start in 0..2 {
            let mut log = Several::open(&fs, 2).unwrap();
            let all = [before.clone(), silent.clone()].concat();
            assert_eq!(log.contents(BUSY, 3).unwrap(), expected(&all, 3), "start {start}");
            assert_eq!(log.contents(QUIET, 3).unwrap(), expected(&other, 3), "start {start}");
        }
    }
}

/// A bad sector destroys the Watermark of a now idle group and the next group's first record. That
/// group accounts for its own loss, so the remaining lost record must be the Watermark.
///
/// Regression: after a kill, no later record proves that the record after the bad sector was
/// durable, so the next start moves it and the segment ends with the loss. The start after that
/// missed the switch of groups, treated the Watermark as a lost vote, and reported all votes of an
/// intact group as lost.
#[test]
fn watermark_lost_with_a_vote_costs_only_that_vote() {
    for (restarted, killed) in [(false, false), (true, false), (false, true), (true, true)] {
        let fs = SimFs::new();
        let mut log = Several::open(&fs, 3).unwrap();
        let vote = |slot| vec![accepted(slot, 1, value(slot, 300))];
        log.write(vec![(BUSY, vote(1))]).unwrap();
        log.write(vec![(QUIET, vote(1))]).unwrap();
        if restarted {
            // The start moves the last write, and the log then switches back to the first group.
            fs.kill();
            drop(log);
            log = Several::open(&fs, 3).unwrap();
        }
        log.write(vec![(2, vote(1))]).unwrap();
        let newest = newest_segment(&fs);
        let (watermark, _) = fs.last_write(&newest).unwrap();
        fs.overwrite(&newest, watermark + 100, &[0xee; 8]);
        log.write(vec![(2, vote(2))]).unwrap();
        if killed {
            fs.kill();
        }
        drop(log);
        for start in 0..3 {
            let mut log = Several::open(&fs, 3).unwrap();
            let case = format!("restarted {restarted}, killed {killed}, start {start}");
            for group in [BUSY, QUIET] {
                let found = log.contents(group, 2).unwrap();
                assert_eq!(found, expected(&vote(1), 2), "{case}, group {group}");
            }
            assert_eq!(log.recovered[2].lost, [Slot::FIRST], "{case}");
            assert_eq!(log.values(2, 2).unwrap(), [(2, value(2, 300))]);
        }
    }
}

/// A bit flips, possibly in redundant data such as the second copy of the checkpoint. Power later
/// fails during a write of all groups, whose first sectors are lost while some others survive.
///
/// Regression: the flipped bit made recovery treat the unacknowledged write as lost data. With two
/// groups the log was refused permanently, and with one group intact votes were reported as lost.
#[test]
fn torn_write_is_not_a_loss_despite_other_damage() {
    for groups in 1..=2 {
        let fs = SimFs::new();
        let mut log = Several::open(&fs, groups).unwrap();
        let call = |first: u64| {
            let votes = (first..first + 2).map(|slot| accepted(slot, 1, value(slot, 700)));
            (0..groups).map(|group| (group, votes.clone().collect())).collect::<Vec<_>>()
        };
        log.write(call(1)).unwrap();
        log.write(call(3)).unwrap();
        let newest = newest_segment(&fs);
        let (last_call, _) = fs.last_write(&newest).unwrap();
        fs.cut_power_after(1);
        log.write(call(5)).unwrap_err();
        let votes: Vec<_> = (1..7).map(|slot| accepted(slot, 1, value(slot, 700))).collect();
        // Other unsynced data also counts as pieces, so the torn write may survive completely.
        let whole = [4, 6].map(|count| expected(&votes[..count], 6));
        let (pieces, mut harmless) = (fs.unsynced(), 0);
        for byte in (4_096..last_call).step_by(few_or_all(997, 47)) {
            for missing in 1..=pieces {
                let copy = fs.fork();
                copy.rot(&newest, byte, 3);
                copy.crash_keeping(|piece| piece >= missing);
                let case = format!("{groups} groups, byte {byte}, {missing} of {pieces}");
                let mut log =
                    Several::open(&copy, groups).unwrap_or_else(|error| panic!("{case}: {error}"));
                let mut lost = 0;
                for group in 0..groups {
                    let found = log.contents(group, 6).unwrap();
                    let hidden = whole.each_ref().map(|whole| hidden_loss(&found, whole, whole));
                    assert!(hidden.contains(&None), "{case}, group {group}: {hidden:?}");
                    lost += found.0.lost.len();
                }
                assert!(lost <= 1, "{case}: one bit costs one slot: {:?}", log.recovered);
                harmless += usize::from(lost == 0);
            }
        }
        assert!(pieces > 3 && harmless > few_or_all(0, 10), "{pieces} {harmless}");
    }
}

/// Two Watermarks of different groups lie between one group's last records, which a start moved,
/// and another group's. The second Watermark is damaged. If that loss were charged to the first
/// group, it would mask the next vote that this group loses.
#[test]
fn a_damaged_watermark_hides_no_later_loss() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 3).unwrap();
    let vote = |slot| vec![accepted(slot, 1, value(slot, 300))];
    log.write(vec![(BUSY, vote(1))]).unwrap();
    log.write(vec![(QUIET, vote(1))]).unwrap();
    fs.kill();
    drop(log);
    log = Several::open(&fs, 3).unwrap();
    log.write(vec![(2, vote(1))]).unwrap();
    let newest = newest_segment(&fs);
    let (watermark, _) = fs.last_write(&newest).unwrap();
    fs.rot(&newest, watermark + 50, 1);
    for slot in 11..=13 {
        log.write(vec![(QUIET, vote(slot))]).unwrap();
    }
    drop(log);
    let (path, at) = places(&fs, 11).remove(0);
    fs.rot(path, at, 1);
    for start in 0..2 {
        let log = Several::open(&fs, 3).unwrap();
        let lost = log.recovered.iter().map(|group| &group.lost[..]);
        assert!(lost.eq([&[][..], &[Slot::new(11)], &[]]), "start {start}: {:?}", log.recovered);
    }
}

/// One group loses two records and accounts for them. A group that was idle meanwhile reports only
/// its own later loss.
#[test]
fn loss_in_one_group_is_not_charged_to_another() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    for (group, slots, seed) in [(QUIET, 1..=4, 100), (BUSY, 1..=5, 0), (QUIET, 5..=8, 100)] {
        for slot in slots {
            let vote = accepted(slot, 1, value(seed + slot, 300));
            log.write(vec![(group, vec![vote])]).unwrap();
        }
    }
    drop(log);
    for seed in [3, 4, 105] {
        let (path, at) = places(&fs, seed).remove(0);
        fs.rot(path, at, 1);
    }
    let log = Several::open(&fs, 2).unwrap();
    assert_eq!(log.recovered[BUSY].lost, [1, 2, 3, 4].map(Slot::new));
    assert_eq!(log.recovered[QUIET].lost, [Slot::new(5)]);
}

/// Kills the log, lets a start move its tail into a new segment, and damages the last record there.
/// Returns that segment.
fn damage_the_last_that_is_moved(fs: &SimFs, log: Several, groups: usize) -> PathBuf {
    fs.kill();
    drop(log);
    let log = Several::open(fs, groups).unwrap();
    fs.kill();
    drop(log);
    let moved = newest_segment(fs);
    let used = fs.contents(&moved).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    fs.rot(&moved, used, 2);
    moved
}

/// The last record that a start moved is damaged, and the next start records the loss. The vote is
/// still reported as lost after both copies of the preceding checkpoint are damaged too.
#[test]
fn loss_at_the_end_is_reported_without_the_preceding_checkpoint() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 1).unwrap();
    let votes: Vec<_> = (1..=4).map(|slot| accepted(slot, 1, value(slot, 300))).collect();
    let whole = expected(&votes, 4);
    log.write(vec![(BUSY, votes[..1].to_vec())]).unwrap();
    log.write(vec![(BUSY, votes[1..].to_vec())]).unwrap();
    let moved = damage_the_last_that_is_moved(&fs, log, 1);
    for checkpoint_is_lost in [false, true] {
        if checkpoint_is_lost {
            fs.overwrite(&moved, 4096, &[0xee; 200]);
        }
        let mut log = Several::open(&fs, 1).unwrap();
        let found = log.contents(BUSY, 4).unwrap();
        assert_eq!(hidden_loss(&found, &whole, &whole), None, "{checkpoint_is_lost}");
        assert!(found.0.lost.contains(&Slot::new(4)), "{checkpoint_is_lost}");
    }
}

/// One record of each of two groups is damaged. The second group was idle when the first record was
/// written.
#[test]
fn each_group_reports_only_its_own_losses() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    let vote = |slot: u64, seed: u64| vec![accepted(slot, 1, value(seed, 300))];
    for (group, first) in [(0, 1), (1, 101), (0, 11), (1, 111)] {
        for at in 0..4 {
            log.write(vec![(group, vote(first % 100 + at, first + at))]).unwrap();
        }
    }
    drop(log);
    for seed in [12, 111] {
        let (path, at) = places(&fs, seed).remove(0);
        fs.rot(path, at, 1);
    }
    let log = Several::open(&fs, 2).unwrap();
    let lost: Vec<_> = log.recovered.iter().map(|group| &group.lost[..]).collect();
    assert_eq!(lost, [[Slot::new(12)], [Slot::new(11)]]);
}

/// A start moves the last write into a new segment. The last record there is damaged, and nothing
/// follows it.
#[test]
fn the_last_record_that_was_moved_costs_one_group_at_most() {
    for last in [BUSY, QUIET] {
        let fs = SimFs::new();
        let mut log = Several::open(&fs, 2).unwrap();
        let votes = |from: u64| (from..from + 3).map(|slot| accepted(slot, 1, value(slot, 300)));
        let mut all = [votes(1).collect::<Vec<_>>(), votes(1).collect()];
        log.write(vec![(BUSY, all[BUSY].clone()), (QUIET, all[QUIET].clone())]).unwrap();
        all[last].extend(votes(4));
        log.write(vec![(last, votes(4).collect())]).unwrap();
        damage_the_last_that_is_moved(&fs, log, 2);
        let mut log = Several::open(&fs, 2).unwrap();
        for group in [BUSY, QUIET] {
            let (found, whole) = (log.contents(group, 6).unwrap(), expected(&all[group], 6));
            assert_eq!(hidden_loss(&found, &whole, &whole), None, "{last}, group {group}");
            // If the other group wrote last, the last record is a Watermark.
            assert!(found == whole || (group, last) == (BUSY, BUSY), "{last}, group {group}");
        }
    }
}

/// A live record in the oldest segment is corrupted while the log is open. Without an error, the
/// segment could never be freed and the disk would fill up.
#[test]
fn record_corrupted_before_its_rewrite_is_reported() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    log.write(vec![(QUIET, held(4))]).unwrap();
    let (path, at) = places(&fs, 102).remove(0);
    fs.rot(path, at, 1);
    let mut calls = (1..100).map(|slot| log.write(vec![(BUSY, busy(slot))]));
    let error = calls.find_map(Result::err).unwrap();
    assert!(
        matches!(&error, StorageError::Corrupt { what } if what.contains("restart this replica"))
    );
    drop(log);
    let mut log = Several::open(&fs, 2).unwrap();
    assert_eq!(log.recovered[QUIET].lost, [Slot::new(2)]);
    // Once the value is refetched from a peer, the log shrinks again.
    let again = Write::Chosen { slot: Slot::new(2), value: value(102, 300) };
    log.write(vec![(QUIET, vec![again])]).unwrap();
    write_busy(&mut log, 200, 200);
    assert!(fs.used() < 9 * small().segment_bytes, "{}", fs.used());
}

/// A value longer than a normal segment does not pin old segments. Its rewrite waits while the disk
/// has no space for it.
#[test]
fn value_longer_than_a_segment_is_rewritten() {
    let fs = SimFs::new();
    let mut log = Several::open(&fs, 2).unwrap();
    let writes = vec![accepted(1, 1, value(7, 100_000)), accepted(2, 1, value(8, 300))];
    log.write(vec![(QUIET, writes.clone())]).unwrap();
    write_busy(&mut log, 1, 16);
    fs.set_capacity(Some(fs.used() + 80_000));
    write_busy(&mut log, 17, 6);
    assert_eq!(places(&fs, 7).len(), 1, "no disk space for a copy");
    fs.set_capacity(None);
    let mut most = 0;
    for slot in 23..600 {
        write_busy(&mut log, slot, 1);
        most = most.max(fs.used());
    }
    assert!(most < 14 * small().segment_bytes, "{most}");
    fs.crash(3);
    let mut log = Several::open(&fs, 2).unwrap();
    assert_eq!(log.contents(QUIET, 3).unwrap(), expected(&writes, 3));
}

/// Regression: when each write of the busy group filled a segment, only one slot of the quiet group
/// was rewritten with it. Eventually every such slot pinned its own large segment.
#[test]
fn segment_sized_writes_do_not_slow_rewriting() {
    for len in [59_000, 100_000] {
        let fs = SimFs::new();
        let mut log = Several::open(&fs, 2).unwrap();
        log.write(vec![(QUIET, held(40))]).unwrap();
        let mut most = 0;
        for slot in 1..200 {
            let (vote, at) = (accepted(slot, 1, value(1, len)), Slot::new(slot));
            log.write(vec![(BUSY, vec![vote, Write::Committed(at), Write::Trimmed(at)])]).unwrap();
            most = most.max(fs.used());
        }
        assert!(most < 12 * len as u64, "{len}: {most}");
        drop(log);
        let mut log = Several::open(&fs, 2).unwrap();
        assert_eq!(log.contents(QUIET, 40).unwrap(), expected(&held(40), 40));
    }
}

/// A single group pins only its own data, so rewriting is never needed.
#[test]
fn single_group_log_rewrites_nothing() {
    let written = |percent| {
        let fs = SimFs::new();
        let options = WalOptions { rewrite_below_percent: percent, ..small() };
        let mut log = Several::open_with(&fs, 1, options).unwrap();
        let far: Value = value(0x71, 700);
        log.write(vec![(BUSY, vec![accepted(5_000, 1, far)])]).unwrap();
        write_busy(&mut log, 1, 100);
        (places(&fs, 0x71).len(), fs.used())
    };
    assert_eq!(written(40), written(0));
}

/// A generated write history that a replica could produce. Each slot has one chosen value, and
/// votes may be for others.
#[derive(Default)]
struct Past {
    writes: Vec<Write>,
    round: u64,
    /// For each slot: whether a load returns the chosen value, and whether it is recorded as
    /// chosen.
    slots: Vec<(bool, bool)>,
    committed: usize,
}

impl Past {
    fn last(&self) -> u64 {
        self.slots.len() as u64
    }

    fn vote(&mut self, slot: u64, is_chosen: bool) -> Write {
        // A replica never votes against a value recorded as chosen (A7), because the vote would
        // count if that record were lost.
        let (agrees, chosen) = &mut self.slots[slot as usize - 1];
        let is_chosen = is_chosen || *chosen;
        *agrees = is_chosen;
        let seed = if is_chosen { slot } else { 1_000 + self.writes.len() as u64 };
        accepted(slot, self.round, value(seed, 150))
    }

    fn choose(&mut self, slot: u64) -> Write {
        self.slots[slot as usize - 1] = (true, true);
        Write::Chosen { slot: Slot::new(slot), value: value(slot, 150) }
    }

    fn next(&mut self, random: &mut Random) -> Vec<Write> {
        let open = self.slots.len() - self.committed;
        let some = (self.committed + 1) as u64 + random.below(open.max(1) as u64);
        let writes = match random.below(12) {
            0 => {
                self.round += 1;
                vec![Write::Promised(ballot(self.round))]
            }
            1 => {
                let incarnation = Incarnation::new(self.writes.len() as u32, 4);
                vec![Write::Peer { peer: ReplicaId::new(1), incarnation }]
            }
            2 | 3 if open > 0 => {
                self.round += 1;
                vec![self.vote(some, random.below(2) == 0)]
            }
            4 | 5 if open > 0 => vec![self.choose(some)],
            6 if open > 0 => {
                let unsettled = self.committed as u64 + 1..=some;
                let unsettled = unsettled.filter(|slot| !self.slots[*slot as usize - 1].0);
                let unsettled: Vec<_> = unsettled.collect();
                let mut writes: Vec<_> =
                    unsettled.into_iter().map(|slot| self.choose(slot)).collect();
                self.committed = some as usize;
                writes.push(Write::Committed(Slot::new(some)));
                writes
            }
            _ => {
                self.slots.push((false, false));
                vec![self.vote(self.last(), random.below(4) > 0)]
            }
        };
        self.writes.extend(writes.iter().cloned());
        writes
    }
}

/// The histories of three groups. The first trims as it goes, and the others are generated by
/// [`Past`].
#[derive(Default)]
struct Pasts {
    busy: Vec<Write>,
    slot: u64,
    others: [Past; 2],
}

impl Pasts {
    fn next(&mut self, group: usize, random: &mut Random) -> (usize, Vec<Write>) {
        if group != BUSY {
            return (group, self.others[group - 1].next(random));
        }
        self.slot += 1;
        self.busy.extend(busy(self.slot));
        (group, busy(self.slot))
    }

    /// Returns a group's writes and its last slot.
    fn of(&self, group: usize) -> (&[Write], u64) {
        if group == BUSY {
            return (&self.busy, self.slot);
        }
        (&self.others[group - 1].writes, self.others[group - 1].last())
    }

    fn counts(&self) -> [usize; 3] {
        [0, 1, 2].map(|group| self.of(group).0.len())
    }

    /// Asserts that the group recovers or reports as lost each of its first `proved` writes, plus
    /// any prefix of the rest. Returns whether it recovered everything.
    fn is_whole(&self, group: usize, proved: usize, log: &mut Several, case: &str) -> bool {
        let (writes, last) = self.of(group);
        let (found, most) = (log.contents(group, last).unwrap(), expected(writes, last));
        let rest = (proved..=writes.len()).rev().map(|count| expected(&writes[..count], last));
        let hidden: Vec<_> = rest.map(|all| hidden_loss(&found, &all, &most)).collect();
        assert!(hidden.contains(&None), "{case}, group {group}: {hidden:?}");
        found == most
    }
}

/// Overwrites part of a segment, sparing the last write because damage to it looks like a torn
/// write. Returns the number of damaged records in the newest segment: 0, 1, or 2 for possibly more
/// than one.
fn damage_somewhere(fs: &SimFs, random: &mut Random) -> usize {
    let newest = newest_segment(fs);
    let mut segments = fs.files();
    segments.retain(|path| path.extension().is_some_and(|e| e == "wal"));
    let older = &segments[random.below(segments.len() as u64) as usize];
    let path = if random.below(3) == 0 { older } else { &newest };
    let used = fs.contents(path).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    let last_call = fs.last_write(path).map_or(0, |(start, _)| start);
    // A segment's initial records are written at once, and its header proves that they were
    // durable.
    let end = if *path == newest && last_call > 0 { last_call } else { used };
    let len = [1, 8, 120, 512, 1_024][random.below(5) as usize];
    // Records are 8-byte aligned, so eight aligned bytes belong to one record.
    let at = 4_096 + random.below(end.saturating_sub(4_096) as u64 + 1) as usize / 8 * 8;
    fs.overwrite(path, at, &vec![0xee; len.min(end.saturating_sub(at))]);
    if *path == newest { len.div_ceil(8).min(2) } else { 0 }
}

/// Under any repeated damage, each group recovers its writes or reports them as lost, or the log
/// refuses to open. It never refuses because of a single record, damage that an earlier start has
/// seen, or an additional power failure.
#[test]
fn random_damage_hides_no_loss_of_any_group() {
    let (mut whole, mut lost, mut refused, mut torn) = (0, 0, 0, 0);
    let seeds = std::env::var("SEEDS").map_or(few_or_all(10, 300), |seeds| seeds.parse().unwrap());
    for seed in 1..=seeds {
        let mut random = Random(u64::wrapping_mul(seed, 0x9e37_79b9_7f4a_7c15) | 1);
        let (fs, mut pasts, mut proved) = (SimFs::new(), Pasts::default(), [0; 3]);
        let (mut damaged, mut is_torn) = (0, false);
        for life in 0..6 {
            let case = format!("seed {seed}, run {life}");
            let mut log = match Several::open(&fs, 3) {
                Ok(log) => log,
                Err(StorageError::Corrupt { what }) if damaged > 1 => {
                    assert!(what.contains(".wal"), "{case}: {what}");
                    refused += 1;
                    break;
                }
                Err(error) => panic!("{case}, {damaged} records damaged: {error}"),
            };
            for (group, proved) in proved.into_iter().enumerate() {
                let is_whole = pasts.is_whole(group, proved, &mut log, &case);
                *(if is_whole { &mut whole } else { &mut lost }) += 1;
            }
            if is_torn {
                torn += 1;
                break;
            }
            let calls = random.below(30);
            for _ in 0..calls {
                let call = pasts.next(random.below(3) as usize, &mut random);
                log.write(vec![call]).unwrap();
            }
            proved = pasts.counts();
            // The torn write follows a complete one. Damage that reaches into it counts as a loss
            // of its contents.
            is_torn = calls > 0 && random.below(4) == 0;
            if !is_torn {
                if random.below(2) == 0 {
                    fs.kill();
                }
                drop(log);
                damaged = (0..random.below(3)).map(|_| damage_somewhere(&fs, &mut random)).sum();
                continue;
            }
            damaged = (0..random.below(3)).map(|_| damage_somewhere(&fs, &mut random)).sum();
            fs.cut_power_after(1);
            let call = (0..3).map(|group| pasts.next(group, &mut random)).collect();
            log.write(call).unwrap_err();
            fs.crash(random.below(1 << 30));
        }
    }
    assert!(whole > few_or_all(30, 1_000) && lost > few_or_all(2, 100), "{whole} {lost}");
    assert!(refused > few_or_all(0, 10) && torn > few_or_all(2, 100), "{refused} {torn}");
}
