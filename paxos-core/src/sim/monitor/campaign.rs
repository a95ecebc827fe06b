//! Records the promises that a ballot received, before and after its candidate became the leader.
//!
//! This module only answers queries; the checks are in `proposer`.
//!
//! # Invariants
//!
//! - The set of promises that certainly count is fixed when leadership begins. The leader may count
//!   or ignore later ones.

use std::collections::{BTreeMap, BTreeSet};

use super::Replica;
use super::event::{Acceptor, Ballot, Entry, Incarnation, Report, Value};
use super::quorums::{Quorums, Set};
use super::verdict::Rule;
use crate::sim::check::sorted_map::SortedMap;

/// One attempt to become the leader.
#[derive(Clone, Debug)]
pub(super) struct Campaign {
    /// The incarnation that uses the ballot.
    pub(super) life: Incarnation,
    /// The first slot for which promises were requested.
    pub(super) first: u64,
    pub(super) promisers: BTreeMap<Acceptor, Promiser>,
    pub(super) leadership: Option<Leadership>,
    pub(super) proposals: SortedMap<u64, Proposal>,
    /// Slots whose chosen value was reported by a promise that arrived during leadership.
    told: BTreeSet<u64>,
    /// The rule that ends this leadership, and the slot whose chosen value differs or may differ
    /// from the proposal.
    pub(super) overruled: Option<(Rule, u64)>,
}

/// A value proposed in one slot at one ballot.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub(super) value: Value,
    /// Acceptors whose vote is durable.
    pub(super) voters: Set,
    /// Acceptors whose Accepted reached the leader.
    pub(super) tally: Set,
}

/// A delivered page of a promise.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page {
    pub(super) event: u64,
    pub(super) committed: u64,
    pub(super) first: u64,
    pub(super) through: Option<u64>,
    /// Whether the sender's incarnation was already recorded, so that the page counted immediately.
    pub(super) heard: bool,
}

impl Page {
    /// Returns whether the page covers `slot`. A page reports no votes within the promiser's
    /// committed prefix.
    fn covers(&self, slot: u64) -> bool {
        slot >= self.first.max(self.committed + 1) && self.through.is_none_or(|t| slot <= t)
    }

    fn is_copy_of(&self, other: &Self) -> bool {
        (self.first, self.through) == (other.first, other.through)
    }
}

/// All promise pages that one acceptor sent to a candidate.
#[derive(Clone, Debug, Default)]
pub(super) struct Promiser {
    pub(super) pages: Vec<Page>,
    /// The lowest slot from which the pages cover the rest of the log without a gap.
    whole_from: Option<u64>,
    pub(super) reports: BTreeMap<u64, Report>,
}

impl Promiser {
    /// Returns whether the pages cover every slot from `first` on (P1).
    pub(super) fn is_complete(&self, first: u64) -> bool {
        self.whole_from.is_some_and(|from| from <= first)
    }

    pub(super) fn is_heard(&self) -> bool {
        self.pages.iter().all(|page| page.heard)
    }

    pub(super) fn committed(&self) -> u64 {
        self.pages.iter().map(|page| page.committed).max().unwrap_or(0)
    }

    /// Returns the shortest prefix that the candidate may have counted. It counts one copy of each
    /// page (Q2): a deferred one, or else the first that was not deferred.
    fn least_committed(&self) -> u64 {
        let least_of_copies = |page: &Page| {
            let mut least = u64::MAX;
            for copy in self.pages.iter().filter(|copy| copy.is_copy_of(page)) {
                least = least.min(copy.committed);
                if copy.heard {
                    break;
                }
            }
            least
        };
        self.pages.iter().map(least_of_copies).max().unwrap_or(0)
    }

    fn add(&mut self, page: Page) {
        self.pages.push(page);
        let mut whole = self.whole_from;
        // A new page may close a gap between earlier ones.
        loop {
            let reaches = |page: &&Page| {
                let after = page.through.map(|through| through.saturating_add(1));
                after.is_none_or(|after| whole.is_some_and(|from| after >= from))
            };
            let from = self.pages.iter().filter(reaches).map(|page| page.first).min();
            if from.is_none() || whole.is_some() && from >= whole {
                break;
            }
            whole = from;
        }
        self.whole_from = whole;
    }
}

/// The state of a ballot that won its election. Only new voters can add promises that are needed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership {
    /// Acceptors whose promises counted at the election.
    pub(super) counted: Set,
    /// The highest committed prefix reported at the election.
    pub(super) base: u64,
    /// The highest slot reported at the election.
    pub(super) named: u64,
    /// The epoch of the membership that elected it.
    pub(super) epoch: u64,
    /// The slot up to which the leader knows every value, as chosen or as its own proposal.
    pub(super) knows: u64,
    /// The highest log clock among those slots and its own proposals.
    pub(super) clock: u64,
    /// The prefix up to which its proposals were compared with the chosen values.
    pub(super) settled: u64,
}

/// One promise's report about one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness {
    /// The promiser.
    pub acceptor: Acceptor,
    /// The number of the event that delivered the page, or `None` for the candidate's own promise.
    pub event: Option<u64>,
    /// The report, or `None` if the promiser never voted in the slot.
    pub report: Option<Report>,
}

/// Whether a promise counts for the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PromiseStatus {
    /// It counted at the election.
    Counted,
    /// It is complete, and the leader may count it.
    Whole,
    /// Pages are missing.
    Partial,
}

/// The committed prefix and the highest slot that one promise reports.
pub(super) struct PromiseSummary {
    pub(super) committed: u64,
    pub(super) named: u64,
}

/// The report that dictates a slot's value: the chosen value, or else the highest vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Constraint {
    pub(super) by: Acceptor,
    /// `None` for a chosen value, which outranks every vote.
    pub(super) ballot: Option<Ballot>,
    pub(super) value: Value,
}

impl Constraint {
    /// Returns the stronger of `found` and `report`.
    pub(super) fn max(found: Option<Self>, by: Acceptor, report: Option<Report>) -> Option<Self> {
        let next = match report {
            Some(Report::Accepted { ballot, value }) => Self { by, ballot: Some(ballot), value },
            Some(Report::Chosen(value)) => Self { by, ballot: None, value },
            Some(Report::Unknown { .. }) | None => return found,
        };
        let weaker = found.is_some_and(|f| f.ballot.is_none_or(|b| Some(b) >= next.ballot));
        if next.ballot.is_some() && weaker { found } else { Some(next) }
    }

    /// Returns whether `report` is a lost vote that could not have outranked this constraint.
    pub(super) fn outweighs(self, report: Option<Report>) -> bool {
        let Some(Report::Unknown { up_to }) = report else {
            return false;
        };
        self.ballot.is_none_or(|ballot| ballot >= up_to)
    }
}

impl Campaign {
    pub(super) fn new(life: Incarnation, first: u64) -> Self {
        Self {
            life,
            first,
            promisers: BTreeMap::new(),
            leadership: None,
            proposals: SortedMap::default(),
            told: BTreeSet::new(),
            overruled: None,
        }
    }

    /// Records a delivered page.
    pub(super) fn promised(&mut self, from: Acceptor, page: Page, entries: &[Entry]) {
        let first = self.first;
        let leads = self.leadership.is_some();
        let promiser = self.promisers.entry(from).or_default();
        if leads {
            let chosen = entries.iter().filter(|e| matches!(e.report, Report::Chosen(_)));
            self.told.extend(chosen.map(|entry| entry.slot));
        }

        if promiser.is_complete(if leads { page.first } else { first }) && promiser.is_heard() {
            // The promise is complete, so a retransmission adds nothing, not even a longer prefix
            // (Q2).
            let committed = page.committed.min(promiser.committed());
            promiser.add(Page { committed, ..page });
            return;
        }

        // The same holds for a page that is repeated before the promise is complete.
        let is_repeated =
            promiser.is_heard() && promiser.pages.iter().any(|known| known.is_copy_of(&page));
        let committed =
            if is_repeated { page.committed.min(promiser.committed()) } else { page.committed };
        promiser.add(Page { committed, ..page });

        for entry in entries {
            let report = promiser.reports.entry(entry.slot).or_insert(entry.report);
            // A later page may report a slot as chosen.
            if matches!(entry.report, Report::Chosen(_)) {
                *report = entry.report;
            }
        }
    }

    /// Returns whether a promise that arrived during leadership reported `slot` as chosen.
    pub(super) fn was_told(&self, slot: u64) -> bool {
        self.told.contains(&slot)
    }

    fn counts(&self, acceptor: Acceptor) -> bool {
        self.leadership.is_some_and(|leadership| leadership.counted.contains(acceptor))
    }

    /// Returns whether a prepare quorum of promises that are complete from `slot` on satisfies
    /// `wanted`. Every promise that certainly counted, including the candidate's own, must satisfy
    /// it.
    pub(super) fn whole(
        &self,
        wanted: impl Fn(&PromiseSummary) -> bool,
        ballot: Ballot,
        slot: u64,
        own: &Replica,
        q: &Quorums,
    ) -> bool {
        let mut set = Set::default();
        for (acceptor, promiser) in &self.promisers {
            let named = promiser.reports.keys().last().copied().unwrap_or(0);
            let told = PromiseSummary { committed: promiser.least_committed(), named };
            let fits = wanted(&told);
            if promiser.is_complete(slot) && fits {
                set.insert(*acceptor);
            } else if self.counts(*acceptor) && promiser.is_heard() {
                return false;
            }
        }

        if self.counts(ballot.leader) {
            let committed = own.memory.committed;
            let named = own.disk.last_slot_below(ballot).max(committed);
            if !wanted(&PromiseSummary { committed, named }) {
                return false;
            }
            set.insert(ballot.leader);
        }
        q.is_prepare(set)
    }

    /// Returns the report about `slot` of each acceptor whose promise covers it.
    pub(super) fn witnesses<'a>(
        &'a self,
        ballot: Ballot,
        slot: u64,
        own: &'a Replica,
        chosen: Option<Value>,
    ) -> impl Iterator<Item = (Witness, PromiseStatus)> + 'a {
        let told = self.promisers.iter().filter_map(move |(acceptor, promiser)| {
            let page = promiser.pages.iter().find(|page| page.covers(slot))?;
            let report = promiser.reports.get(&slot).copied();
            let witness = Witness { acceptor: *acceptor, event: Some(page.event), report };
            let status = match promiser.is_complete(slot) {
                _ if self.counts(*acceptor) => PromiseStatus::Counted,
                true => PromiseStatus::Whole,
                false => PromiseStatus::Partial,
            };
            Some((witness, status))
        });

        let voted = || {
            let vote = own.disk.vote_below(slot, ballot);
            // The candidate's own lost votes are unknown, like those of any other acceptor.
            match own.memory.lost_votes.get(&slot) {
                Some(up_to) if vote.is_none_or(|(voted, _)| voted <= *up_to) => {
                    Some(Report::Unknown { up_to: *up_to })
                }
                Some(_) | None => vote.map(|(ballot, value)| Report::Accepted { ballot, value }),
            }
        };

        let learned = chosen.filter(|_| own.was_told(slot)).map(Report::Chosen);
        let report = learned.or_else(voted);
        let me = Witness { acceptor: ballot.leader, event: None, report };
        told.chain(self.counts(ballot.leader).then_some((me, PromiseStatus::Counted)))
    }
}
