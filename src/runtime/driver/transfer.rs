//! Leadership transfer: on request, or before a shutdown. `handover` starts the automatic ones.
//!
//! # Invariants
//!
//! - Each request gets exactly one answer.
//! - Commands wait during a transfer and are never rejected because of it.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Time};
use paxos_core::port::{DiskSpace, Lane};
use tokio::sync::oneshot;

use crate::runtime::driver::Driver;
use crate::runtime::driver::upgrade::LEAVING;
use crate::runtime::mailbox::TransferRequest;
use crate::runtime::shared::Closing;
use crate::runtime::status::HandedOver;
use crate::runtime::wire::frame::HostFrame;
use crate::types::error::TransferError;

type ReplySender = oneshot::Sender<Result<Ballot, TransferError>>;

/// The state of leadership transfers.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    pending: Option<PendingTransfer>,
    /// The deadline for a successor during shutdown; `None` before shutdown begins.
    close_by: Option<Time>,
    /// A successor has been seen.
    has_successor: bool,
}

/// A requested transfer in progress.
#[derive(Debug)]
struct PendingTransfer {
    to: ReplicaId,
    /// This node's ballot when the transfer began.
    ballot: Ballot,
    /// When to give up waiting for a new leader.
    deadline: Time,
    answer: ReplySender,
}

impl Transfers {
    pub(super) fn due(&self) -> Option<Time> {
        let pending = self.pending.as_ref().map(|pending| pending.deadline);
        pending.into_iter().chain(self.close_by).min()
    }
}

impl Driver {
    /// Starts a transfer if a shutdown or a full disk needs one.
    pub(super) fn start_transfers(&mut self, now: Time) {
        if self.shared.closing() == Closing::Graceful && self.transfers.close_by.is_none() {
            self.begin_shutdown_transfer(now);
        } else if self.leads && self.disk_space == DiskSpace::Full {
            // Without waiting for the timers, so that commands are held and not rejected.
            self.check_fitness(now);
        }
    }

    pub(super) fn start_transfer(&mut self, request: TransferRequest, now: Time) {
        let TransferRequest { to, answer } = request;
        let Some(to) = to.or_else(|| self.best_successor(now)) else {
            return reply(answer, Err(self.no_target_error()));
        };

        let ballot = self.replica.leader();
        match (self.replica.transfer(to, now), ballot) {
            (Ok(()), Some(ballot)) => {
                tracing::info!(replica = self.id.number(), %to, %ballot, "transferring leadership");
                self.note_handover(to, "a transfer was requested");
                let deadline = now.after(self.config.election_timeout * 3);
                if let Some(previous) = self.transfers.pending.take() {
                    // A new transfer can start only after the previous one was aborted.
                    reply(previous.answer, Err(TransferError::GivenUp));
                }
                self.transfers.pending = Some(PendingTransfer { to, ballot, deadline, answer });
            }
            (Ok(()), None) => unreachable!("a leader has a ballot"),
            (Err(error), _) => reply(answer, Err(TransferError::Refused(error))),
        }
    }

    /// Records why this leader has begun a transfer, for the list of elections.
    pub(super) fn note_handover(&self, to: ReplicaId, cause: &'static str) {
        let cause = if self.handover.is_draining { "it is drained" } else { cause };
        let note = self.replica.leader().map(|ballot| HandedOver { ballot, to, cause });
        self.shared.published(|published| published.handed_over = note);
    }

    /// Records a transfer that the replica has begun by itself. Rule E11.
    pub(super) fn note_transfer_by_priority(&self, to: ReplicaId) {
        let noted = self.shared.published(|published| published.handed_over);
        if noted.is_none_or(|note| (Some(note.ballot), note.to) != (self.replica.leader(), to)) {
            self.note_handover(to, "its priority is lower");
        }
    }

    /// Returns the error for a transfer without a target.
    fn no_target_error(&self) -> TransferError {
        if self.leads {
            return TransferError::NoHeir;
        }
        let hint = self.leader.map(Ballot::leader);
        TransferError::Refused(paxos_core::output::TransferError::NotLeader { hint })
    }

    /// Returns whether to hold commands rather than reject them, since the next leader may have
    /// space.
    pub(super) fn holds_commands(&self) -> bool {
        self.disk_space == DiskSpace::Full && self.replica.transferring().is_some()
    }

    /// Lets the peers' lists of elections tell this shutdown from a crash.
    fn announce_leaving(&mut self) {
        if !self.leads || self.group.number() != 0 {
            return;
        }

        let mut peers = self.replica.peers().to_vec();
        peers.retain(|peer| self.releases.knows(*peer, LEAVING));
        for peer in peers {
            // Without it, the peer reports this node as unreachable.
            let _ = self.send_frame(
                peer,
                Lane::Control,
                &HostFrame::Leaving { origin: self.incarnation },
            );
        }
    }

    pub(super) fn on_leaving(&self, from: ReplicaId) {
        if let Some(ballot) = self.leader.filter(|leader| leader.leader() == from) {
            self.shared.published(|published| published.shut_down = Some(ballot));
        }
    }

    /// Starts the transfer that precedes a shutdown.
    fn begin_shutdown_transfer(&mut self, now: Time) {
        self.announce_leaving();
        let mut wait = Duration::ZERO;
        if self.leads && self.replica.transferring().is_some() {
            wait = self.config.election_timeout;
        } else if let Some(to) = self.best_successor(now)
            && self.replica.transfer(to, now).is_ok()
        {
            tracing::info!(
                replica = self.id.number(),
                %to,
                "transferring leadership before shutdown"
            );
            self.note_handover(to, "it is shutting down");
            wait = self.config.election_timeout;
        }
        self.transfers.close_by = Some(now.after(wait));
    }

    /// Returns whether a shutdown must still wait for the transfer, which lasts at most an election
    /// timeout. The node stays one heartbeat past seeing its successor, to refuse commands still
    /// being forwarded to it.
    pub(super) fn is_handoff_pending(&mut self, now: Time) -> bool {
        let Some(close_by) = self.transfers.close_by else {
            return true;
        };

        if !self.leads && self.leader.is_some() && !self.transfers.has_successor {
            self.transfers.has_successor = true;
            let linger = now.after(self.config.heartbeat_interval);
            self.transfers.close_by = Some(close_by.min(linger));
        }

        let still_leads = self.leads && self.replica.transferring().is_none();
        now < close_by && !still_leads
    }

    /// Answers a transfer request once its outcome is known.
    pub(super) fn settle_transfer(&mut self, now: Time) {
        let Some(PendingTransfer { to, ballot, deadline, .. }) = &self.transfers.pending else {
            return;
        };

        let outcome = match self.replica.leader().filter(|leader| leader >= ballot) {
            Some(leader) if leader == *ballot => {
                let in_flight = self.replica.transferring().is_some();
                if in_flight { None } else { Some(Err(TransferError::GivenUp)) }
            }
            Some(leader) if leader.leader() == *to => Some(Ok(leader)),
            Some(leader) => Some(Err(TransferError::OtherLeads(leader))),
            None => (*deadline <= now).then_some(Err(TransferError::NoLeader)),
        };

        if let Some(result) = outcome
            && let Some(pending) = self.transfers.pending.take()
        {
            reply(pending.answer, result);
        }
    }

    /// Returns the interval at which a shutdown checks whether it can finish.
    pub(super) fn shutdown_poll_interval(&self) -> Duration {
        self.config.heartbeat_interval.min(crate::runtime::worker::apply::SWEEP_INTERVAL / 10)
    }
}

fn reply(answer: ReplySender, result: Result<Ballot, TransferError>) {
    // The caller may have stopped waiting.
    let _ = answer.send(result);
}
