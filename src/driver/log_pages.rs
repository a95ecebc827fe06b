//! Serves pages of the log to [`crate::AppliedStream`].

use std::collections::BTreeMap;

use paxos_core::ids::Time;
use paxos_core::output::LoadTicket;
use paxos_core::port::Loaded;
use paxos_core::replica::LogPage;
use paxos_core::trace::Event;

use crate::driver::Driver;
use crate::error::StreamEnd;
use crate::mailbox::PageRequest;
use crate::pipeline::waiters::Waiter;
use crate::worker::journal::Job;

/// Pages that are being read from the storage.
#[derive(Debug, Default)]
pub(crate) struct Pages(BTreeMap<LoadTicket, PageRequest>);

impl<W: Waiter> Driver<W> {
    /// Gives streams what they wait for, or has it read.
    pub(super) fn serve_pages(&mut self, now: Time) {
        for order in self.shared.take_pages() {
            let page = match self.replica.read_log(order.from, self.shared.applied()) {
                LogPage::Values(values) => Ok(values),
                // It waits for the slot to be applied, and asks again.
                LogPage::NotYet => Ok(Vec::new()),
                LogPage::Trimmed { first } => Err(StreamEnd::Trimmed { first }),
                LogPage::Load(ticket, range) => {
                    self.shared.meters.loads.add(1);
                    let (from, through) = (range.from, range.through);
                    self.trace(now, || Event::Load { from, through });
                    self.intake.jobs.push(Job::Load(ticket, range));
                    self.pages.0.insert(ticket, order);
                    continue;
                }
            };
            // A stream that is gone does not mind.
            let _ = order.answer.send(page);
        }
    }

    /// A range of the log was read: what is left of it if no stream asked for it.
    pub(super) fn serve_loaded(&mut self, ticket: LoadTicket, loaded: Loaded) -> Option<Loaded> {
        let Some(order) = self.pages.0.remove(&ticket) else {
            return Some(loaded);
        };
        let page = if loaded.values.is_empty() {
            Err(StreamEnd::Trimmed { first: loaded.trimmed.max(order.from).next() })
        } else {
            Ok(loaded.values)
        };
        // A stream that is gone does not mind.
        let _ = order.answer.send(page);
        None
    }
}
