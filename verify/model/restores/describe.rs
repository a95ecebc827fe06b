//! Turns the model's machines into the descriptions that nodes send each other.

use paxos_core::ids::{ClusterId, ReplicaId, Slot};
use paxos_core::membership::{KeyPin, Member, Membership};

use crate::service::protocol::description::{Description, NodeState, View};
use crate::service::protocol::orders::Lineage;
use crate::service::protocol::profile::{self, Profile, Source};
use crate::world::{MACHINES, Origin, Set, Stage, World};

const ADDRESSES: [&str; MACHINES] = ["a:1", "b:1", "c:1", "d:1", "e:1"];

pub(crate) fn address(at: usize) -> String {
    ADDRESSES[at].to_owned()
}

pub(crate) fn addresses(machines: Set) -> Vec<String> {
    machines.iter().map(address).collect()
}

pub(crate) fn machines<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Set {
    let machine = |address: &String| ADDRESSES.iter().position(|known| known == address);
    addresses.into_iter().filter_map(machine).collect()
}

pub(crate) fn cluster_id(cluster: usize) -> ClusterId {
    ClusterId::new(cluster as u128 + 1)
}

pub(crate) fn replica_id(at: usize, disk: u8) -> ReplicaId {
    ReplicaId::new((1 + at + MACHINES * usize::from(disk)) as u16)
}

pub(crate) fn incarnation(at: usize, boot: u8) -> u64 {
    u64::from(boot) << 8 | at as u64
}

fn key(at: usize, disk: u8) -> KeyPin {
    let mut key = [disk; 32];
    key[0] = at as u8;
    key
}

pub(crate) fn profile_of(node: &mut Description) -> &mut Profile {
    node.profile.as_mut().expect("every node has a profile")
}

pub(crate) fn lineage_of(node: &mut Description) -> &mut Lineage {
    profile_of(node).lineage.as_mut().expect("every node has a lineage")
}

/// Describes a node that is connected to all running members of its cluster.
pub(crate) fn describe(world: &World, at: usize, mut lineage: Lineage) -> Description {
    let node = world.nodes[at];
    let mut profile = Profile { peers: addresses(node.peers), ..Profile::default() };
    let node_state = if node.stage == Stage::Empty {
        NodeState::Empty { founders: profile.peers.clone(), has_waited: true, contact: None }
    } else {
        let index = world.cluster_at(at);
        let cluster = world.clusters[index];
        let id = |at: usize| replica_id(at, cluster.disks[at]);
        let voter = |at| Member {
            id: id(at),
            addresses: vec![address(at)],
            keys: vec![key(at, cluster.disks[at])],
        };
        let membership = Membership::majority(cluster.voters.iter().map(voter).collect());

        let source = source(cluster.origin);
        profile.origin = Some(profile::Origin { founded_at: node.cluster.into(), source });
        profile.incarnation = Some(incarnation(at, world.processes[at].boot));
        profile.is_unstarted = node.stage == Stage::Unstarted;
        profile.connected = world.running(index).minus(Set::of(at)).iter().map(id).collect();
        lineage.cluster = Some(cluster_id(index));
        NodeState::Member(View {
            cluster: cluster_id(index),
            replica: id(at),
            membership: membership.expect("the voters are distinct"),
            leader: world.leader(index).map(id),
        })
    };

    Description {
        process: at as u64,
        key: key(at, node.disk),
        codec: String::new(),
        is_host: false,
        node_state,
        profile: Some(Profile { lineage: Some(lineage), ..profile }),
    }
}

fn source(origin: Origin) -> Source {
    match origin {
        Origin::Unused | Origin::Founded => Source::Empty,
        Origin::Recovered => Source::Survivor,
        Origin::Restored(backup) => Source::Backup {
            cluster: cluster_id(backup.cluster.into()),
            last: Slot::new(1 + u64::from(backup.is_later)),
        },
    }
}
