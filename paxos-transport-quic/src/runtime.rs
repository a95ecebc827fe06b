//! Runs QUIC on custom sockets, such as a VPN's or lossy ones in a test.
//!
//! This is the only module that exposes quinn's types, so a new major version of quinn affects only
//! programs that use [`QuicOptions::runtime`].
//!
//! The given runtime wraps the UDP sockets and runs quinn's tasks and timers. This crate's own
//! tasks and timers, and all TCP, still need tokio. A custom runtime typically delegates to
//! [`TokioRuntime`] and wraps its sockets.

use std::sync::Arc;

#[doc(no_inline)]
pub use quinn::udp::{RecvMeta, Transmit};
#[doc(no_inline)]
pub use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};

use crate::options::QuicOptions;
pub use crate::priority::prioritized;

impl QuicOptions {
    /// Runs QUIC between replicas on `runtime` instead of [`TokioRuntime`].
    #[must_use]
    pub fn runtime(mut self, runtime: Arc<dyn Runtime>) -> Self {
        self.runtime = Some(runtime);
        self
    }
}
