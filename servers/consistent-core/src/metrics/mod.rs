//! The front end's counters. [`page`] renders them with those of the store and the node.

mod calls;
mod exposition;
pub(crate) mod page;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use paxos::operations::status::Leadership;
use paxos::process::tls::Tls;
use tokio::sync::watch;

use crate::metrics::calls::{Call, Calls};

/// The counters of one member.
#[derive(Default)]
pub(crate) struct Metrics {
    calls: Calls,
    leader_changes: AtomicU64,
    proposals_pending: AtomicU64,
    proposals_failed: AtomicU64,
    health_successes: AtomicU64,
    health_failures: AtomicU64,
    /// The client port's certificates, if it has any.
    pub(crate) tls: OnceLock<Arc<Tls>>,
}

impl Metrics {
    /// Creates the counters, and a task that counts leader changes as long as the node exists.
    pub(crate) fn start(mut leadership: watch::Receiver<Leadership>) -> Arc<Self> {
        let metrics = Arc::new(Self::default());
        let counters = Arc::clone(&metrics);
        tokio::spawn(async move {
            let mut last = None;
            loop {
                if let Leadership::Leads(ballot) | Leadership::Follows(ballot) =
                    *leadership.borrow_and_update()
                    && last.replace(ballot) != Some(ballot)
                {
                    counters.leader_changes.fetch_add(1, Relaxed);
                }
                if leadership.changed().await.is_err() {
                    return;
                }
            }
        });
        metrics
    }

    /// Counts the start of a gRPC call. Unknown methods are not counted, which bounds the labels.
    pub(crate) fn start_call(&self, path: &str) -> Option<Call> {
        self.calls.start(path)
    }

    /// Counts a write as pending while `write` runs, and as failed if it returns an error.
    pub(crate) async fn proposal<T, E>(
        &self,
        write: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        struct Pending<'a>(&'a AtomicU64);
        impl Drop for Pending<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Relaxed);
            }
        }
        self.proposals_pending.fetch_add(1, Relaxed);

        let _pending = Pending(&self.proposals_pending);
        write.await.inspect_err(|_| {
            self.proposals_failed.fetch_add(1, Relaxed);
        })
    }

    pub(crate) fn count_health_check(&self, is_healthy: bool) {
        let counter = if is_healthy { &self.health_successes } else { &self.health_failures };
        counter.fetch_add(1, Relaxed);
    }
}
