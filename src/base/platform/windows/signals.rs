//! Listens for the console's events, which take the place of signals.

use std::io;

use tokio::signal::windows::{self, CtrlBreak, CtrlC, CtrlClose, CtrlShutdown};

#[derive(Debug)]
pub(crate) enum Signal {
    Interrupt(CtrlC),
    Terminate(CtrlBreak, CtrlClose, CtrlShutdown),
    /// No event corresponds to it.
    Hangup,
}

impl Signal {
    /// Waits for the next event. Returns `None` if there will be none.
    pub(crate) async fn recv(&mut self) -> Option<()> {
        match self {
            Self::Interrupt(key) => key.recv().await,
            Self::Terminate(key, close, shutdown) => tokio::select! {
                event = key.recv() => event,
                event = close.recv() => event,
                event = shutdown.recv() => event,
            },
            Self::Hangup => None,
        }
    }
}

pub(crate) fn interrupt() -> io::Result<Signal> {
    windows::ctrl_c().map(Signal::Interrupt)
}

pub(crate) fn terminate() -> io::Result<Signal> {
    Ok(Signal::Terminate(windows::ctrl_break()?, windows::ctrl_close()?, windows::ctrl_shutdown()?))
}

#[expect(clippy::unnecessary_wraps, reason = "it can fail on Unix")]
pub(crate) fn hangup() -> io::Result<Signal> {
    Ok(Signal::Hangup)
}
