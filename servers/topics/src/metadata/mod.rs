//! The state of the main group: topics, their settings, and producer ids.
//!
//! # Invariants
//!
//! - A group id is given to one partition, once. A recreated topic gets new ones.
//! - Producer ids only grow, and differ from those of the cluster that this one was restored from.

pub mod config;
mod epochs;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use paxos::types::cluster::GroupId;
use paxos::{App, Context};
use serde::{Deserialize, Serialize};

pub use self::epochs::{Epoch, Epochs};
pub use self::topics::{Change, NAME_BYTES_MAX, Topic, Topics, check_name};
use crate::kafka::ErrorCode;
use crate::timeline::Timeline;

/// The level from which partitions have leader epochs, and topics can be deleted by id.
pub(crate) const EPOCHS_LEVEL: u32 = 1;
/// The low bits of a producer id, which come from the cluster's id.
const CLUSTER_BITS: u32 = 20;
/// The latest time that a producer id follows. It leaves half of the ids for counting.
const MILLIS_MAX: i64 = 1 << 42;

/// Returns the lowest producer id that can be allocated at this log time.
pub(crate) fn first_producer_at(millis: u64) -> i64 {
    i64::try_from(millis).unwrap_or(MILLIS_MAX).min(MILLIS_MAX) << CLUSTER_BITS
}

/// The version of a command, of the state, or of a broker's gossip.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub enum Format {
    /// The first one.
    #[default]
    V1,
}

/// An error for a client, with its explanation.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Refusal {
    /// Kafka's code.
    pub code: ErrorCode,
    /// What is wrong, and what to do.
    pub message: String,
}

/// Returns a [`Refusal`] as an error.
pub(crate) fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal { code, message: message.into() })
}

/// A command of the main group.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Command {
    /// Its version.
    pub format: Format,
    /// The id of the proposer's cluster, which a restore or a forced recovery changes.
    pub cluster: u128,
    /// A version of the topics such that no broker still serves clients from an older one.
    pub settled_version: u64,
    /// What to do.
    pub action: Action,
}

/// The effect of a [`Command`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Action {
    /// Changes the named topic.
    Change(String, Change),
    /// Allocates a producer id.
    AddProducer,
    /// Gives partitions an epoch for their timeline, unless they have one.
    BeginEpochs(BTreeMap<GroupId, Timeline>),
}

/// The replicated state.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Metadata {
    format: Format,
    /// The cluster of the last command, as text.
    cluster: Option<String>,
    last_producer: i64,
    topics: Arc<Topics>,
}

impl Metadata {
    /// Returns a copy of the topics that later commands do not affect.
    pub fn topics(&self) -> Arc<Topics> {
        Arc::clone(&self.topics)
    }

    fn begin_epochs(&mut self, timelines: &BTreeMap<GroupId, Timeline>, cx: &Context) {
        if cx.level() >= EPOCHS_LEVEL && !timelines.is_empty() {
            let now = cx.now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let topics = Arc::make_mut(&mut self.topics);
            topics.begin_epochs(timelines, now.as_millis() as u64, self.last_producer + 1);
        }
    }

    /// A counter alone would repeat the ids that were allocated after a backup. The time prevents
    /// that, and the cluster's bits make it unlikely even if the clocks are wrong.
    fn add_producer(&mut self, cluster: u128, now: SystemTime) {
        let millis = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
        let millis = i64::try_from(millis).unwrap_or(MILLIS_MAX).min(MILLIS_MAX);
        let number = millis.max((self.last_producer >> CLUSTER_BITS) + 1);
        self.last_producer = number << CLUSTER_BITS | (cluster % (1 << CLUSTER_BITS)) as i64;
    }
}

impl App for Metadata {
    type Command = Command;
    /// The newest producer id.
    type Reply = Result<i64, Refusal>;

    fn apply(&mut self, cx: &Context, command: Command) -> Self::Reply {
        let earlier = self.cluster.replace(format!("{:032x}", command.cluster));
        if earlier.is_some() && earlier != self.cluster {
            Arc::make_mut(&mut self.topics).skip_group_ids();
        }

        match command.action {
            Action::Change(name, change) => {
                if self.topics.deleted_in(&name) > command.settled_version
                    && matches!(change, Change::Create { .. })
                {
                    return refuse(
                        ErrorCode::REQUEST_TIMED_OUT,
                        "the topic is still being deleted; try again",
                    );
                }

                let topics = Arc::make_mut(&mut self.topics);
                let added = topics.apply(name, change, self.last_producer + 1)?.map(GroupId::new);
                let timelines = added.map(|group| (group, Timeline::first(command.cluster, group)));
                self.begin_epochs(&timelines.collect(), cx);
            }
            Action::BeginEpochs(timelines) => self.begin_epochs(&timelines, cx),
            Action::AddProducer => self.add_producer(command.cluster, cx.now()),
        }
        Ok(self.last_producer)
    }

    fn level(&self) -> u32 {
        EPOCHS_LEVEL
    }

    fn level_of(command: &Command) -> u32 {
        let is_new = matches!(
            command.action,
            Action::BeginEpochs(_) | Action::Change(_, Change::DeleteById(_))
        );
        if is_new { EPOCHS_LEVEL } else { 0 }
    }

    fn fork(&self) -> Option<Self> {
        Some(self.clone())
    }
}
