//! Checks acceptor steps: starts, durable writes and the messages that depend on them (D1, D2, D5,
//! A1–A6, §11).
//!
//! # Invariants
//!
//! - A write is added to the disk's state only after it was checked.

use std::collections::BTreeSet;

use super::event::{Acceptor, Ballot, Entry, Incarnation, Recovered, Report, Value};
use super::verdict::{Invariant, Rule, StepResult, require};
use super::{Disk, Memory, Monitor, Replica};

impl Disk {
    /// Returns the highest vote in `slot` below `ballot`.
    pub(super) fn vote_below(&self, slot: u64, ballot: Ballot) -> Option<(Ballot, Value)> {
        self.votes
            .range((slot, Ballot::MIN)..(slot, ballot))
            .next_back()
            .map(|&((_, ballot), value)| (ballot, value))
    }

    /// Returns whether `value` can be read back from `slot`. A later vote overwrites an earlier
    /// one.
    pub(super) fn holds(&self, slot: u64, value: Value) -> bool {
        let last = self.vote_below(slot, Ballot::MAX);
        self.chosen.contains(slot) || last.is_some_and(|(_, voted)| voted == value)
    }

    /// Returns the highest slot with a vote below `ballot`.
    pub(super) fn last_slot_below(&self, ballot: Ballot) -> u64 {
        self.votes.iter().rfind(|((_, b), _)| *b < ballot).map_or(0, |((slot, _), _)| *slot)
    }
}

impl Replica {
    /// Records the delivery of proposals for `count` slots starting at `first`.
    pub(super) fn heard(&mut self, ballot: Ballot, first: u64, count: u64) {
        if self.disk.promised > Some(ballot) {
            return;
        }
        for slot in (first..first + count).filter(|slot| *slot > self.memory.committed) {
            self.memory.heard.insert((slot, ballot), ());
        }
    }
}

impl Monitor {
    pub(super) fn started(
        &mut self,
        at: Acceptor,
        life: Incarnation,
        recovered: &Recovered<'_>,
    ) -> StepResult {
        let prefix = self.chosen_prefix();
        let replica = self.replica(at);
        require(replica.life.is_none(), Rule::Lives, Invariant::S19, || {
            format!("{at} starts as {life:?} while it runs")
        })?;
        replica.life = Some(life);

        let Recovered { promised, committed, entries, lives, applied, .. } = *recovered;
        require(committed.max(applied) <= prefix, Rule::L2, Invariant::S13, || {
            format!("{at} recovers prefix {committed}, applied {applied}, of {prefix} chosen")
        })?;

        if let Some(newest) = replica.newest {
            if replica.replaced || newest.directory != life.directory {
                // An old copy or another directory: its state is accurate but incomplete, so skip
                // the recovery checks.
                let committed = committed.max(applied);
                replica.memory = Memory { committed, applied, ..Memory::default() };
                return Ok(());
            }
            require(life.succeeds(newest), Rule::Lives, Invariant::S19, || {
                format!("{at} starts as {life:?} after {newest:?}")
            })?;
        }

        replica.newest = Some(life);
        let disk = &replica.disk;
        require(promised >= disk.promised, Rule::A1, Invariant::S5, || {
            format!("{at} promised {:?} and recovers {promised:?}", disk.promised)
        })?;
        require(committed >= disk.committed, Rule::L2, Invariant::S13, || {
            format!("{at} recorded prefix {} and recovers {committed}", disk.committed)
        })?;

        for (peer, remembered) in disk.lives.iter() {
            let found = lives.iter().find(|(p, _)| *p == peer).map(|(_, life)| *life);
            let held = found.is_some_and(|l| l == *remembered || l.succeeds(*remembered));
            require(held, Rule::D5, Invariant::S19, || {
                format!("{at} recorded {remembered:?} of {peer} but recovers {found:?}")
            })?;
        }

        // Slots in a snapshot need no votes.
        let settled = committed.max(recovered.snapshot);
        self.votes_survived(at, settled, entries)?;
        self.adopt_recovered(at, recovered)
    }

    /// Checks that every vote above the recorded prefix was recovered or superseded by a higher
    /// one.
    fn votes_survived(&mut self, at: Acceptor, committed: u64, entries: &[Entry]) -> StepResult {
        for &((slot, ballot), value) in
            self.replica(at).disk.votes.range((committed + 1, Ballot::MIN)..)
        {
            let found = entries.binary_search_by_key(&slot, |e| e.slot).ok().map(|i| entries[i]);
            let held = match found.map(|entry| entry.report) {
                Some(Report::Accepted { ballot: b, value: v }) => {
                    b > ballot || b == ballot && v == value
                }
                Some(Report::Chosen(_)) => true,
                Some(Report::Unknown { up_to }) => up_to >= ballot,
                None => false,
            };

            require(held, Rule::D2, Invariant::S7, || {
                format!("{at} voted in slot {slot} at {ballot} and recovers {found:?}")
            })?;
        }
        Ok(())
    }

    /// Treats everything recovered as durable, whether or not it was acknowledged before the crash.
    fn adopt_recovered(&mut self, at: Acceptor, recovered: &Recovered<'_>) -> StepResult {
        for entry in recovered.entries {
            match entry.report {
                Report::Accepted { ballot, value } => {
                    let old = self.replica(at).disk.votes.contains((entry.slot, ballot));
                    if old {
                        continue;
                    }
                    let asked = self.replica(at).memory.heard.contains((entry.slot, ballot));
                    require(asked || ballot.leader == at, Rule::A2, Invariant::S8, || {
                        format!("{at} recovers a vote in slot {} at {ballot}", entry.slot)
                    })?;
                    self.count_vote(at, entry.slot, ballot, value)?;
                }
                Report::Chosen(value) => {
                    self.is_chosen(at, entry.slot, value)?;
                    self.replica(at).disk.chosen.insert(entry.slot, value);
                }
                Report::Unknown { .. } => {}
            }
        }

        let Recovered { promised, committed, lives, applied, snapshot, trimmed, epoch, .. } =
            *recovered;
        let disk = &mut self.replica(at).disk;
        let older = snapshot < disk.snapshot;
        disk.promised = disk.promised.max(promised);
        disk.committed = committed;
        disk.snapshot = snapshot;
        disk.epoch = epoch;
        disk.trimmed = disk.trimmed.max(trimmed);

        for (peer, life) in lives {
            *disk.lives.place(*peer) = Some(*life);
        }

        let lacks = disk.trimmed > applied.max(snapshot);
        // A replica may count as committed only the slots before the first value that it has lost
        // (X3).
        let lost = recovered.entries.iter().take_while(|entry| entry.slot <= committed);
        let lost: BTreeSet<u64> = lost.map(|entry| entry.slot).collect();
        let whole = committed.max(applied).max(snapshot);
        let whole = lost.first().map_or(whole, |first| first - 1);
        // The recorded prefix is evidence that these slots are chosen.
        let known = (whole + 1..=committed).filter(|slot| !lost.contains(slot)).collect();
        let lost_votes = recovered.entries.iter().filter(|entry| entry.slot > committed);
        let lost_votes = lost_votes.filter_map(|entry| match entry.report {
            Report::Unknown { up_to } => Some((entry.slot, up_to)),
            Report::Accepted { .. } | Report::Chosen(_) => None,
        });

        let lost_votes = lost_votes.collect();
        self.replica(at).memory = Memory {
            // Slots in the state machine or a snapshot are committed, even if the log does not
            // record that.
            committed: whole,
            known,
            lost_votes,
            applied,
            installed: if snapshot > committed { snapshot } else { 0 },
            lacks: lacks.then_some(if older { Rule::N8 } else { Rule::N3 }),
            ..Memory::default()
        };

        require(applied >= snapshot, Rule::N3, Invariant::S17, || {
            format!("{at} begins after slot {applied}, and has a snapshot of {snapshot}")
        })
    }

    pub(super) fn promise_durable(&mut self, at: Acceptor, ballot: Ballot) -> StepResult {
        let replica = self.replica(at);
        if !replica.is_voter() {
            return Ok(());
        }

        let promised = replica.disk.promised;
        require(promised <= Some(ballot), Rule::A1, Invariant::S5, || {
            format!("{at} promised {promised:?} and writes a promise of {ballot}")
        })?;
        replica.disk.promised = Some(ballot);
        Ok(())
    }

    pub(super) fn vote_durable(
        &mut self,
        at: Acceptor,
        slot: u64,
        ballot: Ballot,
        value: Value,
    ) -> StepResult {
        let window = self.window;
        let replica = self.replica(at);
        if !replica.is_voter() {
            return Ok(());
        }

        let promised = replica.disk.promised;
        require(promised <= Some(ballot), Rule::A2, Invariant::S6, || {
            format!("{at} promised {promised:?} and votes in slot {slot} at {ballot}")
        })?;

        if replica.memory.lost_votes.get(&slot) == Some(&ballot) {
            // The lost vote had the same ballot and therefore the same value (A3).
            replica.memory.lost_votes.remove(&slot);
        }

        if let Some(held) = replica.disk.votes.get((slot, ballot)) {
            return require(*held == value, Rule::A3, Invariant::S4, || {
                format!("{at} votes in slot {slot} at {ballot} for {value:?} after {held:?}")
            });
        }

        if ballot.leader != at {
            let committed = replica.memory.committed;
            let asked = replica.memory.heard.contains((slot, ballot));
            require(asked || slot > committed, Rule::A5, Invariant::S13, || {
                format!("{at} has committed {committed} and votes in slot {slot} at {ballot}")
            })?;
            require(asked, Rule::A2, Invariant::S8, || {
                format!("{at} votes in slot {slot} at {ballot} without an Accept")
            })?;
        }

        for (name, prefix) in
            [("known", replica.memory.committed), ("recorded", replica.disk.committed)]
        {
            let near = slot <= prefix.saturating_add(window.saturating_mul(2));
            require(near, Rule::A6, Invariant::S22, || {
                format!("{at} votes in slot {slot}, its {name} prefix is {prefix}")
            })?;
        }
        self.count_vote(at, slot, ballot, value)
    }

    /// Adds a durable vote, which may make the value chosen.
    fn count_vote(&mut self, at: Acceptor, slot: u64, ballot: Ballot, value: Value) -> StepResult {
        if ballot.leader == at {
            self.propose(ballot, slot, value)?;
        }

        let proposal = self.campaigns.get_mut(&ballot).and_then(|c| c.proposals.get_mut(slot));
        let proposed = proposal.as_ref().map(|proposal| proposal.value);
        require(proposed.is_some(), Rule::A2, Invariant::S8, || {
            format!("{at} votes in slot {slot} at {ballot}, where nothing was proposed")
        })?;
        require(proposed == Some(value), Rule::A3, Invariant::S4, || {
            format!("{at} votes in slot {slot} at {ballot} for {value:?}, not {proposed:?}")
        })?;

        let mut chosen = false;
        if let Some(proposal) = proposal {
            proposal.voters.insert(at);
            chosen = self.memberships.governing(slot).membership.quorums.is_accept(proposal.voters);
        }

        let disk = &mut self.replica(at).disk;
        disk.votes.insert((slot, ballot), value);
        disk.promised = disk.promised.max(Some(ballot));

        if chosen {
            let first = *self.chosen.entry(slot, || value);
            require(first == value, Rule::Agreement, Invariant::S1, || {
                format!("slot {slot} is chosen as {first:?}, and at {ballot} as {value:?}")
            })?;
            self.extend_prefix();
        }
        Ok(())
    }

    pub(super) fn incarnation_durable(
        &mut self,
        at: Acceptor,
        peer: Acceptor,
        life: Incarnation,
    ) -> StepResult {
        let replica = self.replica(at);
        if !replica.is_voter() {
            return Ok(());
        }

        let before = replica.disk.lives.place(peer).replace(life);
        let newer = before.is_none_or(|before| life == before || life.succeeds(before));
        require(newer, Rule::Lives, Invariant::S19, || {
            format!("{at} replaces incarnation {before:?} of {peer} with {life:?}")
        })
    }

    /// Checks that the incarnation of `ballot`'s leader is durably recorded before it is answered
    /// (D5).
    fn remembers(&mut self, at: Acceptor, to: Option<Acceptor>, ballot: Ballot) -> StepResult {
        let leader = ballot.leader;
        require(to == Some(leader), Rule::Messages, Invariant::S19, || {
            format!("{at} answers {to:?} for {ballot}")
        })?;

        let asker = self.campaigns.get(&ballot).map(|campaign| campaign.life);
        let remembered = self.replica(at).disk.lives.get(leader).copied();
        let held = match (asker, remembered) {
            (Some(asker), Some(held)) => held == asker || held.succeeds(asker),
            (None, _) | (_, None) => false,
        };
        require(held, Rule::D5, Invariant::S11, || {
            format!("{at} answers {asker:?} of {leader}, but its disk has {remembered:?}")
        })
    }

    pub(super) fn left_promise(
        &mut self,
        from: Acceptor,
        to: Option<Acceptor>,
        ballot: Ballot,
        committed: u64,
    ) -> StepResult {
        let replica = self.replica(from);
        let promised = replica.disk.promised;
        require(promised >= Some(ballot), Rule::D1, Invariant::S11, || {
            format!("{from} sends a promise of {ballot}, but its disk holds {promised:?}")
        })?;
        require(replica.memory.asked.contains(&ballot), Rule::A1, Invariant::S3, || {
            format!("{from} promises {ballot} without a Prepare")
        })?;
        self.remembers(from, to, ballot)?;

        let replica = self.replica(from);
        let recorded = replica.has_recorded_install();
        let installed = replica.memory.installed;
        require(recorded || committed < installed, Rule::N4, Invariant::S17, || {
            format!("{from} announces prefix {committed} from a snapshot before recording it")
        })?;
        self.claims_prefix(from, committed)
    }

    /// Checks that a promise page reports every vote in its range, and only durable ones.
    pub(super) fn page_is_complete(
        &mut self,
        from: Acceptor,
        ballot: Ballot,
        after: u64,
        through: Option<u64>,
        entries: &[Entry],
    ) -> StepResult {
        let through = through.unwrap_or(u64::MAX);
        for entry in entries {
            if let Report::Chosen(value) = entry.report {
                self.is_chosen(from, entry.slot, value)?;
            }
        }

        let disk = &self.replica(from).disk;
        for entry in entries {
            if let Report::Accepted { ballot: b, value } = entry.report {
                let held = disk.votes.get((entry.slot, b));
                require(held == Some(&value), Rule::D1, Invariant::S11, || {
                    format!("{from} reports a non-durable vote in slot {} at {b}", entry.slot)
                })?;
            }
        }

        if after >= through {
            return Ok(());
        }

        for &(slot, b) in
            disk.votes.range((after + 1, Ballot::MIN)..=(through, Ballot::MAX)).map(|(k, _)| k)
        {
            if b >= ballot {
                continue;
            }

            let named = entries.binary_search_by_key(&slot, |e| e.slot).ok().map(|i| entries[i]);
            let told = match named.map(|entry| entry.report) {
                Some(Report::Accepted { ballot: named, .. }) => named >= b,
                Some(Report::Unknown { up_to }) => up_to >= b,
                Some(Report::Chosen(_)) => true,
                None => false,
            };

            require(told, Rule::A4, Invariant::S8, || {
                format!("{from} voted in slot {slot} at {b} but reports {named:?} to {ballot}")
            })?;
        }
        Ok(())
    }

    pub(super) fn left_accepted(
        &mut self,
        from: Acceptor,
        to: Option<Acceptor>,
        ballot: Ballot,
        first: u64,
        last: u64,
    ) -> StepResult {
        let disk = &self.replica(from).disk;
        for slot in first..=last {
            require(disk.votes.contains((slot, ballot)), Rule::D2, Invariant::S11, || {
                format!("{from} acknowledges a non-durable vote in slot {slot} at {ballot}")
            })?;
        }

        // A leader's own votes answer no message (L6).
        if from == ballot.leader { Ok(()) } else { self.remembers(from, to, ballot) }
    }
}
