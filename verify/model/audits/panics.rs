//! What callers have learned about commands that panicked, and the promises about that.

use std::collections::BTreeSet;

use paxos_core::ids::ReplicaId;

use crate::node::{Node, UNDONE};
use crate::world::World;

/// For the checker only. A command is named by its position in the log.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Callers {
    /// The commands that a replica which serves has shown as not applied.
    pub(crate) rejected: BTreeSet<usize>,
    /// Those whose majority has lost a disk, and that a later check had no confirmation of, and those
    /// that a replica behind the trimmed log has lost with its state. docs/protocol.md names both limits.
    forgotten: BTreeSet<usize>,
    pub(crate) has_rejected_early: bool,
    pub(crate) has_revived_command: bool,
}

fn has_undone(effects: &[u8], command: usize) -> bool {
    effects.get(command) == Some(&UNDONE)
}

impl World {
    /// Lets each replica that serves answer for all of its commands.
    pub(crate) fn answer_callers(&mut self) {
        for command in 0..self.commands.len() {
            let holders =
                || self.nodes.iter().filter(|(_, node)| has_undone(&node.state.effects, command));
            if holders().any(|(_, node)| node.serves()) && self.callers.rejected.insert(command) {
                let ids: Vec<_> = holders().map(|(id, _)| *id).collect();
                let is_chosen = self.chosen.iter().any(|effects| has_undone(effects, command));
                self.callers.has_rejected_early |= !self.is_quorum(&ids) && !is_chosen;
            }
        }
    }

    /// Notes the rejections that a check of these replicas cannot know of, after a lost disk.
    pub(crate) fn note_forgotten(&mut self, running: &[ReplicaId]) {
        for &command in &self.callers.rejected {
            let remembers = |node: &Node| has_undone(&node.confirmed, command);
            if has_undone(&self.lost_state, command)
                && !running.iter().any(|id| remembers(&self.nodes[id]))
            {
                self.callers.forgotten.insert(command);
            }
        }
    }

    /// Notes the rejections that a replica behind the trimmed log gives up for a peer's state.
    pub(crate) fn note_uncompared_copy(&mut self, id: ReplicaId, copy: &[u8]) {
        for &command in &self.callers.rejected {
            if has_undone(&self.nodes[&id].state.effects, command) && !has_undone(copy, command) {
                self.callers.forgotten.insert(command);
            }
        }
    }

    /// Compares a state that was just confirmed with what callers were told.
    pub(crate) fn check_rejections(&mut self, id: ReplicaId) {
        let is_revived = |&command: &usize| {
            !has_undone(&self.nodes[&id].state.effects, command)
                && self.chosen.iter().all(|effects| has_undone(effects, command))
        };
        let mut promised = self.callers.rejected.difference(&self.callers.forgotten);
        self.callers.has_revived_command |= promised.any(is_revived);
    }
}
