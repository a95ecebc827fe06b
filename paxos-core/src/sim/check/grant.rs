//! Checks that a replica honours the leases it grants.
//!
//! Overlapping leases rarely show up as a wrong read or a wrong chosen value, so each message is
//! checked directly against its sender's earlier grants. A grant restricts the sender's promises
//! across restarts, and its confirmations within one incarnation (protocol.md R6, R8 and R9).

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Check, Invariant, index_of};
use crate::ballot::Ballot;
use crate::ids::{Epoch, Incarnation, ReplicaId, Slot, Time};
use crate::membership::{LeaseTerms, Membership};
use crate::message::{Body, Confirmed, Message, Origin};

/// The latest grant of one incarnation.
#[derive(Clone, Copy, Debug)]
struct Grant {
    /// The grantor's incarnation.
    by: Option<Incarnation>,
    ballot: Ballot,
    round: u64,
    /// The boot counter of the leader that used the ballot.
    boot: u32,
    /// Epoch in effect for the slot after the grantor's prefix when `until` was set.
    epoch: Epoch,
    /// Expiry time by the grantor's clock, which keeps running while the grantor is down.
    until: Time,
}

/// The lease obligations of one replica.
#[derive(Debug, Default)]
pub(super) struct Grants {
    /// Grants of this and earlier incarnations.
    given: Vec<Grant>,
    /// The highest released round that this replica has heard of, by leader and boot counter.
    released: BTreeMap<(ReplicaId, u32), u64>,
    /// Time until which this incarnation may neither promise nor campaign.
    lease_wait_until: Time,
}

impl Grants {
    /// Records that a peer no longer relies on its rounds up to `through`.
    pub(super) fn release(&mut self, by: Origin, through: u64) {
        if through > 0 {
            let released = self.released.entry((by.replica, by.incarnation.boot())).or_default();
            *released = through.max(*released);
        }
    }

    /// Drops grants that have expired or that the holder, or a later incarnation of it, has
    /// released.
    fn expire(&mut self, at: Time) {
        self.given.retain(|grant| {
            let holder = grant.ballot.leader();
            let mut said = self.released.range((holder, grant.boot)..=(holder, u32::MAX));
            at < grant.until && said.all(|(_, through)| *through < grant.round)
        });
    }
}

impl Check {
    /// Starts the lease wait of a freshly recovered replica at local time `at` (rule R9).
    pub(crate) fn start_lease_wait(&mut self, by: ReplicaId, at: Time) {
        let (recorded, applied) = self.replica(by).began;
        let prefix = recorded.max(applied);
        let lasts = self.grant_lasts(by, prefix);
        let epoch = self.governing(prefix.next()).epoch();
        let grants = &mut self.replica(by).grants;
        grants.lease_wait_until = at.after(lasts);
        // Grants of an epoch whose slots are all committed no longer apply, because that epoch's
        // leases have ended (R13).
        grants.given.retain(|grant| grant.epoch >= epoch);
    }

    /// Checks a message sent at local time `at` against its sender's lease grants.
    pub(crate) fn keeps_grant(&mut self, by: ReplicaId, message: &Message, at: Time) {
        if let Body::Promise(promise) = &message.body {
            self.require_free(by, promise.ballot, at, "promises");
        } else if let Body::Prepare(prepare) = &message.body {
            self.require_free(by, prepare.ballot, at, "campaigns with");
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
        let own = replica.incarnation;
        let grants = &mut replica.grants;
        grants.expire(at);

        // A replica forgets its grants on restart. R9 keeps it from electing a leader for a while,
        // but it may confirm one that the others elected.
        let before = grants.given.pop_if(|grant| grant.by == own);
        let mut grant = Grant { by: own, ballot, round, boot, epoch, until };
        if let Some(before) = before.filter(|before| before.ballot == ballot) {
            // A late round never shortens a grant.
            grant.round = round.max(before.round);
            if before.until > until {
                grant.epoch = before.epoch;
                grant.until = before.until;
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

    /// Checks that `ballot` does not outbid an active grant to another leader, and that the lease
    /// wait after a restart is over.
    fn require_free(&mut self, by: ReplicaId, ballot: Ballot, at: Time, what: &str) {
        let grants = &mut self.replica(by).grants;
        grants.expire(at);

        let forbids = |held: &Ballot| *held < ballot && held.leader() != ballot.leader();
        let why = match grants.given.iter().map(|grant| grant.ballot).find(forbids) {
            Some(held) => format!("while it grants {held} a lease"),
            None if at < grants.lease_wait_until => {
                "during the lease wait after its start".to_owned()
            }
            None => return,
        };
        self.fail(Invariant::GrantsKept, || format!("{by} {what} {ballot} {why}"));
    }

    /// Returns the minimum duration of a grant by a replica with this prefix: the longest lease
    /// among the open slots (R13). A joining replica may know none of those memberships, so the
    /// shortest lease of any membership applies to it.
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
