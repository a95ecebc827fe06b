//! Spreads the leaders of each topic over the brokers.
//!
//! Every broker computes the same choices from the catalog, and tells only its own replicas. The
//! library moves the leaders, and passes over a choice that is down, draining or unfit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use paxos::low_level::node::Node;
use paxos::types::cluster::{GroupId, ReplicaId};
use tokio::time::sleep;

use super::Broker;
use crate::partition::Partition;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The partitions of a topic, each with the brokers of its replicas in ascending order.
type Layout = [(GroupId, Vec<ReplicaId>)];

/// Returns a leader for each partition, as evenly spread as the replicas allow.
pub fn spread_leaders(layout: &Layout) -> Vec<ReplicaId> {
    // The library's own choices spread all topics together, so as many as possible are kept.
    let by_id =
        |(group, brokers): &(GroupId, Vec<_>)| brokers[group.number() as usize % brokers.len()];
    let mut leaders: Vec<_> = layout.iter().map(by_id).collect();

    loop {
        let mut led = BTreeMap::<_, Vec<_>>::new();
        for (index, leader) in leaders.iter().enumerate() {
            led.entry(*leader).or_default().push(index);
        }

        // Each chain lowers the sum of the squared counts, so the loop ends.
        let chain = led.keys().find_map(|source| find_chain(layout, &led, *source));
        let Some(chain) = chain else { return leaders };
        for (index, leader) in chain {
            leaders[index] = leader;
        }
    }
}

/// Returns the fewest changes that pass one leadership from `source` to a broker with two fewer.
fn find_chain(
    layout: &Layout,
    led: &BTreeMap<ReplicaId, Vec<usize>>,
    source: ReplicaId,
) -> Option<Vec<(usize, ReplicaId)>> {
    let led_by = |broker| led.get(&broker).map_or(&[][..], Vec::as_slice);
    let mut visited = vec![source];
    let mut queue = VecDeque::from([(source, Vec::new())]);

    while let Some((broker, chain)) = queue.pop_front() {
        if led_by(broker).len() + 1 < led_by(source).len() {
            return Some(chain);
        }
        for &index in led_by(broker) {
            for &next in &layout[index].1 {
                if !visited.contains(&next) {
                    visited.push(next);
                    queue.push_back((next, [&chain[..], &[(index, next)]].concat()));
                }
            }
        }
    }
    None
}

/// A partition's preferred leader, and the local replica that has been told.
struct Choice {
    leader: ReplicaId,
    told: Weak<Node<Partition>>,
}

fn choose(
    layouts: &[Box<Layout>],
    mut old: BTreeMap<GroupId, Choice>,
) -> BTreeMap<GroupId, Choice> {
    let leaders = layouts.iter().flat_map(|layout| layout.iter().zip(spread_leaders(layout)));
    let choices = leaders.map(|((group, _), leader)| {
        let unchanged = old.remove(group).filter(|choice| choice.leader == leader);
        (*group, unchanged.unwrap_or(Choice { leader, told: Weak::new() }))
    });
    choices.collect()
}

impl Broker {
    pub(super) async fn balance_leaders(self) {
        let mut planned = Vec::new();
        let mut choices = BTreeMap::new();
        loop {
            let layouts = self.layouts();
            if layouts != planned {
                planned.clone_from(&layouts);
                // A topic may have thousands of partitions.
                choices =
                    self.partitions().disk.lookups.run(move || choose(&layouts, choices)).await;
            }

            // Telling a replica wakes it, so each hears a choice once.
            for (group, Choice { leader, told }) in &mut choices {
                if let Some(node) = self.host().running_node::<Partition>(*group)
                    && !told.ptr_eq(&Arc::downgrade(&node))
                {
                    node.prefer_leader(Some(*leader));
                    *told = Arc::downgrade(&node);
                }
            }
            sleep(ROUND_INTERVAL).await;
        }
    }

    /// Returns the layout that each topic has after the running moves, if all its groups exist.
    fn layouts(&self) -> Vec<Box<Layout>> {
        let place = |group: &GroupId| {
            let placement = self.host().placement(*group)?;
            (!placement.target.is_empty()).then_some((placement.group, placement.target))
        };
        let topics = self.topics();
        topics
            .iter()
            .filter_map(|(_, topic)| topic.partitions.iter().map(place).collect())
            .collect()
    }
}
