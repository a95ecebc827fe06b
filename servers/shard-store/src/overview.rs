//! The state of the cluster, for people. Each host gossips the sizes of the shards that it leads.

use std::collections::BTreeMap;

use bytes::Bytes;
use paxos::HostService;
use paxos::sharding::placement::ShardMap;
use paxos::types::cluster::{GroupId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::environment::Environment;
use crate::key;
use crate::shard::{Shard, Usage};
use crate::store::Store;
use crate::vitals::Vitals;

/// The most shards in one load report, which keeps it within gossip's limit.
const REPORTED_MAX: usize = 2000;

/// Follows vitals whose problems quote no data. Without it a host withholds their causes, because
/// anyone may read its page.
const WITHOUT_DATA: u8 = 1;

/// A host's load report. Its [`Vitals`] follow it.
#[derive(Debug, Default, Deserialize, Serialize)]
struct Load {
    clock_fault: Option<String>,
    is_draining: bool,
    led: Vec<(GroupId, Usage)>,
}

/// Hosts, shards and splits. It may be about a second old.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Overview {
    /// The host that made it, once that is a member.
    pub own: Option<u16>,
    /// The hosts.
    pub hosts: Vec<HostRow>,
    /// The shards, in the order of their keys.
    pub shards: Vec<ShardRow>,
    /// The shards that are being set up.
    pub splits: Vec<SplitRow>,
}

/// One host.
#[derive(Clone, Debug, Serialize)]
pub struct HostRow {
    /// Its id.
    pub id: u16,
    /// The address at which other hosts reach it.
    pub address: String,
    /// Whether this host hears from it.
    pub is_reachable: bool,
    /// Whether it avoids leading, before a planned stop.
    pub is_draining: bool,
    /// The number of shards that it votes in.
    pub replicas: usize,
    /// The number of shards that it leads.
    pub leaders: usize,
    /// The reason why its clock guard refuses requests.
    pub clock_fault: Option<String>,
}

/// One shard.
#[derive(Clone, Debug, Serialize)]
pub struct ShardRow {
    /// Its group.
    pub group: u64,
    /// Its first key, described. It may contain any ASCII text of a user.
    pub start: String,
    /// The first key after it, described in the same way.
    pub end: Option<String>,
    /// The reachable host that leads it.
    pub leader: Option<u16>,
    /// The hosts of its voters.
    pub voters: Vec<u16>,
    /// The number of voters that it should have.
    pub replicas: usize,
    /// The hosts that it is moving to.
    pub moving_to: Option<Vec<u16>>,
    /// Its size, according to its leader.
    pub usage: Option<Usage>,
}

impl ShardRow {
    /// Returns whether it has fewer voters than it should.
    pub fn is_degraded(&self) -> bool {
        self.voters.len() < self.replicas
    }
}

/// One split in progress.
#[derive(Clone, Debug, Serialize)]
pub struct SplitRow {
    /// The shard that is split, or `None` for one of the first shards.
    pub source: Option<u64>,
    /// The new shard.
    pub target: u64,
    /// The new shard's first key, described.
    pub start: String,
}

/// Encodes this host's load report.
pub(crate) fn load(store: &Store<impl Environment>, is_draining: bool, vitals: &Vitals) -> Bytes {
    let env = store.environment();
    let map = store.map();
    let led = map.shards().map(|(group, _)| group).filter(|group| env.leads(*group));
    let led = led.filter_map(|group| Some((group, env.inspect(group, Shard::usage)?)));
    let clock_fault = env.checked_now().err().map(|fault| fault.to_string());
    let load = Load { clock_fault, is_draining, led: led.take(REPORTED_MAX).collect() };
    postcard::to_vec(&(load, vitals, WITHOUT_DATA)).expect("a report can be encoded").into()
}

/// Returns the vitals of the reachable hosts that report them.
pub(crate) fn vitals(service: &HostService) -> BTreeMap<u16, Vitals> {
    let reachable = service.gossip().into_iter().filter(|host| host.is_reachable);
    let reported = reachable.filter_map(|host| {
        let ((_, mut vitals), rest) =
            postcard::take_from_bytes::<(Load, Vitals)>(&host.load).ok()?;
        if rest.first() != Some(&WITHOUT_DATA) {
            for problem in &mut vitals.problems {
                *problem = problem.without_data();
            }
        }
        Some((host.id.number(), vitals))
    });
    reported.collect()
}

/// Returns whether any host has reported that it is draining.
pub(crate) fn has_draining_host(service: &HostService) -> bool {
    let is_draining = |load: &[u8]| postcard::from_bytes(load).is_ok_and(|of: Load| of.is_draining);
    service.gossip().iter().any(|host| is_draining(&host.load))
}

fn numbers(hosts: &[ReplicaId]) -> Vec<u16> {
    hosts.iter().map(|host| host.number()).collect()
}

impl Overview {
    /// Returns the number of shards with a voter whose host is unreachable or was removed.
    pub fn under_replicated(&self) -> usize {
        let is_up = |id: &u16| self.hosts.iter().any(|host| host.id == *id && host.is_reachable);
        self.shards.iter().filter(|shard| !shard.voters.iter().all(is_up)).count()
    }

    pub(crate) fn collect(service: &HostService, map: &ShardMap) -> Self {
        let gossip = service.gossip();
        let loads: Vec<Load> = gossip
            .iter()
            .map(|host| postcard::from_bytes(&host.load).unwrap_or_default())
            .collect();

        let reachable = gossip.iter().zip(&loads).filter(|(host, _)| host.is_reachable);
        let usages: BTreeMap<_, _> =
            reachable.flat_map(|(_, load)| load.led.iter().copied()).collect();

        let shards = map.shards().map(|(group, span)| {
            let placement = service.placement(group);
            let is_up = |id: &_| gossip.iter().any(|host| host.id == *id && host.is_reachable);
            let leader = service.leader_of(group).filter(is_up).map(ReplicaId::number);
            ShardRow {
                group: group.number(),
                start: key::describe(&span.start),
                end: span.end.as_deref().map(key::describe),
                leader,
                voters: placement.as_ref().map_or_default(|of| numbers(&of.voters)),
                replicas: placement.as_ref().map_or(0, |of| of.replicas),
                moving_to: placement.filter(|of| of.is_moving).map(|of| numbers(&of.target)),
                usage: usages.get(&group).copied(),
            }
        });

        let shards: Vec<_> = shards.collect();
        let hosts = gossip.into_iter().zip(loads).map(|(host, load)| {
            let id = host.id.number();
            HostRow {
                id,
                address: host.address,
                is_reachable: host.is_reachable,
                is_draining: load.is_draining,
                replicas: shards.iter().filter(|shard| shard.voters.contains(&id)).count(),
                leaders: shards.iter().filter(|shard| shard.leader == Some(id)).count(),
                clock_fault: load.clock_fault,
            }
        });

        let splits = map.plans().map(|plan| SplitRow {
            source: plan.source.map(GroupId::number),
            target: plan.target.number(),
            start: key::describe(&plan.span.start),
        });

        let own = service.id().map(ReplicaId::number);
        let hosts = hosts.collect();
        Self { own, hosts, shards, splits: splits.collect() }
    }
}
