//! The choice of a topic's leaders.

use paxos::types::cluster::{GroupId, ReplicaId};
use topics::broker::spread_leaders;

/// Returns the leaders of partitions whose ids all select their first replica.
fn leaders<const N: usize>(replicas: &[[u16; N]]) -> Vec<u16> {
    let groups = (0..).step_by(N).map(GroupId::new);
    let replicas = replicas.iter().map(|brokers| brokers.map(ReplicaId::new).to_vec());
    let layout: Vec<_> = groups.zip(replicas).collect();
    spread_leaders(&layout).into_iter().map(ReplicaId::number).collect()
}

#[test]
fn six_brokers_lead_equal_shares() {
    let mut leaders = leaders(&[[1, 2, 4], [2, 3, 5], [1, 3, 6]].repeat(4));
    leaders.sort_unstable();
    assert_eq!(leaders, [1, 1, 2, 2, 3, 3, 4, 4, 5, 5, 6, 6]);
}

#[test]
fn leaders_move_through_other_brokers_but_only_if_that_helps() {
    assert_eq!(leaders(&[[1, 2], [1, 2], [2, 3]]), [2, 1, 3]);
    assert_eq!(leaders(&[[1, 2], [2, 3]]), [1, 2]);
}
