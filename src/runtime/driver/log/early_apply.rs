//! Lets a leader apply committed commands while its own log write is still in progress.
//!
//! The replica delivers the same values again once they are durable, and the apply task skips them.
//! The history digest, trimming and quiescence follow only that delivery.

use std::collections::VecDeque;

use paxos_core::ids::{Slot, Time};
use paxos_core::replica::Replica;
use paxos_core::value::{CommandKind, Value};

use super::Log;
use crate::equal_states::audit::Marker;
use crate::runtime::driver::Env;
use crate::runtime::mailbox::{PageRequest, Values};
use crate::types::machine::catalog;

/// The slots that were applied early, and the work that waits for their delivery.
#[derive(Default)]
pub(super) struct EarlyApply {
    is_enabled: bool,
    /// The slots that the replica has not delivered yet, with their sizes.
    ahead: VecDeque<(Slot, usize)>,
    ahead_bytes: usize,

    pub(super) pages: Vec<PageRequest>,
}

/// Returns whether applying a value changes only the state machine and the sessions.
fn is_ordinary(value: &Value) -> bool {
    let Value::Batch(batch) = value else { return false };
    let is_special = |kind| matches!(kind, CommandKind::Raise { .. } | catalog::ENTRY);
    !Marker::fills(batch) && !batch.commands().iter().any(|command| is_special(command.kind))
}

impl Log {
    /// Returns whether a slot was passed to the apply task, and may not be durable here.
    pub(crate) fn is_ahead(&self, slot: Slot) -> bool {
        self.early.ahead.binary_search_by_key(&slot, |(slot, _)| *slot).is_ok()
    }

    /// Declares that a crash erases all effects of applying a command.
    pub(crate) fn allow_early_apply(&mut self) {
        self.early.is_enabled = true;
    }

    /// Adds the committed values that may be applied before the replica delivers them.
    ///
    /// **D8** As an exception to D6, a leader may apply committed commands to a state that is only
    /// in memory. No snapshot, history digest or applied stream includes their slot until it is
    /// durable in the leader's own log or snapshot.
    pub(super) fn add_early_values(&mut self, env: &Env, replica: &Replica, values: &mut Values) {
        let early = &mut self.early;
        // A crash would leave a state on disk ahead of the log, so only a state in memory may run
        // ahead (D8).
        if !early.is_enabled || !env.leads {
            return;
        }

        let last = early.ahead.back().map_or(Slot::ZERO, |(slot, _)| *slot);
        let mut slot = last.max(self.delivered).next();
        while early.ahead.len() < env.config.apply_slots_max as usize
            && early.ahead_bytes < env.config.apply_bytes_max
            && let Some(value) = replica.committed_before_durable(slot)
            && is_ordinary(value)
        {
            let bytes = value.encoded_len();
            early.ahead.push_back((slot, bytes));
            early.ahead_bytes += bytes;
            values.push((slot, value.clone()));
            env.shared.meters.slots_applied_early.add(1);
            slot = slot.next();
        }
    }

    /// Forgets the slots that the replica has delivered. Returns whether there were any.
    pub(crate) fn settle_early_values(&mut self) -> bool {
        let early = &mut self.early;
        let settled = early.ahead.partition_point(|(slot, _)| *slot <= self.delivered);
        if settled == 0 {
            return false;
        }
        early.ahead_bytes -= early.ahead.drain(..settled).map(|(_, bytes)| bytes).sum::<usize>();

        true
    }

    /// Serves the page requests that waited for a slot to become durable.
    pub(crate) fn serve_held_pages(&mut self, env: &Env, replica: &mut Replica, now: Time) {
        for request in core::mem::take(&mut self.early.pages) {
            self.serve_page(env, replica, request, now);
        }
    }
}
