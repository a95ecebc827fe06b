//! Remote clients: programs that use a cluster without running a replica.
//!
//! A [`RemoteClient`] can do exactly what a local client can, through any node that is [`Serving`]
//! clients. docs/formats/client.md specifies the protocol and its rules.

// `wire` defines the frames. `client` and `server` each pair a sans-IO state machine with a task
// that drives it over a `ClientLink`.

pub(crate) mod client;
pub(crate) mod server;
pub(crate) mod wire;

#[cfg(test)]
mod tests;

use core::task::{Context, Poll};
use core::time::Duration;
use std::io;
use std::time::Instant;

use bytes::Buf;
use paxos_core::port::ClientLink;

pub use self::client::RemoteClient;
pub use self::client::options::{ConnectError, RemoteOptions};
pub use self::server::options::ServeOptions;
pub use self::server::{Serving, ServingStatus};

/// The size of a link's read buffer.
const READ_BYTES: usize = 16 * 1024;

/// How long a call waits past its deadline for the node's answer, which is more precise than a
/// local timeout.
pub(crate) const GRACE: Duration = Duration::from_millis(150);

/// The cap on timeouts, which keeps `Instant` arithmetic from overflowing.
const TIMEOUT_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// Returns `now + time`, without overflowing.
pub(crate) fn after(now: Instant, time: Duration) -> Instant {
    now + time.min(TIMEOUT_MAX)
}

/// The result of polling a link.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum LinkIo {
    /// This many bytes were read into the buffer. Zero means EOF.
    Read(usize),
    /// Some bytes were written.
    Wrote,
}

/// Writes pending bytes from `out`, or else reads if a buffer is given.
fn poll_link(
    link: &mut dyn ClientLink,
    cx: &mut Context<'_>,
    out: &mut impl Buf,
    into: Option<&mut [u8]>,
) -> Poll<io::Result<LinkIo>> {
    if out.has_remaining()
        && let Poll::Ready(wrote) = link.poll_write(cx, out.chunk())
    {
        return Poll::Ready(wrote.map(|bytes| {
            out.advance(bytes);
            LinkIo::Wrote
        }));
    }

    match into {
        Some(buffer) => link.poll_read(cx, buffer).map_ok(LinkIo::Read),
        None => Poll::Pending,
    }
}
