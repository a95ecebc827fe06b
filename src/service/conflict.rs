//! Decides which of two clusters, or of two processes with one identity, stops (rules J10 and J11).
//!
//! # Invariants
//!
//! - Only a node that knows a leader makes another stop.
//! - Two nodes that have exchanged their descriptions do not both stop.

use core::cmp::Reverse;
use core::time::Duration;
use std::sync::Arc;

use futures::future::join_all;
use paxos_core::ids::ClusterId;
use tokio::time::timeout;

use crate::service::directory::Directory;
use crate::service::error::ServiceError;
use crate::service::message::{self, Description, Request, View};
use crate::service::profile::{Millis, Profile, Source};
use crate::service::runner::blocking;
use crate::service::state::{Phase, State};

/// The age from which a cluster that was founded empty prevails over an older one that returns.
const ESTABLISHED_AFTER: Millis = 3_600_000;
/// How long a node that stops tries to tell the other members.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why a node stops.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Conflict {
    /// Another cluster prevails, and has a node at `address`.
    Cluster { winner: ClusterId, address: String },
    /// Another process runs this replica.
    Identity { address: String },
}

/// One side of a conflict.
#[derive(Clone, Copy)]
struct Side<'a> {
    view: &'a View,
    profile: &'a Profile,
}

impl<'a> Side<'a> {
    fn of(node: &'a Description) -> Option<Self> {
        Some(Self { view: node.view()?, profile: node.profile.as_ref()? })
    }

    fn is_older_than(self, other: Self) -> bool {
        let rank = |side: Self| match self.profile.origin_of(side.profile) {
            Some(origin) => (Some(origin.founded_at), Reverse(0), side.view.cluster),
            None => (None, Reverse(side.view.voter_count()), side.view.cluster),
        };
        rank(self) < rank(other)
    }

    /// Returns whether this cluster's place has been taken by the `younger` one.
    fn is_replaced_by(self, younger: Self) -> bool {
        let Some(origin) = self.profile.origin_of(younger.profile) else { return false };
        let outage = self.profile.outage;

        let was_down = (outage.from..outage.until).contains(&origin.founded_at);
        let age_at_return = outage.until.saturating_sub(origin.founded_at);
        let is_successor = origin.source != Source::Empty || age_at_return >= ESTABLISHED_AFTER;

        // A small cluster that was restarted with the other's members as its peers.
        let is_foreign =
            |peer: &String| younger.view.has_address(peer) && !self.view.has_address(peer);
        let is_stray = self.view.voter_count() < younger.view.voter_count()
            && self.profile.started_at > origin.founded_at
            && self.profile.peers.iter().any(is_foreign);

        is_stray || (self.overlaps(younger) && was_down && is_successor)
    }

    fn overlaps(self, other: Self) -> bool {
        self.view.shares_address_with(other.view) || self.profile.peers == other.profile.peers
    }

    fn lists_mostly_members(self) -> bool {
        let peers = &self.profile.peers;
        let members = peers.iter().filter(|peer| self.view.has_address(peer));
        peers.is_empty() || members.count() * 2 > peers.len()
    }

    /// Returns whether only an outdated entry in a list of peers connects the two clusters.
    fn is_separate_from(self, other: Self) -> bool {
        !self.overlaps(other) && self.lists_mostly_members() && other.lists_mostly_members()
    }
}

/// Returns whether `member` contacts one of `founders` only because its list of peers is outdated.
pub(super) fn is_outdated_contact(member: &Description, founders: &[String]) -> bool {
    Side::of(member).is_some_and(|side| {
        side.lists_mostly_members()
            && founders.iter().any(|founder| side.profile.peers.contains(founder))
            && !founders.iter().any(|founder| side.view.has_address(founder))
    })
}

/// Returns the conflict that `own` loses to the node at `address`, if any.
pub(super) fn lost_to(own: &Description, other: &Description, address: &str) -> Option<Conflict> {
    let own_view = own.view()?;
    let other_view = other.view().filter(|view| view.leader.is_some())?;
    let address = address.to_owned();

    if own_view.cluster == other_view.cluster {
        let loses = own.is_copy_of(other) && own_view.leader.is_some() && started_later(own, other);
        return loses.then_some(Conflict::Identity { address });
    }
    if own.is_unrelated_to(other) {
        return None;
    }

    // The members of a cluster report different times, so only the leaders' count.
    if !own_view.is_leader() || !other_view.is_leader() {
        return None;
    }

    let loses = match Side::of(own).zip(Side::of(other)) {
        Some((own, other)) if own.is_separate_from(other) => false,
        Some((own, other)) if own.is_older_than(other) => own.is_replaced_by(other),
        Some((own, other)) => !other.is_replaced_by(own),
        // An earlier release tells no age, and never stops.
        None => {
            let origin = own.profile.as_ref().and_then(|profile| profile.origin);
            origin.is_some_and(|origin| origin.source == Source::Empty)
                && own_view.shares_address_with(other_view)
                && own_view.voter_count() < other_view.voter_count()
        }
    };
    loses.then_some(Conflict::Cluster { winner: other_view.cluster, address })
}

fn started_later(own: &Description, other: &Description) -> bool {
    let Some((own_profile, other_profile)) = own.profile.as_ref().zip(other.profile.as_ref())
    else {
        return true;
    };

    let other_start = own_profile.local_time(other_profile, other_profile.started_at);
    (own_profile.started_at, own.process) > (other_start, other.process)
}

/// Waits until this node has lost a conflict. Cancel safe.
pub(super) async fn lost(state: &State) -> Conflict {
    let mut conflicts = state.discovery.conflict.subscribe();
    let conflict = conflicts.wait_for(Option::is_some).await.expect("`state` holds the sender");
    conflict.clone().expect("the wait ends with a conflict")
}

/// Keeps the directory from starting again, tells the other members, and returns the error with
/// which the node stops.
pub(super) async fn concede(
    state: &State,
    directory: &Arc<Directory>,
    conflict: Conflict,
) -> ServiceError {
    let view = state.view().expect("only a member has conflicts");
    let cause = match &conflict {
        Conflict::Cluster { winner, address } => format!(
            "this node belongs to cluster {}, but cluster {winner} is established at {}",
            view.cluster,
            address.escape_debug()
        ),
        Conflict::Identity { address } => format!(
            "another process runs {} at {}, so one directory is a copy of the other",
            view.replica,
            address.escape_debug()
        ),
    };
    let error = directory.conflict_error(&cause);
    state.phase.send_replace(Phase::Waiting(error.to_string()));

    let directory = Arc::clone(directory);
    if let Err(error) = blocking(move || directory.record_conflict(&cause)).await {
        tracing::error!(%error, "cannot record the conflict");
    }

    if let Conflict::Cluster { winner, address } = conflict {
        let request = Request::Concede { cluster: view.cluster, winner, address };
        let connected = state.connected();
        let members = view.membership.members().filter(|member| connected.contains(&member.id));
        let notices = members
            .filter_map(|member| member.addresses.first())
            .map(|address| message::call(&state.endpoint, address, &request, NOTICE_TIMEOUT));
        drop(timeout(NOTICE_TIMEOUT, join_all(notices)).await);
    }
    error
}

#[cfg(test)]
mod tests;
