//! A remote client that follows a change feed, and compares it with the states that it reads.
//!
//! Unless the feed ends with an error, its events between two states must be exactly the commands
//! that the later one has applied since the earlier. A command that fails joins no history, so it
//! must be no event. Each step of a migration changes the history's row, so the feed must end there.

use core::time::Duration;

use paxos_core::ids::Slot;
use tokio::time::{sleep, timeout};

use super::app::{Followed, triggers_bug};
use super::checks::recorder::{FOUNDING, Head};
use super::clients::{connect, groups_of};
use super::outcome::Check;
use super::site::Site;
use crate::low_level::node::{CommandStream, FeedPosition};
use crate::sim::Rng;
use crate::types::error::StreamEnd;

pub(super) const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A call that takes longer is cancelled.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the feed has to reach a state, and for how many states in a row it may fail to.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MISSES_MAX: u32 = 6;

/// What the follower keeps, also when it connects again.
struct Cache {
    /// The last state that the feed was compared with.
    head: Head,
    /// The slots and ids of the events since then.
    events: Vec<(Slot, String)>,
    position: FeedPosition,
}

/// Returns false for an entry that an operator's skip may take back, or that changes no app's rows.
fn is_compared(site: &Site, id: &str) -> bool {
    let may_fail = site.program.has_tables() && triggers_bug(id);
    !(may_fail || id == FOUNDING)
}

impl Cache {
    /// Takes events until the feed has reached `target`, and cancels its calls often.
    async fn catch_up(
        &mut self,
        feed: &mut CommandStream<String>,
        target: FeedPosition,
    ) -> Result<(), StreamEnd> {
        while self.position.slot() < target.slot() {
            if let Ok(event) = timeout(POLL_TIMEOUT, feed.next()).await {
                let event = event?;
                self.events.push((event.slot, event.command));
            }
            self.position = feed.position();
        }
        Ok(())
    }

    fn compare(&mut self, site: &Site, head: Head, target: FeedPosition) {
        let since = self.head.last().map_or_default(|entry| entry.cx.slot());
        let entries = head.entries().take_while(|entry| entry.cx.slot() > since);
        let mut applied: Vec<_> =
            entries.map(|entry| (entry.cx.slot(), entry.id.clone())).collect();
        applied.reverse();
        applied.retain(|(_, id)| is_compared(site, id));

        let count = self.events.partition_point(|(slot, _)| *slot < target.slot());
        let events: Vec<_> =
            self.events.drain(..count).filter(|(_, id)| is_compared(site, id)).collect();
        if events != applied {
            let detail = format!("after {}, it has {events:?} instead of {applied:?}", self.head);
            site.check(Err(Check::Feeds.broken("a feed differs from the state", detail)));
        }
        site.outcome.borrow_mut().coverage.events += events.len() as u64;
        self.head = head;
    }
}

/// Follows through one client, until that fails or the feed ends.
async fn follow(site: &Site, group: &dyn Followed, kept: &mut Option<Cache>, rng: &mut Rng) {
    let mut feed = None;
    let mut misses = 0;
    while let Ok((sample, target)) = group.look().await {
        let began = site.now();
        let new = || Cache { head: sample.head, events: Vec::new(), position: target };
        let cache = kept.get_or_insert_with(new);
        let stream = feed.get_or_insert_with(|| group.follow(cache.position));

        // A position of another log must end the feed, however its slot compares.
        let is_same_log = cache.position.has_log_of(target);
        let goal = if is_same_log { target } else { target.at(Slot::MAX, 0) };
        match timeout(CATCH_UP_TIMEOUT, cache.catch_up(stream, goal)).await {
            Ok(Ok(())) => {
                cache.compare(site, sample.head, target);
                misses = 0;
            }
            Ok(Err(end)) => {
                site.world.record(format_args!("a feed ends: {end}"));
                let is_wrong =
                    end == StreamEnd::OtherLog && is_same_log && !has_moved(group, target).await;
                if is_wrong || matches!(end, StreamEnd::Undecodable { .. }) {
                    site.check(Err(Check::Feeds.broken("a feed ends without a cause", end)));
                }
                *kept = None;
                return;
            }
            Err(_) => misses = if site.calm_since() < began { misses + 1 } else { 0 },
        }

        if misses == MISSES_MAX {
            let detail = format!("it is at {}, and the state at {target}", cache.position);
            site.check(Err(Check::Feeds.broken("a feed stalls while reads succeed", detail)));
        }
        if rng.chance(200) {
            feed = None;
        }
        sleep(rng.duration(Duration::ZERO, PAUSE_MAX)).await;
    }
}

/// Returns false if the group is known to still have the log of `position`.
async fn has_moved(group: &dyn Followed, position: FeedPosition) -> bool {
    !group.look().await.is_ok_and(|(_, now)| now.has_log_of(position))
}

/// Follows one group after another. It never returns.
pub(super) async fn run(site: &Site, mut rng: Rng) {
    let mut followed = None;
    let mut cache = None;
    loop {
        sleep(PAUSE_MAX).await;
        let groups = groups_of(site, site.contact(&mut rng));
        if !groups.is_empty()
            && (cache.is_none() || followed.is_none_or(|id| !groups.contains(&id)))
        {
            followed = Some(*rng.pick(&groups));
            cache = None;
        }

        if let Some(group) = followed
            && let Some(client) = connect(site, group, site.client_settings()).await
            && let Some(group) = client.followed()
        {
            follow(site, group, &mut cache, &mut rng).await;
        }
    }
}
