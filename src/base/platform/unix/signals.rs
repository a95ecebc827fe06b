//! Listens for signals.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

pub(crate) use tokio::signal::unix::Signal;

pub(crate) fn interrupt() -> io::Result<Signal> {
    signal(SignalKind::interrupt())
}

pub(crate) fn terminate() -> io::Result<Signal> {
    signal(SignalKind::terminate())
}

pub(crate) fn hangup() -> io::Result<Signal> {
    signal(SignalKind::hangup())
}
