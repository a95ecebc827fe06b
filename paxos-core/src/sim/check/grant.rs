//! What the observer makes of leases granted: does whoever confirmed a round keep to it?
//!
//! A lease is worth what its grantors hold back. Whether an overlap ever shows in what is chosen, or in what is read,
//! depends on who is asked for what in time; so each message is judged by what its sender granted before: whom it elects
//! in whichever life, whose rounds it confirms in this one (protocol.md R6, R8 and R9).

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Check, Invariant, index_of};
use crate::ballot::Ballot;
use crate::ids::{Epoch, Incarnation, ReplicaId, Slot, Time};
use crate::membership::{LeaseTerms, Membership};
use crate::message::{Body, Confirmed, Message, Origin};

/// What a replica granted last in one life.
#[derive(Clone, Copy, Debug)]
struct Grant {
    /// The life of the grantor.
    by: Option<Incarnation>,
    ballot: Ballot,
    round: u64,
    /// The boot counter of the leader that used the ballot.
    boot: u32,
    /// Who governed the slot after the grantor's prefix, when its end was set.
    epoch: Epoch,
    /// By the grantor's own clock, which goes on while it is down.
    until: Time,
}

/// What binds a replica.
#[derive(Debug, Default)]
pub(super) struct Grants {
    /// Of this life, and of those before it.
    given: Vec<Grant>,
    /// The highest round that it was told is given up, by leader and boot counter.
    released: BTreeMap<(ReplicaId, u32), u64>,
    /// Until when this life elects nobody.
    lease_wait_until: Time,
}

impl Grants {
    /// The replica is told that a peer relies on no round of its own up to this one.
    pub(super) fn release(&mut self, by: Origin, through: u64) {
        if through > 0 {
            let released = self.released.entry((by.replica, by.incarnation.boot())).or_default();
            *released = through.max(*released);
        }
    }

    /// Forgets those whose time is over, and those that the holder, or a later life of it, has given up.
    fn expire(&mut self, at: Time) {
        self.given.retain(|grant| {
            let holder = grant.ballot.leader();
            let mut said = self.released.range((holder, grant.boot)..=(holder, u32::MAX));
            at < grant.until && said.all(|(_, through)| *through < grant.round)
        });
    }
}

impl Check {
    /// A replica that was just recovered starts when its clock shows this. Rule R9.
    pub fn start_lease_wait(&mut self, by: ReplicaId, at: Time) {
        let (recorded, applied) = self.replica(by).began;
        let prefix = recorded.max(applied);
        let (lasts, epoch) = (self.grant_lasts(by, prefix), self.governing(prefix.next()).epoch());
        let grants = &mut self.replica(by).grants;
        grants.lease_wait_until = at.after(lasts);
        // The terms of a membership whose slots it has all committed bind it no more, as no lease of theirs lasts (R13).
        grants.given.retain(|grant| grant.epoch >= epoch);
    }

    /// A message left a replica when its clock showed this.
    pub fn keeps_grant(&mut self, by: ReplicaId, message: &Message, at: Time) {
        if let Body::Promise(promise) = &message.body {
            self.require_free(by, promise.ballot, at, "promises");
        } else if let Body::Prepare(prepare) = &message.body {
            self.require_free(by, prepare.ballot, at, "raises");
        } else if let Body::Confirmed(confirmed) = &message.body {
            self.grants(by, confirmed, at);
        }
    }

    fn grants(&mut self, by: ReplicaId, confirmed: &Confirmed, at: Time) {
        let Confirmed { ballot, round } = *confirmed;
        let boot = self.ballots.get(&ballot).map_or(0, |incarnation| incarnation.boot());
        let prefix = self.replicas[index_of(by)].committed;
        let until = at.after(self.grant_lasts(by, prefix));
        let epoch = self.governing(prefix.next()).epoch();
        let replica = self.replica(by);
        let (own, grants) = (replica.incarnation, &mut replica.grants);
        grants.expire(at);
        // What it granted before it started it does not know. R9 has it elect nobody meanwhile, and whoever was
        // elected without it may be confirmed.
        let before = grants.given.pop_if(|grant| grant.by == own);
        let mut grant = Grant { by: own, ballot, round, boot, epoch, until };
        if let Some(before) = before.filter(|before| before.ballot == ballot) {
            // A round that comes late takes nothing back.
            grant.round = round.max(before.round);
            if before.until > until {
                (grant.epoch, grant.until) = (before.epoch, before.until);
            }
        }
        grants.given.push(grant);
        if let Some(Grant { ballot: held, .. }) = before {
            let follows = held.leader() == ballot.leader() && held <= ballot;
            self.require(follows, Invariant::GrantsKept, || {
                format!("{by} grants {ballot} a lease while it grants one to {held}")
            });
        }
    }

    /// A ballot above that of a lease is nobody else's business while it lasts.
    fn require_free(&mut self, by: ReplicaId, ballot: Ballot, at: Time, what: &str) {
        let grants = &mut self.replica(by).grants;
        grants.expire(at);
        let forbids = |held: &Ballot| *held < ballot && held.leader() != ballot.leader();
        let why = match grants.given.iter().map(|grant| grant.ballot).find(forbids) {
            Some(held) => format!("while it grants {held} a lease"),
            None if at < grants.lease_wait_until => "within a lease of its start".to_owned(),
            None => return,
        };
        self.fail(Invariant::GrantsKept, || format!("{by} {what} {ballot} {why}"));
    }

    /// For how long a replica with this prefix grants at least: by the longest terms of the open slots (R13). One
    /// that joins may know none of these, and goes by some membership of the cluster.
    fn grant_lasts(&self, by: ReplicaId, committed: Slot) -> Duration {
        let lasts = |of: &Membership| of.lease().map_or(Duration::ZERO, LeaseTerms::duration);
        let open =
            [committed.next(), committed.plus(self.window())].map(|slot| self.governing(slot));
        let formatted = self.replicas[index_of(by)].formatted;
        let known = open.into_iter().filter(|membership| Some(membership.epoch()) >= formatted);
        let shortest = || self.governs.iter().map(|(_, membership)| lasts(membership)).min();
        known.map(|membership| lasts(membership)).max().or_else(shortest).unwrap_or_default()
    }
}
