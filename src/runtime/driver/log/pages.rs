//! Serves pages of the log to [`crate::AppliedStream`].

use std::collections::BTreeMap;

use paxos_core::ids::Time;
use paxos_core::output::LoadTicket;
use paxos_core::port::Loaded;
use paxos_core::replica::{LogPage, Replica};

use super::Log;
use crate::runtime::driver::Env;
use crate::runtime::mailbox::PageRequest;
use crate::types::error::StreamEnd;

/// Page requests that wait for a read from storage.
#[derive(Debug, Default)]
pub(crate) struct Pages(BTreeMap<LoadTicket, PageRequest>);

impl Log {
    /// Answers a page request from memory, or starts a read from storage.
    pub(crate) fn serve_page(
        &mut self,
        env: &Env,
        replica: &mut Replica,
        request: PageRequest,
        now: Time,
    ) {
        if self.is_ahead(request.from) {
            self.early.pages.retain(|waiting| !waiting.answer.is_closed());
            return self.early.pages.push(request);
        }

        let page = match replica.read_log(request.from, env.shared.applied()) {
            LogPage::Values(values) => Ok(values),
            // The stream waits until the slot is applied, then asks again.
            LogPage::NotYet => Ok(Vec::new()),
            LogPage::Trimmed { first } => Err(StreamEnd::Trimmed { first }),
            LogPage::Load(ticket, range) => {
                self.load(env, ticket, range, now);
                self.pages.0.insert(ticket, request);
                return;
            }
        };

        // The stream may have been dropped.
        let _ = request.answer.send(page);
    }

    /// Answers the page request that this read belongs to. Returns `loaded` if it belongs to
    /// another read.
    pub(crate) fn serve_loaded(&mut self, ticket: LoadTicket, loaded: Loaded) -> Option<Loaded> {
        let Some(request) = self.pages.0.remove(&ticket) else {
            return Some(loaded);
        };

        let page = if loaded.values.is_empty() {
            Err(StreamEnd::Trimmed { first: loaded.trimmed.max(request.from).next() })
        } else {
            Ok(loaded.values)
        };
        // The stream may have been dropped.
        let _ = request.answer.send(page);
        None
    }
}
