//! Finds a cut: a slot of each group, such that all logs ended there at one instant. Rule B14.
//!
//! The leaders hold their proposals for one round of calls, and then keep the states of those slots.
//! An attempt fails if anything has moved in between, so no timer here affects safety.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use paxos_core::value::Level;
use tokio::time::{Instant, sleep, timeout};

use super::calls::{Call, ask, ask_if_known};
use super::leaders::SILENCE_MAX;
use super::{GROUP_ZERO, text};
use crate::runtime::mailbox::cuts::LogEnd;
use crate::service::groups::{GroupSpec, Groups};

/// The longest that requests wait if this host dies during a hold, unless the hosts are slow to answer.
const HOLD_LIMIT: Duration = Duration::from_millis(500);
/// Elections and changes of members spoil an attempt. Those after a host's failure end within this time.
const PATIENCE: Duration = Duration::from_secs(30);
/// Lets the requests that an attempt has held get through before the next.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);
/// A new group has no leader at first, so with steady creations no attempt would succeed. They then pause
/// for at most this long, in which the newest groups elect their leaders.
const CREATION_PAUSE: Duration = Duration::from_secs(2);

/// What the catalog and group 0 say at one time.
pub(super) struct Listing {
    pub(super) specs: Vec<GroupSpec>,
    pub(super) retired: Vec<(GroupId, Option<GroupId>)>,
    pub(super) level: Level,
}

impl Listing {
    pub(super) async fn current(groups: &Arc<Groups>) -> Result<Self, String> {
        groups.refresh().await.map_err(text)?;
        let level = groups.hosts.level();
        let catalog = groups.catalog();
        Ok(Self { specs: catalog.specs(), retired: catalog.retired_ids(), level })
    }

    fn groups(&self) -> impl Iterator<Item = GroupId> {
        [GROUP_ZERO].into_iter().chain(self.specs.iter().map(|spec| spec.group))
    }
}

pub(super) struct Cut {
    pub(super) id: u64,
    pub(super) listing: Listing,
    /// The host that keeps each group's state, and its slot.
    pub(super) kept: BTreeMap<GroupId, (ReplicaId, Slot)>,
    hosts: Vec<ReplicaId>,
}

/// What a search for a cut has found.
pub(super) enum Found {
    Cut(Cut),
    /// There are no created groups, so any state of group 0 will do.
    NoGroups,
    /// This host runs release 0.1.9, and leads a group as far as anyone can tell.
    EarlierRelease(ReplicaId),
}

pub(super) async fn find(groups: &Arc<Groups>) -> Result<Found, String> {
    let began = Instant::now();
    let mut search = Search { groups, limit: HOLD_LIMIT, ids: None, paused_at: None };
    loop {
        match search.attempt().await {
            Err(cause) if began.elapsed() < PATIENCE => {
                tracing::debug!(cause, "cannot take all groups at one instant yet");
                sleep(ATTEMPT_PAUSE).await;
            }
            found => {
                if search.paused_at.is_some() {
                    search.pause_creations(Duration::ZERO).await;
                }
                return found
                    .map_err(|cause| format!("cannot take all groups at one instant: {cause}"));
            }
        }
    }
}

struct Search<'a> {
    groups: &'a Arc<Groups>,
    /// The limit of the next hold.
    limit: Duration,
    /// The number of groups that had ever been created at the last attempt.
    ids: Option<usize>,
    paused_at: Option<Instant>,
}

fn leaderless(group: GroupId) -> String {
    format!("{group} has no leader with a quorum")
}

impl Search<'_> {
    async fn attempt(&mut self) -> Result<Found, String> {
        let listing = Listing::current(self.groups).await?;
        if listing.specs.is_empty() {
            return Ok(Found::NoGroups);
        }

        let ids = listing.specs.len() + listing.retired.len();
        let has_grown = self.ids.replace(ids).is_some_and(|before| before < ids);
        // Creations get as long between the pauses, in case another cause spoils the attempts.
        if has_grown && self.paused_at.is_none_or(|at| at.elapsed() >= CREATION_PAUSE * 2) {
            self.paused_at = Some(Instant::now());
            self.pause_creations(CREATION_PAUSE).await;
        }

        // Nothing is held for an attempt that is bound to fail.
        let (leaders, earlier) = self.find_leaders().await;
        if let Some(group) = listing.groups().find(|group| !leaders.contains_key(group)) {
            return earlier.map(Found::EarlierRelease).ok_or_else(|| leaderless(group));
        }

        let id = paxos_env::random::next_u64();
        let hosts: BTreeSet<_> = leaders.into_values().map(|(_, host)| host).collect();
        let mut cut = Cut { id, listing, kept: BTreeMap::new(), hosts: Vec::from_iter(hosts) };
        if let Err(cause) = self.hold_and_keep(&mut cut).await {
            cut.end(self.groups).await;
            return Err(cause);
        }
        Ok(Found::Cut(cut))
    }

    /// A host that misses this only makes further attempts fail.
    async fn pause_creations(&self, limit: Duration) {
        let hosts: Vec<_> = self.groups.hosts.membership().members().map(|host| host.id).collect();
        let pause = |host| timeout(HOLD_LIMIT, ask(self.groups, host, Call::PauseCreations(limit)));
        join_all(hosts.into_iter().map(pause)).await;
    }

    /// Returns each group's newest leader with its round, and a host that does not know the question.
    async fn find_leaders(&self) -> (BTreeMap<GroupId, (u64, ReplicaId)>, Option<ReplicaId>) {
        let members = self.groups.hosts.membership();
        let patience = self.groups.hosts.request_timeout();
        let ask_host = async |host| {
            (host, timeout(patience, ask_if_known(self.groups, host, Call::Leaders)).await)
        };
        let hosts: Vec<_> = members.members().map(|member| member.id).collect();

        let mut leaders = BTreeMap::new();
        let mut earlier = None;
        for (host, answer) in join_all(hosts.into_iter().map(ask_host)).await {
            // A host that is down matters only if some group has no other leader.
            let Ok(Ok(answer)) = answer else { continue };
            let Some(answer) = answer else {
                earlier = Some(host);
                continue;
            };
            for (group, round) in
                postcard::from_bytes::<Vec<(GroupId, u64)>>(&answer).unwrap_or_default()
            {
                let newest = leaders.entry(group).or_insert((round, host));
                *newest = (round, host).max(*newest);
            }
        }
        (leaders, earlier)
    }

    async fn hold_and_keep(&mut self, cut: &mut Cut) -> Result<(), String> {
        let groups = self.groups;
        let began = Instant::now();
        let holding = cut.hosts.iter().map(|host| hold(groups, *host, cut.id, self.limit));
        let mut ends = BTreeMap::new();
        for (host, of_host) in cut.hosts.iter().zip(try_join_all(holding).await?) {
            for (group, end) in of_host {
                let newest = ends.entry(group).or_insert((*host, end));
                if end.round > newest.1.round {
                    *newest = (*host, end);
                }
            }
        }

        // Group 0 is held too, so this is the catalog of the cut.
        cut.listing = Listing::current(groups).await?;
        self.limit = HOLD_LIMIT.max(began.elapsed() * 2);

        let mut by_host: BTreeMap<_, _> =
            cut.hosts.iter().map(|host| (*host, Vec::new())).collect();
        for group in cut.listing.groups() {
            let (host, end) = *ends.get(&group).ok_or_else(|| leaderless(group))?;
            by_host.entry(host).or_default().push((group, end));
            cut.kept.insert(group, (host, end.slot));
        }

        let id = cut.id;
        let keep = |(host, ends)| ask(groups, host, Call::Keep { cut: id, ends });
        cut.renewed_during(groups, try_join_all(by_host.into_iter().map(keep))).await.map(drop)
    }
}

async fn hold(
    groups: &Groups,
    host: ReplicaId,
    cut: u64,
    limit: Duration,
) -> Result<Vec<(GroupId, LogEnd)>, String> {
    postcard::from_bytes(&ask(groups, host, Call::Hold { cut, limit }).await?).map_err(text)
}

impl Cut {
    /// Has the hosts keep their states for as long as `work` takes.
    pub(super) async fn renewed_during<T>(
        &self,
        groups: &Groups,
        work: impl Future<Output = T>,
    ) -> T {
        let renew = async |host: ReplicaId| {
            loop {
                // A host that has lost its states says so when they are opened.
                let _renewed = ask(groups, host, Call::Renew { cut: self.id }).await;
                sleep(SILENCE_MAX / 6).await;
            }
        };
        tokio::select! {
            biased;
            outcome = work => outcome,
            _ = join_all(self.hosts.iter().copied().map(renew)) => unreachable!("group 0 has a host"),
        }
    }

    /// Ends the holds, and frees the states. A host that misses this does so by itself.
    pub(super) async fn end(&self, groups: &Groups) {
        join_all(self.hosts.iter().map(|host| ask(groups, *host, Call::End { cut: self.id })))
            .await;
    }
}
