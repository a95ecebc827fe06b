//! Tells which host leads a group, also on hosts that have no replica of it.
//!
//! The hints travel in a gossip table of their own, so that they take no space from the
//! application's load report, and earlier releases never relay them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use paxos_core::ids::{GroupId, ReplicaId};

use crate::service::gossip::SharedTable;
use crate::service::groups::Groups;
use crate::service::protocol::description::View;
use crate::service::protocol::gossip_table::LOAD_BYTES_MAX;

/// The leaders that other hosts have reported.
#[derive(Debug)]
pub(crate) struct LeaderHints {
    pub(super) shared: SharedTable,
    is_enabled: AtomicBool,
    /// The round and the host of each group's newest leader.
    leaders: RwLock<BTreeMap<GroupId, (u64, ReplicaId)>>,
}

impl LeaderHints {
    pub(crate) fn new() -> Self {
        Self {
            shared: SharedTable::new(),
            is_enabled: AtomicBool::new(false),
            leaders: RwLock::default(),
        }
    }

    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Publishes the groups that this host leads, and reads the reports of the reachable others.
    pub(super) fn update(&self, groups: &Groups, view: &View) {
        self.shared.publish_load(&encode(groups.led()));
        self.shared.table().retain(|host| view.membership.contains(host));

        let mut leaders = BTreeMap::new();
        let hosts = self.shared.hosts(view, &groups.host.resources().switch);
        for host in hosts.iter().filter(|host| host.is_reachable && host.id != view.replica) {
            for (group, round) in decode(&host.load) {
                let claim = (round, host.id);
                let newest = leaders.entry(group).or_insert(claim);
                *newest = claim.max(*newest);
            }
        }
        *self.leaders.write() = leaders;
    }

    pub(crate) fn find(&self, group: GroupId) -> Option<ReplicaId> {
        let leaders = self.leaders.read();
        leaders.get(&group).map(|(_, host)| *host)
    }
}

/// Encodes as many of the ascending groups as fit in a report, each with its leader's round.
fn encode(led: impl Iterator<Item = (GroupId, u64)>) -> Vec<u8> {
    let mut report = Vec::new();
    let mut previous = 0;
    for (group, round) in led {
        let length = report.len();
        postcard::to_extend(&(group.number() - previous, round), &mut report)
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
