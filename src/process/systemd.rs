//! Tells systemd when the server is ready and when it stops, for units with `Type=notify`.

use paxos_env::platform::socket::send_datagram;

/// Reports that the server accepts clients.
pub fn notify_ready() {
    notify("READY=1\n");
}

/// Reports that the server has begun to stop.
pub fn notify_stopping() {
    notify("STOPPING=1\n");
}

fn notify(state: &str) {
    if let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
        && let Err(error) = send_datagram(&name, state.as_bytes())
    {
        tracing::warn!(%error, "cannot notify systemd through NOTIFY_SOCKET");
    }
}
