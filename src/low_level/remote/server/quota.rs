//! Limits the links and new sessions of remote clients, per key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::GroupId;
use paxos_core::membership::KeyPin;
use paxos_env::time;

use crate::low_level::remote::server::options::ServeOptions;

/// The window of the rate limit on opening sessions.
const MINUTE: Duration = Duration::from_secs(60);
/// The number of groups in which one key may open sessions within a window.
const GROUPS_PER_MINUTE_MAX: usize = 1 << 16;

/// The resources used by the clients of one key.
#[derive(Debug)]
struct KeyUsage {
    links: usize,
    /// The number of attempts to open a session, by group, in the window that began at `since`.
    opened: BTreeMap<GroupId, usize>,
    since: Instant,
}

/// The counters shared by all links of one server.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    by_key: Mutex<BTreeMap<Option<KeyPin>, KeyUsage>>,
    pub(crate) accepted: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) cut: AtomicU64,
    pub(crate) requests: AtomicU64,
}

impl Counts {
    fn by_key(&self) -> MutexGuard<'_, BTreeMap<Option<KeyPin>, KeyUsage>> {
        self.by_key.lock()
    }

    /// Returns the number of open links.
    pub(crate) fn links(&self) -> u64 {
        self.by_key().values().map(|usage| usage.links as u64).sum()
    }

    /// Counts an attempt to open a session, and returns whether it is within the key's rate limit.
    pub(crate) fn may_open(
        &self,
        key: Option<KeyPin>,
        group: GroupId,
        opened_max: usize,
        now: Instant,
    ) -> bool {
        let mut by_key = self.by_key();
        let fresh = KeyUsage { links: 0, opened: BTreeMap::new(), since: now };
        let usage = by_key.entry(key).or_insert(fresh);
        if now.duration_since(usage.since) >= MINUTE {
            usage.opened.clear();
            usage.since = now;
        }
        if usage.opened.len() >= GROUPS_PER_MINUTE_MAX {
            return false;
        }

        let opened = *usage.opened.entry(group).and_modify(|opened| *opened += 1).or_insert(1);
        drop(by_key);

        if opened - 1 == opened_max {
            tracing::warn!(
                sessions_per_minute_max = opened_max,
                "rejecting a client's new sessions as busy; reuse sessions, or raise the limit"
            );
        }
        opened <= opened_max
    }

    /// Stops counting an attempt to open a session that reached no replica.
    pub(crate) fn refund_open(&self, key: Option<KeyPin>, group: GroupId) {
        let mut by_key = self.by_key();
        if let Some(opened) = by_key.get_mut(&key).and_then(|usage| usage.opened.get_mut(&group)) {
            *opened = opened.saturating_sub(1);
        }
    }
}

/// One link's share of the link limits, released on drop.
pub(crate) struct Quota {
    counts: Arc<Counts>,
    key: Option<KeyPin>,
}

impl Quota {
    /// The error names the limit that is reached.
    pub(crate) fn take(
        counts: &Arc<Counts>,
        key: Option<KeyPin>,
        options: &ServeOptions,
    ) -> Result<Self, String> {
        let mut by_key = counts.by_key();
        let now = time::now();
        // Remember a disconnected key until its rate limit window ends.
        by_key.retain(|_, usage| usage.links > 0 || now.duration_since(usage.since) < MINUTE);

        let all: usize = by_key.values().map(|usage| usage.links).sum();
        let usage =
            by_key.entry(key).or_insert(KeyUsage { links: 0, opened: BTreeMap::new(), since: now });
        if all >= options.links_max {
            return Err(format!("all {all} links of `remote.links_max` are in use"));
        }
        if usage.links >= options.links_per_key_max {
            let count = usage.links;
            return Err(format!("one client has all {count} links of `remote.links_per_key_max`"));
        }

        usage.links += 1;
        Ok(Self { counts: Arc::clone(counts), key })
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        if let Some(usage) = self.counts.by_key().get_mut(&self.key) {
            usage.links -= 1;
        }
    }
}
