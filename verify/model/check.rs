//! Checks the invariants that span several replicas (protocol.md §15).
//!
//! The checks rely on the votes that were ever durable and the messages ever sent, never on a
//! replica's own view.

use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, Slot};
use paxos_core::membership::Membership;
use paxos_core::message::{Accept, Body, Message, Prepare, SlotState};
use paxos_core::quorum::VoterSet;
use paxos_core::value::Value;

use crate::marks::Mark;
use crate::members::{Spans, accepts};
use crate::table::{MessageId, Move, NodeId, Table};
use crate::world::World;

/// The effects of one move, and the resulting world.
pub(crate) struct Added<'a> {
    pub(crate) table: &'a Table,
    /// The initial membership and all its possible successors.
    pub(crate) memberships: &'a [Membership],
    /// The world after the move.
    pub(crate) world: &'a World,
    /// The index of the replica that moved.
    pub(crate) place: usize,
    pub(crate) answer: &'a Move,
    /// The messages sent for the first time.
    pub(crate) fresh: &'a [MessageId],
}

/// Checks a move and returns the first violation.
pub(crate) fn check(added: &Added<'_>) -> Result<(), String> {
    check_agreement(added)?;
    added.check_leases()?;
    // Rules M6 and M4: no earlier membership is needed any more.
    for epoch in added.answer.facts.gave_up.iter().chain(&added.answer.facts.changes) {
        added.check_durably_committed(*epoch)?;
    }
    for slot in &added.answer.facts.voted {
        added.chosen(*slot)?;
        added.one_value_per_ballot(*slot)?;
    }
    for (slot, value) in &added.answer.facts.claims {
        added.check_claim(*slot, value.as_ref())?;
    }
    for id in added.fresh {
        let (_, message) = &*added.table.message(*id);
        match &message.body {
            Body::Prepare(prepare) => added.check_prepare(message, *prepare)?,
            Body::Accept(accept) => {
                added.check_accept(accept)?;
                if added.had_a_choice(accept) {
                    added.table.mark(Mark::HighestOfSeveral);
                }
            }
            Body::Promise(_)
            | Body::Accepted(_)
            | Body::Reject(_)
            | Body::Commit(_)
            | Body::Heartbeat(_)
            | Body::Fetch(_)
            | Body::Fetched(_)
            | Body::Refused(_)
            | Body::Confirm(_)
            | Body::Confirmed(_)
            | Body::Transfer(_)
            | Body::Removed(_)
            | Body::Survey(_)
            | Body::Surveyed(_) => {}
        }
    }
    Ok(())
}

/// Checks only for a replica fault, or two replicas that apply different values.
pub(crate) fn check_agreement(added: &Added<'_>) -> Result<(), String> {
    if let Some(fault) = &added.answer.fault {
        return Err(fault.clone());
    }
    let own = added.table.node(added.world.nodes[added.place]);
    for slot in &added.answer.facts.applied {
        for node in added.world.nodes.map(|id| added.table.node(id)) {
            if node.applied >= *slot && node.disk.value(*slot) != own.disk.value(*slot) {
                return Err(format!("agreement: two replicas apply different values in {slot}"));
            }
        }
    }
    Ok(())
}

impl Added<'_> {
    /// Returns the value chosen in `slot`, if any. Two chosen values are a violation.
    fn chosen(&self, slot: Slot) -> Result<Option<Value>, String> {
        let spans = self.spans()?;
        match spans.governing(slot) {
            Some(membership) => self.chosen_by(slot, membership),
            None => Ok(None),
        }
    }

    /// Derives from the chosen values which membership is in effect for each slot.
    fn spans(&self) -> Result<Spans, String> {
        let mut spans = Spans::new(&self.memberships[0]);
        while self.memberships.len() > 1
            && let Some(membership) = spans.governing(spans.next())
            && let Some(value) = self.chosen_by(spans.next(), membership)?
        {
            match value {
                Value::Membership(next) => spans.take(Some(&next)),
                Value::Noop | Value::Batch(_) => spans.take(None),
            }
        }
        Ok(spans)
    }

    fn chosen_by(&self, slot: Slot, governs: &Membership) -> Result<Option<Value>, String> {
        let mut values: Vec<Value> = Vec::new();
        for (_, value) in self.choices(slot, governs) {
            if !values.contains(&value) {
                values.push(value);
            }
        }
        if values.len() > 1 {
            return Err(format!("agreement: two values are chosen in {slot}"));
        }
        Ok(values.pop())
    }

    /// While a leader holds a lease by its clock, nothing is chosen above its ballot.
    fn check_leases(&self) -> Result<(), String> {
        if self.memberships[0].lease().is_none() {
            return Ok(());
        }
        let nodes = self.world.nodes.map(|id| self.table.node(id));
        let slots = nodes.iter().flat_map(|node| node.disk.ever()).map(|(slot, _, _)| *slot);
        let last = slots.max().unwrap_or(Slot::ZERO);
        let spans = self.spans()?;
        for held in nodes.iter().filter_map(|node| node.lease) {
            let mut slot = Slot::FIRST;
            while slot <= last
                && let Some(governs) = spans.governing(slot)
            {
                let mut choices = self.choices(slot, governs).into_iter();
                if let Some((above, _)) = choices.find(|(ballot, _)| *ballot > held) {
                    return Err(format!(
                        "leases never overlap: ballot {held} holds a lease while {above} \
                         chooses a value in {slot}"
                    ));
                }
                slot = slot.next();
            }
        }
        Ok(())
    }

    /// Returns the ballots at which an accept quorum of `governs` accepted a value in `slot`.
    fn choices(&self, slot: Slot, governs: &Membership) -> Vec<(Ballot, Value)> {
        let mut voters: BTreeMap<Ballot, Vec<(Value, VoterSet)>> = BTreeMap::new();
        for (place, id) in self.world.nodes.iter().enumerate() {
            for (at, ballot, value) in self.table.node(*id).disk.ever() {
                if *at == slot {
                    let values = voters.entry(*ballot).or_default();
                    match values.iter_mut().find(|(known, _)| known == value) {
                        Some((_, voters)) => {
                            voters.insert(place);
                        }
                        None => values.push((value.clone(), single(place))),
                    }
                }
            }
        }
        // Count quorums independently of the code under test.
        let voters = voters.into_iter().flat_map(|(ballot, values)| {
            values.into_iter().map(move |(value, set)| (ballot, value, set))
        });
        let chosen = voters.filter(|(_, _, set)| accepts(governs, |place| set.contains(place)));
        chosen.map(|(ballot, value, _)| (ballot, value)).collect()
    }

    fn check_claim(&self, slot: Slot, value: Option<&Value>) -> Result<(), String> {
        match value {
            Some(value) if self.chosen(slot)?.as_ref() != Some(value) => Err(format!(
                "committed is chosen: {slot} is reported with a value that is not chosen \
                     there"
            )),
            Some(_) => Ok(()),
            None => {
                let mut at = Slot::FIRST;
                while at <= slot {
                    if self.chosen(at)?.is_none() {
                        return Err(format!("committed is chosen: nothing is chosen in {at}"));
                    }
                    at = at.next();
                }
                Ok(())
            }
        }
    }

    /// Checks that all Accepts and durable votes for `slot` carry one value per ballot.
    fn one_value_per_ballot(&self, slot: Slot) -> Result<(), String> {
        let mut values: BTreeMap<Ballot, Value> = BTreeMap::new();
        let mut see = |ballot: Ballot, value: &Value| {
            let known = values.entry(ballot).or_insert_with(|| value.clone());
            if known == value {
                Ok(())
            } else {
                Err(format!("one value per ballot and slot: {slot} has two at ballot {ballot}"))
            }
        };
        for id in self.world.nodes {
            for (at, ballot, value) in self.table.node(id).disk.ever() {
                if *at == slot {
                    see(*ballot, value)?;
                }
            }
        }
        for id in &self.world.network {
            if let Body::Accept(accept) = &self.table.message(*id).1.body
                && let Some(value) = value_in(accept, slot)
            {
                see(accept.ballot, value)?;
            }
        }
        Ok(())
    }

    fn check_accept(&self, accept: &Accept) -> Result<(), String> {
        for (offset, value) in accept.values.iter().enumerate() {
            self.one_value_per_ballot(accept.first.plus(offset as u64))?;
            let valid = match value {
                Value::Noop => true,
                Value::Membership(membership) => {
                    self.memberships[1..].iter().any(|known| *known == **membership)
                }
                Value::Batch(batch) => batch.commands().iter().all(|command| {
                    let place = command.client.number() as usize - 1;
                    let made = self.world.proposals.get(place).copied().unwrap_or_default();
                    command.request.number() <= u64::from(made)
                }),
            };
            if !valid {
                return Err("validity: a proposed value came from no client".to_owned());
            }
        }
        Ok(())
    }

    /// Checks that an accept quorum of this epoch has durably committed all slots before the epoch.
    fn check_durably_committed(&self, epoch: Epoch) -> Result<(), String> {
        let spans = self.spans()?;
        let Some((from, membership)) = spans.of_epoch(epoch) else {
            return Err(format!("M1: the membership of {epoch} is not in effect"));
        };
        let held = |place| {
            let id: NodeId = self.world.nodes[place];
            self.table.node(id).disk.committed() >= from.previous()
        };
        if accepts(membership, held) {
            Ok(())
        } else {
            Err(format!(
                "M6: no accept quorum of {epoch} has durably committed the slots before \
                 {from}"
            ))
        }
    }

    fn check_prepare(&self, message: &Message, prepare: Prepare) -> Result<(), String> {
        let incarnation = |message: &Message| (message.origin.replica, message.origin.incarnation);
        for id in &self.world.network {
            let (_, other) = &*self.table.message(*id);
            if let Body::Prepare(known) = other.body
                && known.ballot == prepare.ballot
                && incarnation(other) != incarnation(message)
            {
                return Err(format!(
                    "ballots are used once: two incarnations use {}",
                    prepare.ballot
                ));
            }
        }
        Ok(())
    }

    /// Returns whether the promises and the leader's disk held votes from two ballots for the first
    /// slot of `accept`.
    fn had_a_choice(&self, accept: &Accept) -> bool {
        let mut ballots = Vec::new();
        for id in &self.world.network {
            if let Body::Promise(promise) = &self.table.message(*id).1.body
                && promise.ballot == accept.ballot
            {
                let entries = promise.entries.iter().filter(|entry| entry.slot == accept.first);
                ballots.extend(entries.filter_map(|entry| match entry.state {
                    SlotState::Accepted(ballot, _) => Some(ballot),
                    SlotState::Chosen(_) | SlotState::Unknown(_) => None,
                }));
            }
        }
        let node = self.table.node(self.world.nodes[self.place]);
        let own = node.disk.ever().iter().filter(|(slot, _, _)| *slot == accept.first);
        ballots.extend(own.map(|(_, ballot, _)| *ballot).filter(|own| *own < accept.ballot));
        ballots.iter().any(|ballot| *ballot != ballots[0])
    }
}

fn value_in(accept: &Accept, slot: Slot) -> Option<&Value> {
    if slot < accept.first {
        return None;
    }
    accept.values.get(slot.distance_from(accept.first) as usize)
}

fn single(place: usize) -> VoterSet {
    let mut set = VoterSet::EMPTY;
    set.insert(place);
    set
}
