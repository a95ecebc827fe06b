//! A remote client that keeps a copy of a table with a watch, and compares it with the reference.
//!
//! After each update, the copy must have exactly the rows that the commands before the watch's position
//! have written. A later read says which commands those were. The rows have all sizes, so some need pages.

use core::time::Duration;
use std::collections::BTreeMap;

use tokio::time::{sleep, timeout};

use super::app::Followed;
use super::app::sized::Reference;
use super::checks::recorder::{FOUNDING, Head, STEP};
use super::clients::{connect, groups_of};
use super::follower::{CATCH_UP_TIMEOUT, MISSES_MAX, PAUSE_MAX, POLL_TIMEOUT};
use super::outcome::Check;
use super::site::Site;
use crate::low_level::node::FeedPosition;
use crate::sim::{Rng, digest_of};
use crate::tables::Watch;
use crate::types::error::StreamEnd;

struct Cache {
    watch: Watch<String, String>,
    rows: BTreeMap<String, String>,
    /// The positions and digests of the copies that have yet to be compared, oldest first.
    seen: Vec<(FeedPosition, u64)>,
}

impl Cache {
    /// Takes updates until the watch has reached `target`, and cancels its calls often.
    async fn catch_up(&mut self, site: &Site, target: FeedPosition) -> Result<(), StreamEnd> {
        while self.watch.position().is_none_or(|own| !own.has_log_of(target) || own < target) {
            let before = self.watch.position();
            if let Ok(update) = timeout(POLL_TIMEOUT, self.watch.next()).await {
                update?.apply_to(&mut self.rows);
            }

            let Some(own) = self.watch.position().filter(|own| Some(*own) != before) else {
                continue;
            };
            if let Some(before) = before.filter(|before| before.has_log_of(own) && own < *before) {
                let detail = format!("from {before} to {own}");
                site.check(Err(Check::Feeds.broken("a watch goes back in time", detail)));
            }
            self.seen.push((own, digest_of(&self.rows)));
        }
        Ok(())
    }

    /// Compares the copies up to `target`, where the state has the history `head`.
    fn compare(&mut self, site: &Site, head: Head, target: FeedPosition) {
        self.seen.retain(|(position, _)| position.has_log_of(target));
        let count = self.seen.partition_point(|(position, _)| *position <= target);
        // The operator has then given up commands that were answered.
        let may_differ = !site.history.borrow().may_skip_answered.is_empty();

        let is_command = |id: &str| id != FOUNDING && !id.starts_with(STEP);
        let mut later: Vec<_> = head.entries().filter(|entry| is_command(&entry.id)).collect();
        let mut reference = Reference::default();
        for (position, digest) in self.seen.drain(..count) {
            while let Some(entry) = later.pop_if(|entry| entry.cx.slot() < position.slot()) {
                reference.write(digest_of(&entry.head));
            }
            if !may_differ && digest != digest_of(&reference.rows()) {
                let detail = format!("at {position}, before {head}");
                site.check(Err(Check::Feeds.broken("a watch differs from the state", detail)));
            }
        }
        site.outcome.borrow_mut().coverage.events += count as u64;
    }
}

/// Watches through one client, until its reads fail or the watch ends.
async fn follow(site: &Site, group: &dyn Followed, mut cache: Cache, rng: &mut Rng) {
    let mut misses = 0;
    loop {
        let (sample, target) = match group.look().await {
            Ok(looked) => looked,
            // The watch must outlive an outage.
            Err(error) if error.is_retryable() && rng.chance(900) => {
                sleep(POLL_TIMEOUT).await;
                continue;
            }
            Err(_) => return,
        };

        let began = site.now();
        match timeout(CATCH_UP_TIMEOUT, cache.catch_up(site, target)).await {
            Ok(Ok(())) => misses = 0,
            Ok(Err(end)) => {
                site.world.record(format_args!("a watch ends: {end}"));
                if matches!(end, StreamEnd::Undecodable { .. }) {
                    site.check(Err(Check::Feeds.broken("a watch ends without a cause", end)));
                }
                return;
            }
            // Unlike the client's reads, the watch has moved to a restored cluster.
            Err(_) if cache.watch.position().is_some_and(|own| own.cluster != target.cluster) => {
                return;
            }
            Err(_) => misses = if site.calm_since() < began { misses + 1 } else { 0 },
        }

        cache.compare(site, sample.head, target);
        if misses == MISSES_MAX {
            let detail = format!("{:?} has not reached {target}", cache.watch);
            site.check(Err(Check::Feeds.broken("a watch stalls while reads succeed", detail)));
        }
        sleep(rng.duration(Duration::ZERO, PAUSE_MAX)).await;
    }
}

/// Watches one group after another. It never returns.
pub(super) async fn run(site: &Site, mut rng: Rng) {
    loop {
        sleep(PAUSE_MAX).await;
        let groups = groups_of(site, site.contact(&mut rng));
        if !groups.is_empty()
            && let Some(client) = connect(site, *rng.pick(&groups), site.client_settings()).await
            && let Some((group, watch)) = client.followed().zip(client.watch_rows())
        {
            let cache = Cache { watch, rows: BTreeMap::new(), seen: Vec::new() };
            follow(site, group, cache, &mut rng).await;
        }
    }
}
