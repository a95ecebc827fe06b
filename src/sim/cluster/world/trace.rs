//! The record by which two runs of a seed are compared.

use core::fmt::Display;
use core::hash::{Hash, Hasher as _};

use paxos_core::trace::Digest;

pub(super) struct Trace {
    digest: Digest,
    events: Option<Vec<String>>,
}

impl Trace {
    pub(super) fn new(keeps_events: bool) -> Self {
        Self { digest: Digest::new(), events: keeps_events.then(Vec::new) }
    }

    /// Hashes `key`. The `text` says the same, and is formatted only if events are kept.
    pub(super) fn record(&mut self, now: u64, key: impl Hash, text: impl Display) {
        (now, key).hash(&mut self.digest);
        if let Some(events) = &mut self.events {
            events.push(line(now, text));
        }
    }

    pub(super) fn hash(&self) -> u64 {
        self.digest.finish()
    }

    pub(super) fn events(&self) -> Vec<String> {
        self.events.clone().unwrap_or_default()
    }
}

/// Puts the time in seconds before `text`.
pub(super) fn line(now: u64, text: impl Display) -> String {
    format!("{:4}.{:03} {text}", now / 1000, now % 1000)
}
