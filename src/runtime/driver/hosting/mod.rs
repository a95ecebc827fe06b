//! A group's part in a host of many: quiescence, slowed timers, and its share of the host's memory.
//!
//! A plain node and a host's main group have none of this.

mod quiescence;
mod rest;
mod returning_clients;
mod slowdown;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::replica::Replica;
use smallvec::SmallVec;

use self::rest::Rest;
use self::returning_clients::ReturningClients;
use self::slowdown::Slowdown;
use crate::runtime::driver::{Env, Links, Timing};
use crate::runtime::switch::GroupLink;
use crate::runtime::wire::quiescence::{Agreement, Newest};

#[derive(Debug, Default)]
pub(super) struct Hosting {
    hosted: Option<Box<Hosted>>,
}

/// What this part borrows for a call.
pub(super) struct Deps<'a> {
    pub(super) env: &'a Env,
    pub(super) replica: &'a mut Replica,
    pub(super) links: &'a mut Links,
    pub(super) timing: &'a mut Timing,
}

/// A value for each peer. Two are inline, because on a host of many groups each pointer that a step
/// follows is a cache miss.
type PerPeer<T> = SmallVec<(ReplicaId, T), 2>;

/// Returns a peer's value, which starts as the default.
fn entry<T: Default>(values: &mut PerPeer<T>, peer: ReplicaId) -> &mut T {
    let index = values.iter().position(|(id, _)| *id == peer).unwrap_or_else(|| {
        values.push((peer, T::default()));
        values.len() - 1
    });
    &mut values[index].1
}

/// The state of a group that runs on a host.
#[derive(Debug)]
struct Hosted {
    link: GroupLink,
    agreements: PerPeer<Agreement>,
    own: Option<Newest>,
    is_quiescent: bool,
    /// Whether this step has run the replica's timers, and whether that sent a heartbeat.
    ran_timers: bool,
    sent_heartbeat: bool,
    /// The time at which the driver last read its host's state.
    synced_at: Time,
    slowdown: Slowdown,
    rest: Rest,
    returning_clients: ReturningClients,
    /// The group's share of the host's memory, half for cached values and half for proposals.
    memory_bytes: usize,
}

impl Hosting {
    pub(super) fn on_host(link: GroupLink) -> Self {
        let hosted = Hosted {
            link,
            agreements: PerPeer::new(),
            own: None,
            // So that the first step looks at the host.
            is_quiescent: true,
            ran_timers: false,
            sent_heartbeat: false,
            synced_at: Time::ZERO,
            slowdown: Slowdown::default(),
            rest: Rest::default(),
            returning_clients: ReturningClients::default(),
            memory_bytes: 0,
        };
        Self { hosted: Some(Box::new(hosted)) }
    }

    pub(super) fn is_quiescent(&self) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| hosted.is_quiescent)
    }

    pub(super) fn has_notice(&self) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| hosted.link.has_notice())
    }

    pub(super) fn memory_bytes(&self) -> Option<usize> {
        self.hosted.as_ref().map(|hosted| hosted.memory_bytes)
    }
}
