//! The released form of [`Signals`].

use paxos::process::{Signals, systemd};

/// Installs the signal handlers now, and returns a future for the first signal's description.
#[deprecated = "use `paxos::process::Signals`"]
pub fn interrupted() -> Result<impl Future<Output = &'static str>, String> {
    let mut signals = Signals::install()?;
    Ok(async move {
        let name = signals.next().await;
        systemd::notify_stopping();
        name
    })
}
