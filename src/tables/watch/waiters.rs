//! The requests that wait for a change of one table, arranged so that a write finds only its own.
//!
//! All keys of a range begin with the bytes that its two ends share, its *stem*. So a changed key can
//! concern only the waiters whose stem it begins with, and those take one lookup for each length of stem.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use super::step::{Mark, Step, common_bytes};
use crate::types::machine::watch::WatchScope;

/// Longer stems are cut, so that one word has a bit for each length.
const STEM_BYTES_MAX: usize = 63;

#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_stem: BTreeMap<Vec<u8>, BTreeMap<u64, Waiter>>,
    /// Has the bit of each stem's length, and perhaps others.
    lengths: u64,
    last_id: u64,
}

#[derive(Debug)]
struct Waiter {
    scope: WatchScope,
    woken: oneshot::Sender<Mark>,
}

fn stem(scope: &WatchScope) -> &[u8] {
    &scope.start[..common_bytes(&scope.start, &scope.end).min(STEM_BYTES_MAX)]
}

impl Waiters {
    /// Returns the waiter's id. `woken` gets the state before the first step that concerns it.
    pub(super) fn add(&mut self, scope: &WatchScope, woken: oneshot::Sender<Mark>) -> u64 {
        if self.by_stem.is_empty() {
            self.lengths = 0;
        }
        let stem = stem(scope);
        self.lengths |= 1 << stem.len();
        self.last_id += 1;

        let waiter = Waiter { scope: scope.clone(), woken };
        self.by_stem.entry(stem.to_vec()).or_default().insert(self.last_id, waiter);
        self.last_id
    }

    /// Each waiter must call this in the end, also one that was woken.
    pub(super) fn remove(&mut self, scope: &WatchScope, id: u64) {
        let Some(waiters) = self.by_stem.get_mut(stem(scope)) else { return };
        waiters.remove(&id);
        if waiters.is_empty() {
            self.by_stem.remove(stem(scope));
        }
    }

    pub(super) fn wake(&mut self, step: &Step) {
        let lengths = self.lengths;
        for length in (0..=STEM_BYTES_MAX).filter(|length| lengths & (1 << length) != 0) {
            // The keys are sorted, so those with one stem follow each other.
            let mut previous = None;
            for stem in step.keys().filter_map(|key| key.get(..length)) {
                if previous.replace(stem) != Some(stem)
                    && let Some(waiters) = self.by_stem.get_mut(stem)
                {
                    let is_concerned = |_: &u64, Waiter { scope, .. }: &mut Waiter| {
                        !step.between(&scope.start, &scope.end).is_empty()
                    };
                    for (_, waiter) in waiters.extract_if(.., is_concerned) {
                        let _cancelled = waiter.woken.send(step.before);
                    }
                }
            }
        }
    }

    /// Ends all waits without a step.
    pub(super) fn dismiss(&mut self) {
        self.by_stem.clear();
    }
}
