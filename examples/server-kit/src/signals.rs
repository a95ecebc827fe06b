//! The signals that ask the process to stop.

use tokio::signal::unix::{SignalKind, signal};

/// Installs SIGINT and SIGTERM handlers now, and returns a future for the first signal's
/// description.
pub fn interrupted() -> Result<impl Future<Output = &'static str>, String> {
    let listen = |kind| signal(kind).map_err(|error| format!("cannot listen for signals: {error}"));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    Ok(async move {
        let name = tokio::select! {
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "terminated",
        };
        crate::systemd::notify_stopping();
        name
    })
}
