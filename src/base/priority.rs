//! Keeps the tasks that carry heartbeats from waiting behind an application's tasks (ADR 55).

#[cfg(feature = "quic")]
pub(crate) use paxos_transport_quic::runtime::prioritized;

/// Returns the task unchanged, because the transport crate has the thread that polls late tasks.
#[cfg(not(feature = "quic"))]
pub(crate) fn prioritized<F>(task: F) -> F {
    task
}
