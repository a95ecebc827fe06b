//! Tells which host leads a group, also on hosts that have no replica of it.
//!
//! The hints travel in a gossip table of their own, so that they take no space from the
//! application's load report, and earlier releases never relay them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};

use paxos_core::ids::{GroupId, ReplicaId};

use super::{Gossip, LOAD_BYTES_MAX};
use crate::service::HostService;
use crate::service::groups::Groups;
use crate::service::message::View;
use crate::status::Leadership;

/// The leaders that other hosts have reported.
#[derive(Debug)]
pub(in crate::service) struct LeaderHints {
    pub(in crate::service) gossip: Gossip,
    is_enabled: AtomicBool,
    /// The round and the host of each group's newest leader.
    leaders: RwLock<BTreeMap<GroupId, (u64, ReplicaId)>>,
}

impl LeaderHints {
    pub(in crate::service) fn new() -> Self {
        Self {
            gossip: Gossip::new(),
            is_enabled: AtomicBool::new(false),
            leaders: RwLock::default(),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Publishes the groups that this host leads, and reads the reports of the reachable others.
    pub(super) fn update(&self, groups: &Groups, view: &View) {
        self.gossip.publish_load(&encode(groups.led()));
        self.gossip.table().retain(|host| view.membership.contains(host));

        let mut leaders = BTreeMap::new();
        let hosts = self.gossip.hosts(view, &groups.host.resources().switch);
        for host in hosts.iter().filter(|host| host.is_reachable && host.id != view.replica) {
            for (group, round) in decode(&host.load) {
                let claim = (round, host.id);
                let newest = leaders.entry(group).or_insert(claim);
                *newest = claim.max(*newest);
            }
        }
        *self.leaders.write().unwrap_or_else(PoisonError::into_inner) = leaders;
    }

    fn find(&self, group: GroupId) -> Option<ReplicaId> {
        let leaders = self.leaders.read().unwrap_or_else(PoisonError::into_inner);
        leaders.get(&group).map(|(_, host)| *host)
    }
}

/// Encodes as many of the ascending groups as fit in a report, each with its leader's round.
fn encode(led: impl Iterator<Item = (GroupId, u64)>) -> Vec<u8> {
    let mut report = Vec::new();
    let mut previous = 0;
    for (group, round) in led {
        let length = report.len();
        report = postcard::to_extend(&(group.number() - previous, round), report)
            .expect("numbers can be encoded");
        if report.len() > LOAD_BYTES_MAX {
            report.truncate(length);
            break;
        }
        previous = group.number();
    }
    report
}

fn decode(mut report: &[u8]) -> impl Iterator<Item = (GroupId, u64)> {
    let mut number = 0_u64;
    core::iter::from_fn(move || {
        let ((distance, round), rest) = postcard::take_from_bytes(report).ok()?;
        report = rest;
        number = number.checked_add(distance)?;
        Some((GroupId::new(number), round))
    })
}

impl HostService {
    /// Returns whether this host's replica considers itself the leader of a group. Never waits.
    pub fn leads(&self, group: GroupId) -> bool {
        matches!(self.leadership(group), Leadership::Leads(_))
    }

    /// Returns the host that leads a group, as a hint for routing. Never waits, and wakes no group.
    ///
    /// A host without a replica knows it only after [`HostService::gossip_leaders`], and learns of a
    /// change about a second later.
    pub fn leader_of(&self, group: GroupId) -> Option<ReplicaId> {
        match self.leadership(group) {
            Leadership::Leads(_) => self.id(),
            Leadership::Follows(ballot) => Some(self.host_of(ballot.leader())),
            Leadership::Unknown => self.state.leader_hints.find(self.current_id(group)),
        }
    }

    /// Starts to gossip which groups this host leads, for [`HostService::leader_of`]. Call it on
    /// every host. A report holds about 20,000 groups if their ids are close together.
    pub fn gossip_leaders(&self) {
        self.state.leader_hints.is_enabled.store(true, Ordering::Relaxed);
    }

    fn leadership(&self, group: GroupId) -> Leadership {
        let node =
            self.state.groups.get().and_then(|groups| groups.running(self.current_id(group)));
        node.map(|node| *node.shared().leadership.borrow()).unwrap_or_default()
    }
}
