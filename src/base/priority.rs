//! Keeps the tasks that carry heartbeats from waiting behind an application's tasks
//! (docs/adr/groups.md).

#[cfg(feature = "quic")]
pub(crate) use paxos_transport_quic::runtime::prioritized;

/// Returns the task unchanged, because the transport crate has the thread that polls late tasks.
#[cfg(not(feature = "quic"))]
pub(crate) fn prioritized<F>(task: F) -> F {
    task
}

/// Lets other workers run the task that this one woke last, in case the caller is about to block.
///
/// Tokio keeps that task in a slot from which no worker steals, until another task takes its place.
pub(crate) fn release_woken_task() {
    if let Ok(runtime) = tokio::runtime::Handle::try_current()
        && runtime.metrics().num_workers() > 1
    {
        runtime.spawn(async {});
    }
}
