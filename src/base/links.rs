//! What a host knows of the links between all hosts. Does no I/O.
//!
//! Each host lists its working links in its heartbeats (rule E17). A host thus knows its own links
//! and those of its neighbours, but none between two hosts that it does not reach.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use paxos_core::quorum::VoterSet;

/// A link that works in both directions.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Link {
    pub(crate) to: ReplicaId,
    /// A new link has none yet.
    pub(crate) round_trip: Option<LinkTime>,
}

/// The round trip of a link.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct LinkTime {
    /// Follows only lasting changes.
    pub(crate) settled: Duration,
    /// The moving average of about eight samples.
    pub(crate) recent: Duration,
}

/// The working links of each host that has listed them.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Links(BTreeMap<ReplicaId, Arc<[Link]>>);

impl FromIterator<(ReplicaId, Arc<[Link]>)> for Links {
    fn from_iter<I: IntoIterator<Item = (ReplicaId, Arc<[Link]>)>>(lists: I) -> Self {
        Self(lists.into_iter().collect())
    }
}

impl Links {
    /// Returns the working links of a host, if it has listed them.
    pub(crate) fn of(&self, host: ReplicaId) -> Option<&[Link]> {
        self.0.get(&host).map(|links| &**links)
    }

    /// Returns whether two hosts reach each other, or `None` if neither has listed its links. A link
    /// that either end misses is broken.
    pub(crate) fn works(&self, one: ReplicaId, other: ReplicaId) -> Option<bool> {
        if one == other {
            return Some(true);
        }
        self.ends(one, other).map(|link| link.is_some()).min()
    }

    /// Returns the recent round trip of a working link.
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only surveys show it"))]
    pub(crate) fn round_trip(&self, one: ReplicaId, other: ReplicaId) -> Option<Duration> {
        self.time(one, other).map(|time| time.recent)
    }

    /// Returns the figures of a working link. Both ends get the same result.
    pub(crate) fn time(&self, one: ReplicaId, other: ReplicaId) -> Option<LinkTime> {
        if one == other {
            return Some(LinkTime::default());
        }
        self.ends(one, other).map(|link| link?.round_trip).min()?
    }

    /// Returns what each end that has listed its links says of this one.
    fn ends(&self, one: ReplicaId, other: ReplicaId) -> impl Iterator<Item = Option<&Link>> {
        let ends = [(one, other), (other, one)].into_iter();
        ends.filter_map(|(from, to)| Some(self.of(from)?.iter().find(|link| link.to == to)))
    }
}

/// Returns the shortest time in which a quorum answers. `time_of` gives each voter's, if it answers.
pub(crate) fn quorum_time(
    membership: &Membership,
    is_quorum: impl Fn(VoterSet) -> bool,
    time_of: impl Fn(ReplicaId) -> Option<Duration>,
) -> Option<Duration> {
    let mut shortest = None;
    for limit in membership.voters().iter().filter_map(|voter| time_of(voter.id)) {
        let is_in_time = |id| time_of(id).is_some_and(|time| time <= limit);
        if shortest.is_none_or(|known| limit < known)
            && is_quorum(membership.voters_where(is_in_time))
        {
            shortest = Some(limit);
        }
    }
    shortest
}
