//! A member of a consumer group.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kafka::{ByTopic, assigned_partitions, subscribed_topics};

/// The estimated memory of a member, apart from its strings and metadata.
const MEMBER_BYTES: usize = 1024;

/// The member that a request claims to come from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Caller {
    /// The id that the coordinator gave it.
    pub member_id: String,
    /// The lasting name of a static member.
    pub instance_id: Option<String>,
    /// The generation that it last joined.
    pub generation: i32,
}

/// What a member says about itself when it joins.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Profile {
    /// The lasting name of a static member.
    pub instance_id: Option<String>,
    /// The client's name, for operators.
    pub client_id: String,
    /// The client's IP address, for operators.
    pub client_host: String,
    /// How long it may be silent.
    pub session_timeout_ms: u32,
    /// How long it may take to rejoin.
    pub rebalance_timeout_ms: u32,
    /// Its assignors in order of preference, each with its metadata.
    pub protocols: Vec<(String, Bytes)>,
}

impl Profile {
    pub(super) fn protocol_names(&self) -> impl Iterator<Item = &str> {
        self.protocols.iter().map(|(name, _)| name.as_str())
    }

    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }

    /// Compares assignors and topics. The rest of a consumer's metadata changes when it restarts.
    pub(super) fn has_subscription_of(&self, other: &Self, protocol: &str) -> bool {
        self.protocol_names().eq(other.protocol_names())
            && self.topics(protocol) == other.topics(protocol)
    }

    pub(super) fn topics(&self, protocol: &str) -> Option<BTreeSet<String>> {
        subscribed_topics(self.metadata(protocol)?.clone()).ok().map(BTreeSet::from_iter)
    }

    pub(super) fn bytes(&self) -> usize {
        let protocols = self.protocols.iter().map(|(name, metadata)| name.len() + metadata.len());
        let instance_id = self.instance_id.as_ref().map_or(0, String::len);
        MEMBER_BYTES + self.client_id.len() + instance_id + protocols.sum::<usize>()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) profile: Profile,
    /// Whether it has asked to be in the next generation.
    pub(super) has_joined: bool,
    /// Its share in the current generation, once the leader has sent that.
    pub(super) assignment: Option<Bytes>,
}

impl Member {
    /// Returns its partitions, or `None` while it waits for them or if it is no consumer.
    pub(super) fn partitions(&self) -> Option<Vec<ByTopic<i32>>> {
        assigned_partitions(self.assignment.clone()?).ok()
    }

    pub(super) fn bytes(&self) -> usize {
        self.profile.bytes() + self.assignment.as_ref().map_or(0, Bytes::len)
    }
}
