//! Holds, which keep a shard's span and its old versions while a backup reads them.
//!
//! They only let the backup finish. Without one, its reads are refused rather than wrong.

use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;

use super::{HISTORY_BYTES_MAX, RETENTION, Refusal, Reply, Shard};

/// The most backups at once. All replicas must agree on it.
const HOLDS_MAX: usize = 16;
/// Replaces [`HISTORY_BYTES_MAX`] during a hold. All replicas must agree on it.
const HELD_BYTES_MAX: usize = 64 << 20;

impl Shard {
    /// Starts or renews a hold, and returns the clock.
    pub(super) fn hold(
        &mut self,
        id: u64,
        span: &Span,
        until: Timestamp,
    ) -> Result<Reply, Refusal> {
        if self.header.span.as_ref() != Some(span) {
            return Err(Refusal::WrongShard);
        }
        if until < self.clock() {
            return Err(Refusal::Expired);
        }

        let holds = &mut self.extension.holds;
        if holds.len() == HOLDS_MAX && !holds.contains_key(&id) {
            return Err(Refusal::Held);
        }

        let deadline = holds.entry(id).or_insert(until);
        *deadline = until.max(*deadline);
        Ok(Reply::Outcomes(Vec::new(), self.clock()))
    }

    pub(super) fn end_hold(&mut self, id: u64) -> Reply {
        self.extension.holds.remove(&id);
        Reply::Done
    }

    pub(super) fn is_held(&self) -> bool {
        !self.extension.holds.is_empty()
    }

    /// Fails if a backup or a span's lock needs the shard to keep this key. A span that is frozen already is not
    /// held, because the backup waits for its new owner.
    pub(crate) fn check_not_held(&self, key: &[u8]) -> Result<(), Refusal> {
        let is_needed = self.is_held() || self.span_lock.is_some();
        if is_needed && self.owns(key) { Err(Refusal::Held) } else { Ok(()) }
    }

    /// Returns whether advancing the clock to `now` would end a hold or drop a version.
    pub(super) fn has_old_versions(&self, now: Timestamp) -> bool {
        if self.is_held() {
            return self.extension.holds.values().any(|until| *until < now);
        }
        self.table.next_expiry().is_some_and(|at| at <= now.before(RETENTION))
    }

    /// Ends overdue holds, and drops the versions that are too old or take too much space.
    pub(super) fn drop_old_versions(&mut self) {
        let now = self.clock();
        self.extension.holds.retain(|_, until| now <= *until);
        if !self.is_held() {
            self.header.horizon = self.header.horizon.max(now.before(RETENTION));
        }
        self.table.prune(self.header.horizon);

        let bytes_max = if self.is_held() { HELD_BYTES_MAX } else { HISTORY_BYTES_MAX };
        while self.table.history_bytes > bytes_max
            && let Some(at) = self.table.next_expiry()
        {
            self.header.horizon = at;
            self.table.prune(at);
        }
    }
}
