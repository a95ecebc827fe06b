//! Chooses how to ask each member, and completes the picture of the links, without I/O.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;

use crate::base::links::{Link, Links};

/// The time that a member has to answer, beside the round trips.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
/// Enough for a handshake, a request, and a report that exceeds the congestion window.
const ROUND_TRIPS: u32 = 4;
/// The round trip assumed for a working link that has not been measured.
const UNMEASURED: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Route {
    /// A call to this host: the member itself, or a neighbour of both.
    Call(ReplicaId),
    /// A new connection, for a member whose links are unknown, or that no neighbour reaches.
    Dial,
}

/// Returns how `own` asks `member` for its report, and how long it waits.
pub(super) fn route(links: &Links, own: ReplicaId, member: ReplicaId) -> (Route, Duration) {
    let round_trip = |one, other| {
        let time = links.time(one, other).map_or(UNMEASURED, |time| time.settled.max(time.recent));
        links.works(one, other)?.then_some(time)
    };
    let limit = |time: Duration| ANSWER_TIMEOUT.saturating_add(time.saturating_mul(ROUND_TRIPS));
    if let Some(time) = round_trip(own, member) {
        return (links.of(member).map_or(Route::Dial, |_| Route::Call(member)), limit(time));
    }

    let detours = links.of(own).unwrap_or_default().iter().filter_map(|link| {
        Some((round_trip(own, link.to)?.saturating_add(round_trip(link.to, member)?), link.to))
    });
    let nearest = detours.min().map(|(time, relay)| (Route::Call(relay), limit(time)));
    nearest.unwrap_or((Route::Dial, ANSWER_TIMEOUT))
}

/// Adds the lists that heartbeats do not bring. Each member comes with the peers that it has reported.
pub(super) fn completed<'a>(
    links: &Links,
    members: impl Iterator<Item = (ReplicaId, Option<&'a [ReplicaId]>)>,
) -> Links {
    let lists = members.filter_map(|(id, peers)| {
        let unmeasured = |to: &ReplicaId| Link { to: *to, round_trip: None };
        let list: Arc<[Link]> = match links.of(id) {
            Some(list) => list.into(),
            None => peers?.iter().map(unmeasured).collect(),
        };
        Some((id, list))
    });
    lists.collect()
}

/// Returns those of `others` to which `member` is known to have no link.
pub(super) fn cut_from(links: &Links, member: ReplicaId, others: &[ReplicaId]) -> Vec<ReplicaId> {
    others.iter().copied().filter(|other| links.works(member, *other) == Some(false)).collect()
}
