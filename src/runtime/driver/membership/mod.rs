//! Proposes membership changes, reports their outcome, and keeps the transport's members current.
//!
//! # Invariants
//!
//! - Each request gets exactly one answer, and is reported as failed only if the change will never
//!   take effect.
//! - The transport knows every member that the replica talks to, and the notice for removed ones.

mod lockout;
mod promotions;

use std::collections::BTreeSet;

use paxos_core::ids::{Epoch, ReplicaId, Slot, Time};
use paxos_core::membership::{ChangeError, Member, Membership};
use paxos_core::output::{Halt, ReconfigureError as Refused, Role};
use paxos_core::port::{Format, Transport};
use paxos_core::replica::Replica;

use self::lockout::{Reachability, Verdict};
use crate::runtime::driver::{Condition, Env, Leadership, Links, Snapshots};
use crate::runtime::mailbox::{ChangeReply, ReconfigureRequest};
use crate::runtime::status::Changed;
use crate::runtime::wire::router;
use crate::types::error::ReconfigureError;

/// Election timeouts that a change waits for space in the window or for a link to return.
const BUSY_MAX: u32 = 4;

/// A proposed change.
#[derive(Debug)]
struct ProposedChange {
    membership: Membership,
    slot: Slot,
    /// The first slot for which it is in effect, once it is known to be chosen.
    from: Option<Slot>,
    answer: ChangeReply,
}

/// The state of membership changes.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Requests that wait for space in the window or for a link, with their deadlines.
    queued: Vec<(ReconfigureRequest, Time)>,
    proposed: Vec<ProposedChange>,
    /// The oldest and newest epoch last passed to the transport.
    transport_epochs: Option<(Epoch, Epoch)>,
    /// The epoch of the last removal notice passed to the transport.
    removal_notice_epoch: Option<Epoch>,
    /// Every id that this node has known as a member. [`Membership::former`] lists only the most
    /// recently removed ones, and none without keys.
    used_ids: BTreeSet<ReplicaId>,
}

/// What this part borrows for a call.
pub(super) struct Deps<'a> {
    pub(super) condition: Condition,
    pub(super) env: &'a Env,
    pub(super) replica: &'a mut Replica,
    pub(super) links: &'a mut Links,
    pub(super) leadership: &'a Leadership,
    pub(super) snapshots: &'a Snapshots,
}

impl Changes {
    /// Passes the log's members to the transport at startup, unless the configuration has the same
    /// epoch: its addresses and keys may then be newer.
    pub(super) fn begin(replica: &Replica, format: &Format, transport: &mut dyn Transport) -> Self {
        let epochs = replica.epochs();
        let configured = format.membership.epoch();
        let used_ids = format.membership.members().map(|member| member.id).collect();
        if epochs == (configured, configured) {
            return Self { transport_epochs: Some(epochs), used_ids, ..Self::default() };
        }

        transport.set_members(&replica.members());
        Self { used_ids, ..Self::default() }
    }

    /// Returns the next deadline.
    pub(super) fn due(&self) -> Option<Time> {
        self.queued.iter().map(|(_, deadline)| *deadline).min()
    }

    /// Queues a requested change behind those that wait.
    pub(super) fn queue_change(&mut self, env: &Env, request: ReconfigureRequest, now: Time) {
        self.queued.push((request, now.after(env.config.election_timeout * BUSY_MAX)));
    }

    pub(super) fn has_queued_changes(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Proposes the queued changes.
    pub(super) fn begin_changes(&mut self, deps: &mut Deps<'_>, now: Time) {
        for (request, deadline) in core::mem::take(&mut self.queued) {
            self.begin_change(deps, request, deadline, now);
        }
    }

    fn begin_change(
        &mut self,
        deps: &mut Deps<'_>,
        request: ReconfigureRequest,
        deadline: Time,
        now: Time,
    ) {
        let ReconfigureRequest { change, based_on, answer } = request;
        let newest = deps.replica.membership();
        // The caller chose this change for another membership. Applied to this one, it could remove
        // the wrong voter.
        if based_on.is_some_and(|epoch| epoch != newest.epoch()) {
            return reply(answer, Err(ReconfigureError::Superseded));
        }

        let proposed = match newest.changed(change.clone()) {
            Err(error) if deps.env.leads => Err(Refused::Change(error)),
            // The replica's error names the leader.
            Err(_) => {
                deps.replica.reconfigure(change.clone(), now).map(|proposed| (proposed, None))
            }
            Ok(next) => {
                let verdict = match Self::find_stateless_voter(deps, &next, now) {
                    Some(_) if now < deadline => Verdict::Wait,
                    Some(id) => Verdict::Refuse(ReconfigureError::Links(format!(
                        "the remaining voters need {id}, which is not known to have an intact state; \
                         wait until it has its copy, or restore a backup"
                    ))),
                    None => self.check_change(deps, &next, now < deadline),
                };
                match verdict {
                    Verdict::Propose => {}
                    Verdict::Wait => {
                        return self
                            .queued
                            .push((ReconfigureRequest { change, based_on, answer }, deadline));
                    }
                    Verdict::Refuse(error) => return reply(answer, Err(error)),
                }

                let proposed = deps.replica.reconfigure(change.clone(), now);
                proposed.map(|proposed| (proposed, Some(next)))
            }
        };

        match proposed {
            Ok((proposed, Some(membership))) => {
                let epoch = membership.epoch();
                tracing::info!(
                    replica = deps.env.id.number(),
                    epoch = epoch.number(),
                    slot = proposed.slot.number(),
                    "proposed a membership change"
                );
                let slot = proposed.slot;
                self.proposed.push(ProposedChange { membership, slot, from: None, answer });
            }
            Ok((_, None)) => unreachable!("an invalid change is never proposed"),
            Err(Refused::Busy) if now < deadline => {
                self.queued.push((ReconfigureRequest { change, based_on, answer }, deadline));
            }
            Err(error) => reply(answer, Err(ReconfigureError::Refused(error))),
        }
    }

    /// Runs the leader's checks that need more than the replica knows: retired ids, links and keys.
    fn check_change(&self, deps: &Deps<'_>, next: &Membership, may_wait: bool) -> Verdict {
        if deps.replica.role() != Role::Leader {
            // The replica refuses, and names the leader.
            return Verdict::Propose;
        }

        let current = deps.replica.membership();
        let was_used = |id: &ReplicaId| {
            self.used_ids.contains(id) || current.former().iter().any(|member| member.id == *id)
        };

        let mut added = next.members().map(|member| member.id).filter(|id| !current.contains(*id));
        // If the former member returned, two disks would vote under one id, and each would miss the
        // other's promises.
        if let Some(id) = added.find(was_used) {
            let retired = Refused::Change(ChangeError::Retired(id));
            return Verdict::Refuse(ReconfigureError::Refused(retired));
        }

        let mut members = deps.replica.members();
        let is_new = |member: &&Member| !members.contains(member);
        let new: Vec<_> = next.members().filter(is_new).cloned().collect();
        members.retain(|member| new.iter().all(|new| new.id != member.id));
        members.extend(new);

        if let Err(error) = deps.links.transport().admits(&members) {
            return Verdict::Refuse(ReconfigureError::Links(error));
        }

        let members: Vec<_> = next.members().cloned().collect();
        let reachability = Reachability {
            leader: deps.env.id,
            heard: deps.replica.status().connected_peers,
            linked: deps.links.connected().collect(),
            locked_out: deps.links.transport().locked_out_by(&members),
        };
        reachability.verdict(next, may_wait)
    }

    /// Updates the transport's members, and the notice that it gives to removed replicas whenever
    /// they reconnect.
    pub(super) fn update_transport_members(
        &mut self,
        env: &Env,
        replica: &Replica,
        links: &mut Links,
    ) {
        let epochs = replica.epochs();
        if self.transport_epochs != Some(epochs) {
            self.update_transport(env, replica, links, epochs);
        }

        if self.removal_notice_epoch != Some(epochs.1)
            && !replica.membership().former().is_empty()
            && let Some((former, message)) = replica.removal_notice()
        {
            links.transport_mut().set_former(former, &router::frame(&message));
            self.removal_notice_epoch = Some(epochs.1);
        }
    }

    /// Answers requests whose change is in effect or has failed. Runs after the status is
    /// published, so that callers find the change there.
    pub(super) fn settle_changes(&mut self, replica: &Replica) {
        if self.proposed.is_empty() {
            return;
        }

        let epochs = replica.epochs();
        let memberships = replica.memberships();
        let committed = replica.committed();
        for mut change in core::mem::take(&mut self.proposed) {
            let wanted = change.membership.epoch();
            let found = memberships.iter().find(|(_, membership)| membership.epoch() == wanted);
            if let Some((from, membership)) = found
                && **membership == change.membership
            {
                change.from = change.from.or(*from);
            }

            let changed = change.from.map(|from| Changed { epoch: wanted, from });
            match changed {
                Some(changed) if epochs.0 >= wanted && changed.from <= committed.next() => {
                    reply(change.answer, Ok(changed));
                }
                // The replica has forgotten that epoch, so a failure could be reported for a change
                // that took effect.
                None if epochs.1 > wanted && found.is_none() => {
                    reply(change.answer, Err(ReconfigureError::Unknown));
                }
                None if found.is_some() || committed >= change.slot => {
                    reply(change.answer, Err(ReconfigureError::Superseded));
                }
                Some(_) | None => self.proposed.push(change),
            }
        }
    }

    /// Answers pending requests when the replica halts because it was removed.
    pub(super) fn end_changes(&mut self, halt: &Halt) {
        let Halt::Removed { epoch, .. } = halt else { return };
        for change in core::mem::take(&mut self.proposed) {
            let wanted = change.membership.epoch();
            let answer = match change.from {
                Some(from) if wanted <= *epoch => Ok(Changed { epoch: wanted, from }),
                Some(_) | None => Err(ReconfigureError::Unknown),
            };
            reply(change.answer, answer);
        }
    }

    fn update_transport(
        &mut self,
        env: &Env,
        replica: &Replica,
        links: &mut Links,
        epochs: (Epoch, Epoch),
    ) {
        let members = replica.members();
        if self.transport_epochs.is_some() {
            // The previous membership stays in force until the change completes.
            let (in_force, epoch) = epochs;
            let members = members.len();
            tracing::info!(
                replica = env.id.number(),
                %in_force,
                epoch = epoch.number(),
                members,
                "the members changed"
            );
        }

        links.transport_mut().set_members(&members);
        if let Some(link) = env.host_link() {
            link.note_epoch(epochs.1);
        }
        self.used_ids.extend(members.iter().map(|member| member.id));
        self.transport_epochs = Some(epochs);
        env.mark_status_changed();
    }
}

fn reply(answer: ChangeReply, outcome: Result<Changed, ReconfigureError>) {
    // The caller may have stopped waiting.
    let _ = answer.send(outcome);
}

#[cfg(test)]
mod tests;
