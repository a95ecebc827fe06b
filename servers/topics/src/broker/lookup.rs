//! Reads and changes the metadata.
//!
//! # Invariants
//!
//! - The local copy never goes back, and is empty until the broker has caught up.
//! - A topic or a partition is reported as unknown only after a linearizable read.
//! - The copy is used for at most [`LEASE`] after such a read began, and a deleted name is not used
//!   again for longer than that. So once a topic is recreated, no broker serves its predecessor.

use std::sync::Arc;
use std::time::Duration;

use paxos::Consistency;
use paxos::low_level::node::Node;
use paxos::types::cluster::{GroupId, Slot};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Broker;
use crate::kafka::ErrorCode;
use crate::metadata::{Action, Change, Command, Epoch, Format, Metadata, Refusal, Topics, refuse};
use crate::partition::LogConfig;

/// Long enough for an election, and short enough that a client can still ask another broker.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// For this long after a failed read the next ones fail at once, so that a request with many
/// partitions waits only once.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// How long a linearizable read lets the broker serve from its copy. It outlasts an election.
const LEASE: Duration = Duration::from_secs(3);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// A lease, with a margin for clocks that run at different rates.
const SETTLING_TIME: Duration = LEASE.saturating_add(Duration::from_millis(100));

/// What a broker knows about the age of its own copy and of the others'.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    lease_end: Option<Instant>,
    /// When a linearizable read last failed.
    failed_at: Option<Instant>,
    /// The leases of all copies below this version have ended.
    settled_version: u64,
}

impl Broker {
    /// Returns this broker's copy of the topics, which may be old.
    pub fn topics(&self) -> Arc<Topics> {
        Arc::clone(&self.0.topics.borrow())
    }

    /// Watches this broker's copy of the topics.
    pub(crate) fn watch_topics(&self) -> watch::Receiver<Arc<Topics>> {
        self.0.topics.subscribe()
    }

    /// Returns the topics with every change made before the call, or `None` without a quorum.
    pub async fn current_topics(&self) -> Option<Arc<Topics>> {
        if self.0.freshness.lock().failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return None;
        }

        let start = Instant::now();
        let topics = self.read(Consistency::Linearizable).await;

        let mut freshness = self.0.freshness.lock();
        freshness.failed_at = topics.is_none().then(Instant::now);
        if topics.is_some() {
            freshness.lease_end = freshness.lease_end.max(Some(start + LEASE));
        }
        topics
    }

    /// Like [`Broker::current_topics`], with the error for an admin client.
    pub(crate) async fn confirmed_topics(&self) -> Result<Arc<Topics>, Refusal> {
        let message = "this broker does not reach a quorum; try again";
        self.current_topics()
            .await
            .map_or_else(|| refuse(ErrorCode::REQUEST_TIMED_OUT, message), Ok)
    }

    /// Returns the group and the settings of a partition. It waits only if that seems unknown, or
    /// if the lease has ended.
    pub async fn partition(
        &self,
        topic: &str,
        index: i32,
    ) -> Result<(GroupId, LogConfig), ErrorCode> {
        let (group, config, _) = self.partition_with_epoch(topic, index).await?;
        Ok((group, config))
    }

    /// Like [`Broker::partition`], with the leader epoch from the same version of the topics.
    pub(crate) async fn partition_with_epoch(
        &self,
        topic: &str,
        index: i32,
    ) -> Result<(GroupId, LogConfig, Option<Epoch>), ErrorCode> {
        let find = |topics: &Topics| {
            let group = topics.group(topic, index)?;
            let epoch = topics.epochs().last(group);
            Some((group, topics.get(topic)?.log_config(), epoch))
        };
        if self.has_lease()
            && let Some(found) = find(&self.topics())
        {
            return Ok(found);
        }

        let topics = self.current_topics().await.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        find(&topics).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// Changes a topic, or only checks that this is possible. Its groups follow in the background.
    pub async fn change(
        &self,
        topic: &str,
        change: Change,
        only_checks: bool,
    ) -> Result<(), Refusal> {
        let topics = self.confirmed_topics().await?;
        let added = topics.check(topic, &change)?;
        if let Some(shortage) = self.host().shortage().filter(|_| added > 0) {
            let message = format!("the broker cannot add partitions, because {shortage}");
            return refuse(ErrorCode::KAFKA_STORAGE_ERROR, message);
        }

        if only_checks {
            return Ok(());
        }

        if topics.get(topic).is_none()
            && topics.deleted_in(topic) > self.0.freshness.lock().settled_version
        {
            self.settle().await;
        }
        self.execute(Action::Change(topic.to_owned(), change)).await?;
        self.read(Consistency::AtLeast(Slot::ZERO)).await;
        Ok(())
    }

    /// Waits until each partition of a topic has a leader. Returns false at the deadline.
    pub(crate) async fn wait_for_leaders(&self, topic: &str, deadline: Instant) -> bool {
        let topics = self.topics();
        for group in topics.get(topic).map_or(&[][..], |topic| &topic.partitions) {
            while self.leader(*group).is_none() {
                if Instant::now() >= deadline {
                    return false;
                }
                sleep(POLL_PAUSE).await;
            }
        }
        true
    }

    /// Returns a producer id that no other producer has or had.
    pub(crate) async fn add_producer(&self) -> Result<i64, Refusal> {
        self.execute(Action::AddProducer).await
    }

    /// Returns the current settings of all partitions.
    pub(super) async fn log_configs(self) -> Option<Vec<(GroupId, LogConfig)>> {
        let mut configs = Vec::new();
        for (_, topic) in self.current_topics().await?.iter() {
            let config = topic.log_config();
            configs.extend(topic.partitions.iter().map(|group| (*group, config)));
        }
        Some(configs)
    }

    /// Updates the local copy after each command.
    pub(super) async fn follow_metadata(self) {
        loop {
            if let Some(mut commands) = self.0.metadata.node().map(Node::commands)
                && self.read(Consistency::Linearizable).await.is_some()
            {
                // The stream ends when a snapshot replaces the state.
                while commands.next().await.is_ok() {
                    self.read(Consistency::AtLeast(Slot::ZERO)).await;
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn renew_lease(self) {
        loop {
            self.current_topics().await;
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// Lets a name that was deleted long ago be used without a wait.
    pub(super) async fn keep_settling(self) {
        loop {
            self.settle().await;
        }
    }

    /// Waits until no broker serves from a copy that is older than this broker's is now.
    async fn settle(&self) {
        let version = self.topics().version();
        sleep(SETTLING_TIME).await;

        let mut freshness = self.0.freshness.lock();
        freshness.settled_version = freshness.settled_version.max(version);
    }

    pub(super) fn has_lease(&self) -> bool {
        self.0.freshness.lock().lease_end > Some(Instant::now())
    }

    pub(super) async fn execute(&self, action: Action) -> Result<i64, Refusal> {
        let Some(cluster) = self.0.metadata.cluster() else {
            return refuse(ErrorCode::REQUEST_TIMED_OUT, "this broker has not joined its cluster");
        };

        let settled_version = self.0.freshness.lock().settled_version;
        let command =
            Command { format: Format::V1, cluster: cluster.bits(), settled_version, action };
        let outcome = Box::pin(self.0.metadata.execute(command)).await;
        outcome.unwrap_or_else(|error| refuse(ErrorCode::REQUEST_TIMED_OUT, error.to_string()))
    }

    async fn read(&self, consistency: Consistency) -> Option<Arc<Topics>> {
        let read = Box::pin(self.0.metadata.read_with(consistency, Metadata::topics));
        let topics = timeout(READ_TIMEOUT, read).await.ok()?.ok()?;

        self.0.topics.send_if_modified(|known| {
            let is_newer = topics.version() > known.version();
            if is_newer {
                *known = Arc::clone(&topics);
            }
            is_newer
        });
        Some(topics)
    }
}
