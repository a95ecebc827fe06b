//! Keeps a feed's history as long as the log, and measures it (protocol/reads.md, "Change feeds").
//!
//! The log does not show which commands were duplicates or failed, nor their level, and a restart
//! recalls that only for recent slots. So a replica asks its peers for the rest. It cannot wait for a
//! consumer to ask: after a rollout, no peer would know either.

use core::any::Any;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use parking_lot::Mutex;
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use paxos_core::pacing::Backoff;
use paxos_env::time;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::serve::may_serve;
use super::wire;
use crate::equal_states::visibility::Use;
use crate::low_level::node::access::NodeAccess;
use crate::runtime::switch::CallError;
use crate::service::control::calls;
use crate::service::groups::Groups;
use crate::service::routing::versions::LogId;
use crate::service::routing::{MAIN_GROUP, Routing};
use crate::types::metrics::Page;

/// The pauses between two rounds. The first are short, because a rollout stops the next node as soon
/// as this one is ready. The longest is how late the metric notices a trim.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// How long one peer or one log may delay a round. A thin link carries an excerpt in that time.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The history of a host's feeds.
#[derive(Default)]
pub(in crate::service::routing) struct History {
    /// Notified when the main group gets a feed.
    pub(super) is_served: Notify,
    reach: Mutex<Reach>,
}

/// How far back all local replicas can resume a feed.
#[derive(Clone, Copy, Default)]
enum Reach {
    /// No feed is served, or the first round has yet to end.
    #[default]
    Unknown,
    /// To the first slots of their logs.
    Whole,
    /// To this time since 1970.
    Since(Duration),
}

/// What the rounds remember about one replica.
#[derive(Default)]
struct Notes {
    /// The hosts that have no more to tell. They could learn more only from those that we ask too.
    exhausted: BTreeSet<ReplicaId>,
    /// The slot after which the history began when it was last dated, and that time since 1970.
    beginning: Option<(Slot, Duration)>,
}

fn wall_time() -> Duration {
    time::system_now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Notes {
    /// Asks the peers for what the replica lacks. One that cannot answer is asked in the next round.
    async fn recall(&mut self, groups: &Groups, group: GroupId, access: &NodeAccess) {
        let unapplied = access.unapplied();
        if unapplied.last_lacking().is_none() {
            return;
        }

        let switch = &groups.host.resources().switch;
        let log = LogId::of(groups, group);
        let hosts: Vec<_> = access.membership().members().map(|it| access.host_of(it.id)).collect();
        for host in hosts.into_iter().filter(|host| *host != groups.host.id()) {
            while !self.exhausted.contains(&host)
                && let Some(through) = unapplied.last_lacking()
            {
                let end = log.position(groups.host.cluster(), through.next());
                let request = wire::encode_call(group, Some(end), None);
                let reply = calls::call(switch, host, calls::FEED_HISTORY, request, STEP_TIMEOUT);
                let excerpt = match reply.await {
                    Ok(reply) => postcard::from_bytes(&reply).unwrap_or(None),
                    // The reply is too large for the link, and would be again.
                    Err(CallError::Failed(_)) => None,
                    Err(_) => break,
                };
                if !excerpt.is_some_and(|excerpt| unapplied.extend(excerpt)) {
                    self.exhausted.insert(host);
                }
            }
        }
    }

    /// Finds the time at which the replica's history begins. It reads the log only if that has moved.
    async fn date(&mut self, access: &NodeAccess) {
        let after = access.unapplied().complete_after();
        if after != self.beginning.map_or(Slot::ZERO, |(slot, _)| slot)
            && let Ok(Ok(clock)) = timeout(STEP_TIMEOUT, access.first_clock(after.next())).await
        {
            // Without a command, all that is certain is that a consumer which is current can resume.
            let time = clock.map_or_else(wall_time, |clock| Duration::from_millis(clock.millis()));
            self.beginning = (after > Slot::ZERO).then_some((after, time));
        }
    }
}

impl Routing {
    /// Runs until it is cancelled, and does nothing on a host without a feed.
    pub(crate) async fn keep_feed_history(self: Arc<Self>, groups: Arc<Groups>) {
        if groups.kinds.feeds.is_empty() {
            self.feed_history.is_served.notified().await;
        }

        let mut notes = BTreeMap::<GroupId, Notes>::new();
        let mut pauses = PAUSES;
        loop {
            let replicas = self.replicas_with_feeds(&groups);
            notes.retain(|group, _| replicas.contains_key(group));
            for (group, access) in &replicas {
                notes.entry(*group).or_default().recall(&groups, *group, access).await;
            }
            for (group, access) in replicas {
                notes.entry(group).or_default().date(&access).await;
            }

            let latest = notes.values().filter_map(|it| it.beginning).map(|(_, time)| time).max();
            *self.feed_history.reach.lock() = latest.map_or(Reach::Whole, Reach::Since);
            sleep(pauses.next_pause()).await;
        }
    }

    fn replicas_with_feeds(&self, groups: &Groups) -> BTreeMap<GroupId, NodeAccess> {
        let has_main_feed = self.main_feed.lock().is_some();
        let main = groups.running(MAIN_GROUP).filter(|_| has_main_feed);
        let created = groups.replicas().into_iter().filter_map(|(group, node)| {
            let node = node?.ok()?;
            let has_feed = groups.kinds.feeds.contains_key(&(&*node as &dyn Any).type_id());
            has_feed.then_some((group, node))
        });
        let all = created.chain(main.map(|node| (MAIN_GROUP, node)));
        all.map(|(group, node)| (group, node.access())).collect()
    }

    pub(crate) fn feed_metrics(&self) -> Page {
        let mut page = Page::default();
        let reach = *self.feed_history.reach.lock();
        let seconds = match reach {
            Reach::Unknown => return page,
            Reach::Whole => "+Inf".to_owned(),
            Reach::Since(time) => wall_time().saturating_sub(time).as_secs().to_string(),
        };
        let help = "How long a consumer may have been away, and still resume any feed here.";
        page.gauge("paxos_feed_history_seconds", help, seconds);
        page
    }
}

/// Answers a peer's request for the facts before a position. `None` tells it to ask again later.
pub(crate) fn answer_history_call(groups: &Groups, request: &[u8]) -> Option<Bytes> {
    let (group, (Some(end), None)) = wire::decode_call(request)? else { return None };
    let through = end.slot.previous();
    let access = groups.running(group)?.access();

    // The outcomes leave only when a page with them could.
    let is_shown = end == LogId::of(groups, group).position(groups.host.cluster(), end.slot)
        && may_serve(&access)
        && access.applied() >= through
        && access.shows(Use::Page, through);
    let excerpt = is_shown.then(|| access.unapplied().excerpt(through))?;
    Some(postcard::to_vec(&excerpt).expect("numbers encode").into())
}
