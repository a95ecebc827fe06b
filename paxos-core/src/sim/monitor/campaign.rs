//! What a ballot rests on: the promises that its candidate was given, before and while it leads.
//!
//! Owns [`Campaign`], [`Promiser`], [`Reign`] and what they say of one slot. Judges nothing. Invariant:
//! whose promises count from the beginning is fixed when the reign begins; promises that come later
//! may be counted by the leader, or not.

use std::collections::{BTreeMap, BTreeSet};

use super::Replica;
use super::event::{Acceptor, Ballot, Entry, Incarnation, Report, Value};
use super::quorums::{Quorums, Set};
use super::verdict::Rule;
use crate::sim::check::sorted_map::SortedMap;

/// One attempt to lead.
#[derive(Clone, Debug)]
pub(super) struct Campaign {
    /// The life that uses the ballot.
    pub(super) life: Incarnation,
    /// The first slot that promises were asked for.
    pub(super) first: u64,
    pub(super) promisers: BTreeMap<Acceptor, Promiser>,
    pub(super) leadership: Option<Leadership>,
    pub(super) proposals: SortedMap<u64, Proposal>,
    /// Slots of which a promise that came in the reign told the chosen value.
    told: BTreeSet<u64>,
    /// The slot whose chosen value, learned from elsewhere, is not the one that was proposed, or may be
    /// another; and the rule that ends the reign then.
    pub(super) overruled: Option<(Rule, u64)>,
}

/// A value proposed in one slot at one ballot.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub(super) value: Value,
    /// Whose disk holds the vote.
    pub(super) voters: Set,
    /// Whose Accepted reached the leader.
    pub(super) tally: Set,
}

/// A page that was delivered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page {
    pub(super) event: u64,
    pub(super) committed: u64,
    pub(super) first: u64,
    pub(super) through: Option<u64>,
    /// Whether its sender's life was remembered, so that it counted at once.
    pub(super) heard: bool,
}

impl Page {
    /// The slots that the page speaks of, which end with its `through`, and begin above the
    /// promiser's prefix: below, its votes are not told.
    fn covers(&self, slot: u64) -> bool {
        slot >= self.first.max(self.committed + 1) && self.through.is_none_or(|t| slot <= t)
    }
}

/// All that one acceptor has promised to a candidate.
#[derive(Clone, Debug, Default)]
pub(super) struct Promiser {
    pub(super) pages: Vec<Page>,
    /// The first slot from which on the pages cover every one.
    whole_from: Option<u64>,
    pub(super) reports: BTreeMap<u64, Report>,
}

impl Promiser {
    /// Whether the pages cover every slot from `first` on (P1).
    pub(super) fn is_complete(&self, first: u64) -> bool {
        self.whole_from.is_some_and(|from| from <= first)
    }

    pub(super) fn is_heard(&self) -> bool {
        self.pages.iter().all(|page| page.heard)
    }

    pub(super) fn committed(&self) -> u64 {
        self.pages.iter().map(|page| page.committed).max().unwrap_or(0)
    }

    fn add(&mut self, page: Page) {
        self.pages.push(page);
        let mut whole = self.whole_from;
        // Each page may connect others.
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

/// The time from which a ballot's promises are fixed, but for those that new voters give.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership {
    /// Whose promises counted when it began.
    pub(super) counted: Set,
    /// The highest committed prefix that was reported then.
    pub(super) base: u64,
    /// The highest slot that was named then.
    pub(super) named: u64,
    /// The epoch of those whose promises were enough to begin.
    pub(super) epoch: u64,
    /// The slot up to which the leader knows all values, chosen or proposed by itself.
    pub(super) knows: u64,
    /// The highest clock that it proposed, or that stands in those slots.
    pub(super) clock: u64,
    /// The prefix up to which its proposals were held against what is chosen.
    pub(super) settled: u64,
}

/// What one promise says of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness {
    /// The promiser.
    pub acceptor: Acceptor,
    /// The number of the event at which the page was delivered; `None` for the candidate itself.
    pub event: Option<u64>,
    /// What it says; `None` if it never voted there.
    pub report: Option<Report>,
}

/// Whether a promise is one that the leader heeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PromiseStatus {
    /// It counted when the reign began.
    Counted,
    /// It is whole, and the leader may count it.
    Whole,
    /// Pages are missing.
    Partial,
}

/// What one promise says of the whole log.
pub(super) struct PromiseSummary {
    pub(super) committed: u64,
    pub(super) named: u64,
}

/// What decides over a slot: the chosen value, or the vote at the highest ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Constraint {
    pub(super) by: Acceptor,
    /// `None` for a value that is chosen, which nothing outranks.
    pub(super) ballot: Option<Ballot>,
    pub(super) value: Value,
}

impl Constraint {
    /// The stronger of what was found and a further report.
    pub(super) fn max(found: Option<Self>, by: Acceptor, report: Option<Report>) -> Option<Self> {
        let next = match report {
            Some(Report::Accepted { ballot, value }) => Self { by, ballot: Some(ballot), value },
            Some(Report::Chosen(value)) => Self { by, ballot: None, value },
            Some(Report::Unknown { .. }) | None => return found,
        };
        let weaker = found.is_some_and(|f| f.ballot.is_none_or(|b| Some(b) >= next.ballot));
        if next.ballot.is_some() && weaker { found } else { Some(next) }
    }

    /// Whether it decides whatever a report does not say, because that was lost.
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

    /// Takes a page in that was delivered.
    pub(super) fn promised(&mut self, from: Acceptor, page: Page, entries: &[Entry]) {
        let (first, leads) = (self.first, self.leadership.is_some());
        let promiser = self.promisers.entry(from).or_default();
        if leads {
            let chosen = entries.iter().filter(|e| matches!(e.report, Report::Chosen(_)));
            self.told.extend(chosen.map(|entry| entry.slot));
        }
        if promiser.is_complete(if leads { page.first } else { first }) && promiser.is_heard() {
            // It is whole: what is said again adds nothing (Q2), a longer prefix included.
            let committed = page.committed.min(promiser.committed());
            promiser.add(Page { committed, ..page });
            return;
        }
        // So it is with a page that comes again before the last one.
        let same = |known: &Page| (known.first, known.through) == (page.first, page.through);
        let is_repeated = promiser.is_heard() && promiser.pages.iter().any(same);
        let committed =
            if is_repeated { page.committed.min(promiser.committed()) } else { page.committed };
        promiser.add(Page { committed, ..page });
        for entry in entries {
            let report = promiser.reports.entry(entry.slot).or_insert(entry.report);
            // A later page may know what an earlier one did not.
            if matches!(entry.report, Report::Chosen(_)) {
                *report = entry.report;
            }
        }
    }

    /// Whether a promise that came in the reign told that this slot is decided.
    pub(super) fn was_told(&self, slot: u64) -> bool {
        self.told.contains(&slot)
    }

    fn counts(&self, acceptor: Acceptor) -> bool {
        self.leadership.is_some_and(|leadership| leadership.counted.contains(acceptor))
    }

    /// Whether what a prepare quorum's promises say of the log from `slot` on is as wanted, the
    /// candidate's own included. Those that certainly counted must be.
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
            let told = PromiseSummary { committed: promiser.committed(), named };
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

    /// What each acceptor that covers `slot` says of it.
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
            // Of what its disk lost it knows as little as the others.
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
