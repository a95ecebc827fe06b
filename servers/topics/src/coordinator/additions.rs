//! Tells the consumer groups about new partitions.
//!
//! # Invariants
//!
//! - A partition is added before the coordinator stores a later join, assignment or commit. So a
//!   member that holds a partition when it is added has a position in its predecessor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use paxos::types::cluster::GroupId;
use tokio::sync::Mutex;

use super::{Active, Addition, Command, Origin};
use crate::broker::Broker;
use crate::kafka::ErrorCode;
use crate::metadata::Topics;
use crate::timeline::Timeline;

/// The most topics that one command names.
const TOPICS_MAX: usize = 1024;

/// How far one leadership has come.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The version of the topics whose partitions are all added.
    version: AtomicU64,
    turn: Mutex<()>,
}

impl Active {
    /// Returns the current topics, once the groups know all their partitions.
    pub(crate) async fn current_topics(&self, broker: &Broker) -> Result<Arc<Topics>, ErrorCode> {
        let topics =
            broker.current_topics().await.ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
        self.add_partitions(broker, &topics).await?;
        Ok(topics)
    }

    pub(super) async fn add_partitions(
        &self,
        broker: &Broker,
        topics: &Topics,
    ) -> Result<(), ErrorCode> {
        let is_done = || self.added.version.load(Ordering::Acquire) >= topics.version();
        if is_done() {
            return Ok(());
        }
        let _turn = self.added.turn.lock().await;
        if is_done() {
            return Ok(());
        }

        let known = self.read_local(|state| state.timelines().clone()).await?;
        for additions in find_additions(broker, topics, &known).chunks(TOPICS_MAX) {
            let mut command = Command::Add(additions.to_vec());
            if !self.supports(&command)? {
                let partitions = additions.iter().flat_map(|addition| &addition.partitions);
                command =
                    Command::Track(partitions.map(|(_, id, timeline)| (*id, *timeline)).collect());
            }
            self.execute(command).await?;
        }
        self.added.version.store(topics.version(), Ordering::Release);
        Ok(())
    }
}

fn find_additions(
    broker: &Broker,
    topics: &Topics,
    known: &BTreeMap<GroupId, Timeline>,
) -> Vec<Addition> {
    // The controller may not have created the group yet.
    let timeline = |group| {
        Timeline::current(broker.host(), group)
            .unwrap_or(Timeline::first(broker.cluster_bits(), group))
    };

    let additions = topics.iter().filter_map(|(name, topic)| {
        let new = (0..).zip(&topic.partitions).filter(|(_, group)| !known.contains_key(group));
        let partitions: Vec<_> =
            new.map(|(index, group)| (index, *group, timeline(*group))).collect();
        let origin = match partitions.len() {
            0 => return None,
            count if count < topic.partitions.len() => Origin::Grown,
            _ if topics.deleted_in(name) > 0 => Origin::Recreated,
            _ => Origin::Created,
        };
        Some(Addition { topic: name.to_owned(), origin, partitions })
    });
    additions.collect()
}
