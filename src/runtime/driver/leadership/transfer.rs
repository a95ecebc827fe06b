//! Leadership transfer: on request, or before a shutdown. `handover` starts the automatic ones.
//!
//! # Invariants
//!
//! - Each request gets exactly one answer.
//! - Commands wait during a transfer and are never rejected because of it.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Time};
use paxos_core::port::Lane;
use paxos_core::replica::Replica;
use tokio::sync::oneshot;

use super::{Deps, Leadership};
use crate::runtime::driver::Env;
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

impl Leadership {
    pub(crate) fn start_transfer(
        &mut self,
        deps: &mut Deps<'_>,
        request: TransferRequest,
        now: Time,
    ) {
        let TransferRequest { to, answer } = request;
        let Some(to) = to.or_else(|| self.best_successor(deps, now)) else {
            return reply(answer, Err(Self::no_target_error(deps.env)));
        };

        let ballot = deps.replica.leader();
        match (deps.replica.transfer(to, now), ballot) {
            (Ok(()), Some(ballot)) => {
                tracing::info!(replica = deps.env.id.number(), %to, %ballot, "transferring leadership");
                self.note_handover(deps.env, deps.replica, to, "a transfer was requested");
                let deadline = now.after(deps.env.config.election_timeout * 3);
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
    pub(super) fn note_handover(
        &self,
        env: &Env,
        replica: &Replica,
        to: ReplicaId,
        cause: &'static str,
    ) {
        let cause = if self.handover.is_draining { "it is drained" } else { cause };
        let note = replica.leader().map(|ballot| HandedOver { ballot, to, cause });
        env.shared.published(|published| published.handed_over = note);
    }

    /// Records a transfer that the replica has begun by itself. Rule E11.
    pub(crate) fn note_transfer_by_priority(&self, deps: &Deps<'_>, to: ReplicaId) {
        let noted = deps.env.shared.published(|published| published.handed_over);
        if noted.is_none_or(|note| (Some(note.ballot), note.to) != (deps.replica.leader(), to)) {
            self.note_handover(deps.env, deps.replica, to, "its priority is lower");
        }
    }

    /// Returns the error for a transfer without a target.
    fn no_target_error(env: &Env) -> TransferError {
        if env.leads {
            return TransferError::NoHeir;
        }
        let hint = env.leader.map(Ballot::leader);
        TransferError::Refused(paxos_core::output::TransferError::NotLeader { hint })
    }

    /// Lets the peers' lists of elections tell this shutdown from a crash.
    fn announce_leaving(deps: &mut Deps<'_>) {
        if !deps.env.leads || deps.env.group.number() != 0 {
            return;
        }

        let mut peers = deps.replica.peers().to_vec();
        peers.retain(|peer| deps.links.releases().has_announced(*peer));
        for peer in peers {
            // Without it, the peer reports this node as unreachable.
            let _ = deps.links.send_frame(
                deps.env,
                peer,
                Lane::Control,
                &HostFrame::Leaving { origin: deps.env.incarnation },
            );
        }
    }

    pub(crate) fn on_leaving(env: &Env, from: ReplicaId) {
        if let Some(ballot) = env.leader.filter(|leader| leader.leader() == from) {
            env.shared.published(|published| published.shut_down = Some(ballot));
        }
    }

    /// Starts the transfer that precedes a shutdown.
    pub(crate) fn begin_shutdown_transfer(&mut self, deps: &mut Deps<'_>, now: Time) {
        Self::announce_leaving(deps);
        let mut wait = Duration::ZERO;
        if deps.env.leads && deps.replica.transferring().is_some() {
            wait = deps.env.config.election_timeout;
        } else if let Some(to) = self.best_successor(deps, now)
            && deps.replica.transfer(to, now).is_ok()
        {
            tracing::info!(
                replica = deps.env.id.number(),
                %to,
                "transferring leadership before shutdown"
            );
            self.note_handover(deps.env, deps.replica, to, "it is shutting down");
            wait = deps.env.config.election_timeout;
        }
        self.transfers.close_by = Some(now.after(wait));
    }

    /// Returns whether a shutdown must still wait for the transfer, which lasts at most an election
    /// timeout. The node stays one heartbeat past seeing its successor, to refuse commands still
    /// being forwarded to it.
    pub(crate) fn is_handoff_pending(&mut self, env: &Env, replica: &Replica, now: Time) -> bool {
        let Some(close_by) = self.transfers.close_by else {
            return true;
        };

        if !env.leads && env.leader.is_some() && !self.transfers.has_successor {
            self.transfers.has_successor = true;
            let linger = now.after(env.config.heartbeat_interval);
            self.transfers.close_by = Some(close_by.min(linger));
        }

        let still_leads = env.leads && replica.transferring().is_none();
        now < close_by && !still_leads
    }

    /// Answers a transfer request once its outcome is known.
    pub(crate) fn settle_transfer(&mut self, replica: &Replica, now: Time) {
        let Some(PendingTransfer { to, ballot, deadline, .. }) = &self.transfers.pending else {
            return;
        };

        let outcome = match replica.leader().filter(|leader| leader >= ballot) {
            Some(leader) if leader == *ballot => {
                let in_flight = replica.transferring().is_some();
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

    /// Returns whether a graceful shutdown has begun, and its transfer has not.
    pub(crate) fn is_shutdown_transfer_due(&self, env: &Env) -> bool {
        env.shared.closing() == Closing::Graceful && self.transfers.close_by.is_none()
    }

    /// Hands over to a peer that has panicked, and so can propose the skip.
    pub(crate) fn yield_to_panicked(&self, env: &Env, replica: &mut Replica, to: ReplicaId) {
        if replica.transfer(to, env.clock.now()).is_ok() {
            self.note_handover(env, replica, to, "its state cannot decide about a panic");
        }
    }
}

fn reply(answer: ReplySender, result: Result<Ballot, TransferError>) {
    // The caller may have stopped waiting.
    let _ = answer.send(result);
}
