//! Lets the host read the replica's log in pages.
//!
//! Only slots already delivered to the state machine can be read, so every value is chosen and
//! durable here (D6). See protocol.md §9.

use super::Replica;
use crate::ids::Slot;
use crate::output::LoadTicket;
use crate::stored::LoadRange;
use crate::value::Value;

/// The result of [`Replica::read_log`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum LogPage {
    /// The values of one or more consecutive slots, starting at the requested slot.
    Values(Vec<Value>),
    /// The values are no longer in memory; load this range from the storage. Passing the ticket to
    /// [`Replica::handle_loaded`] has no effect.
    Load(LoadTicket, LoadRange),
    /// The slot has not been delivered to the state machine yet.
    NotYet,
    /// The slot was trimmed.
    Trimmed {
        /// The first slot that can still be read.
        first: Slot,
    },
}

impl Replica {
    /// Reads one page of the delivered slots in `from..=through`, limited by
    /// [`crate::config::Config::page_bytes_max`].
    pub fn read_log(&mut self, from: Slot, through: Slot) -> LogPage {
        self.read_page(from, through.min(self.log.delivered()))
    }

    /// Like [`Replica::read_log`], but also reads the committed slots beyond the apply window. They
    /// may not be durable here yet, so they must not be applied.
    pub fn read_committed(&mut self, from: Slot) -> LogPage {
        let is_in_memory = from >= self.log.first();
        let through = if is_in_memory { self.learner.committed() } else { self.log.loadable() };
        self.read_page(from, through)
    }

    fn read_page(&mut self, from: Slot, through: Slot) -> LogPage {
        if from <= self.log.trimmed() {
            return LogPage::Trimmed { first: self.log.trimmed().next() };
        }
        if from > through {
            return LogPage::NotYet;
        }
        if from >= self.log.first() {
            return LogPage::Values(self.log.run(from, through, self.config.page_bytes_max));
        }

        let through = through.min(self.log.first().previous());
        LogPage::Load(self.loads.for_host(), self.load_range(from, through))
    }
}
