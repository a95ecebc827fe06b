//! Holds a leader's proposals while a backup notes where the log of each group ends. Rule B14.
//!
//! A hold only makes it likely that the log stays as it is. Safety rests on comparing its end afterwards,
//! so a hold may expire at any time, and the replica's own proposals need not obey it.

use paxos_core::ids::Time;

use crate::runtime::driver::Driver;
use crate::runtime::mailbox::cuts::{CutRequest, LogEnd};

impl Driver {
    #[cold]
    pub(super) fn on_cut_request(&mut self, cut: u64, request: CutRequest, now: Time) {
        // A caller may have stopped waiting for its answer.
        match request {
            CutRequest::Hold { limit, answer } => {
                // A request that waits out the whole hold must still have time to be committed.
                let limit = limit.min(self.env.options.request_timeout / 2);
                self.env.holds.push((cut, now.after(limit)));
                let _ = answer.send(self.log_end());
            }
            CutRequest::Keep { end, answer } => {
                self.env.holds.retain(|(id, _)| *id != cut);
                let is_unchanged = self.log_end() == Some(end);
                if is_unchanged {
                    self.snapshots.keep_state(&self.env, cut, end.slot);
                }
                let _ = answer.send(is_unchanged);
            }
            CutRequest::Open(request) => {
                self.snapshots.open_kept_state(&self.env, cut, request, now);
            }
            CutRequest::End => {
                self.env.holds.retain(|(id, _)| *id != cut);
                self.snapshots.drop_kept_state(&self.env, cut);
            }
        }
    }

    fn log_end(&self) -> Option<LogEnd> {
        let ballot = self.replica.summary().leader_ballot()?;
        Some(LogEnd { round: ballot.round(), slot: self.replica.next_slot()?.previous() })
    }
}
