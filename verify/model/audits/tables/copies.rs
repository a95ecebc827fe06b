//! The three ways in which a peer's tables replace a replica's. Each asks the library's own rule.

use std::rc::Rc;

use paxos_core::ids::{ReplicaId, Slot};

use super::node::{Library, Value};
use super::promises::Broken;
use super::world::World;
use crate::equal_states::copies::{Basis, Reason, may_replace};
use crate::equal_states::skips::Next;

impl World {
    /// Returns whether a replica needs a copy, because the peers that it hears have trimmed their logs.
    pub(super) fn is_behind(&self, id: ReplicaId) -> bool {
        let node = &self.nodes[&id];
        let read = node.rules.last_read();
        let has_slot = |peer: &ReplicaId| {
            *peer != id && self.nodes.get(peer).is_some_and(|peer| peer.snapshot <= read)
        };
        node.held <= read && read < self.end() && !node.heard.keys().any(has_slot)
    }

    /// Follows `Driver::may_copy_to`, on the source.
    fn grants_copy(&mut self, source: ReplicaId, to: ReplicaId, confirmed_at: Slot) -> Option<()> {
        let node = self.nodes.get(&source).filter(|_| source != to)?;
        node.has_state_above(self.nodes[&to].applied).then_some(())?;
        let claim = node.claim();
        if may_replace(Reason::MissingLog { confirmed_at, source: &claim }) {
            self.node(source)?.rules.on_shared(true);
            return Some(());
        }

        let is_current = |peer: &ReplicaId| {
            ![source, to].contains(peer)
                && self.nodes.get(peer).is_some_and(|peer| peer.held >= node.snapshot)
        };
        let is_alone = !claim.is_in_doubt && !node.heard.keys().any(is_current);
        self.clients.has_lost_its_witnesses |= is_alone || node.rules.panic().is_some();
        if is_alone {
            self.node(source)?.suspend(false);
        }
        None
    }

    fn restore(&mut self, id: ReplicaId, source: ReplicaId) -> Option<()> {
        let source = Rc::clone(&self.nodes[&source]);
        self.refresh(id);
        self.node(id)?.restore(&source);
        self.on_replaced(id);
        Some(())
    }

    /// Takes the copy that a verdict or a panic asks for, or abandons it.
    pub(super) fn copy(&mut self, id: ReplicaId, fails: bool) -> Option<()> {
        if let Some(source) = self.nodes.get(&id)?.repair {
            return self.repair(id, source, fails);
        }

        let Next::Copy(source) = self.next(id)? else { return None };
        let slot = self.nodes[&id].applied.next();
        let offered = self.nodes[&id].heard.get(&source).copied();
        let has_restarted = self.nodes.get(&source).map(|node| node.client) != offered;
        if fails || has_restarted || self.grants_copy(source, id, Slot::ZERO).is_none() {
            self.node(id)?.rules.forget_source(source);
            return Some(());
        }

        let replaced = self.nodes[&id].claim();
        self.restore(id, source)?;
        self.node(id)?.status.on_continued(replaced);
        let earlier = core::mem::replace(&mut self.node(id)?.observed.copied_for, slot);
        if earlier >= slot || *self.log[slot.number() as usize - 1] != Value::Malformed {
            self.clients.broken.get_or_insert(Broken::SecondCopy);
        }
        self.answer_clients();
        Some(())
    }

    fn repair(&mut self, id: ReplicaId, source: ReplicaId, fails: bool) -> Option<()> {
        self.node(id)?.repair = None;
        let heard = self.nodes[&id].heard.get(&source).copied();
        let is_reached = heard.is_some() && self.nodes.get(&source).map(|one| one.client) == heard;
        if !fails
            && is_reached
            && self.audit(id, |audit, view| audit.accepts_source(view, source))?
            && self.grants_copy(source, id, Slot::ZERO).is_some()
        {
            self.restore(id, source)?;
            self.node(id)?.status.on_repaired();
            self.answer_clients();
        }
        Some(())
    }

    /// Takes the tables of a peer that has trimmed the next slot.
    pub(super) fn install(&mut self, id: ReplicaId, source: ReplicaId) -> Option<()> {
        let node = self.nodes.get(&id).filter(|node| node.repair.is_none())?;
        let peer = self.nodes.get(&source).filter(|peer| node.held < peer.snapshot)?;
        let is_guarded = node.runs(Library::Current) && peer.runs(Library::Current);
        let confirmed_at = if is_guarded { node.claim().confirmed_at() } else { Slot::ZERO };

        // No digest is that old, so only a replay that nobody has compared can be told from the rest.
        let claim = peer.status.claim();
        let is_replay = is_guarded && claim.is_unverified && claim.basis == Basis::Replay;
        let outcomes = peer.tables.outcomes.clone();
        self.grants_copy(source, id, confirmed_at)?;
        if !is_replay {
            self.node(id)?.observed.give_way_to(&outcomes);
        }

        self.restore(id, source)?;
        self.answer_clients();
        Some(())
    }
}
