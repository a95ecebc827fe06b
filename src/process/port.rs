//! The limit, the certificates and the counters of a client port.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::Semaphore;

use crate::process::tls::Tls;

/// The connection limit, certificates and counters of one or more listeners. Clones share them.
#[derive(Clone, Debug)]
pub struct Port {
    pub(super) name: &'static str,
    pub(super) connections_max: usize,
    pub(super) slots: Arc<Semaphore>,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) counters: Arc<Counters>,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) accepted: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) accept_failures: AtomicU64,
}

impl Port {
    /// Creates a port. Its `name`, such as `clients`, is the label `port` of its metrics.
    pub fn new(name: &'static str, connections_max: usize, tls: Option<Arc<Tls>>) -> Self {
        let connections_max = connections_max.min(Semaphore::MAX_PERMITS);
        let slots = Arc::new(Semaphore::new(connections_max));
        Self { name, connections_max, slots, tls, counters: Arc::default() }
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.connections_max.saturating_sub(self.slots.available_permits())
    }

    /// Returns whether a further connection would be refused.
    pub fn is_full(&self) -> bool {
        self.slots.available_permits() == 0
    }

    /// Returns the certificates, if clients must use TLS.
    pub fn tls(&self) -> Option<&Arc<Tls>> {
        self.tls.as_ref()
    }
}
