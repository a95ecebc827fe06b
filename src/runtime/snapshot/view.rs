//! A fixed view of a state, read as an image that is never stored.
//!
//! # Invariants
//!
//! - The state machine's stream is read once, in order, and dropped as soon as it ends or fails.
//! - Only threads that may block lock a view. The driver does not.

use core::fmt;
use core::task::{Context, Poll, Waker, ready};
use core::time::Duration;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;
use std::thread::{self, Thread};

use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use paxos_core::port::{SnapshotReader, StorageError};
use paxos_core::snapshot::{ImageDigest, ImageHasher, SnapshotMeta};
use tokio::runtime::Handle;

use crate::types::error::panic_message;
use crate::types::machine::SnapshotStream;

/// A peer may request this many bytes out of order, or again.
pub(crate) const WINDOW_BYTES: usize = 4 << 20;
/// The bytes that are hashed before other work gets its turn.
const TURN_BYTES: u64 = 1 << 20;
/// A blocked reader looks this often whether its view was closed.
const CLOSE_INTERVAL: Duration = Duration::from_millis(100);

/// The length and digest of all bytes of a view.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Total {
    pub(crate) bytes: u64,
    pub(crate) digest: ImageDigest,
}

impl Total {
    pub(crate) fn of(hasher: &ImageHasher) -> Self {
        Self { bytes: hasher.len(), digest: hasher.finish() }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ViewRequest {
    Read {
        offset: u64,
        len: usize,
    },
    /// Reads to the end, and keeps nothing.
    Measure,
}

#[derive(Debug, Eq, PartialEq)]
pub(crate) enum ViewReply {
    /// Empty for a late duplicate of a request, whose bytes have left the window.
    Bytes(Bytes),
    End(Total),
}

pub(crate) struct View {
    cursor: Mutex<Cursor>,
    /// The stream may need its runtime.
    runtime: Option<Handle>,
}

enum Source {
    Open(SnapshotStream),
    Ended,
    Closed(String),
}

struct Cursor {
    source: Source,
    hasher: ImageHasher,
    /// The last bytes that the stream has yielded.
    window: BytesMut,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("View")
    }
}

impl View {
    pub(crate) fn new(head: Bytes, state: SnapshotStream) -> Arc<Self> {
        let source = Source::Open(stream::iter([Ok(head)]).chain(state).boxed());
        let cursor = Cursor { source, hasher: ImageHasher::new(), window: BytesMut::new() };
        Arc::new(Self { cursor: Mutex::new(cursor), runtime: Handle::try_current().ok() })
    }

    /// Works on a request for one turn. Blocks on the disk.
    pub(crate) fn poll(
        &self,
        request: ViewRequest,
        waker: &Waker,
    ) -> Poll<Result<ViewReply, String>> {
        let _context = self.runtime.as_ref().map(Handle::enter);
        let mut cursor = self.cursor.lock();
        let ViewRequest::Read { offset, len } = request else {
            cursor.window.clear();
            let end = cursor.hasher.len() + TURN_BYTES;
            ready!(cursor.fill(end, waker))?;
            return match cursor.source {
                Source::Ended => Poll::Ready(Ok(ViewReply::End(Total::of(&cursor.hasher)))),
                Source::Open(_) | Source::Closed(_) => yield_turn(waker),
            };
        };

        if offset > cursor.hasher.len() + WINDOW_BYTES as u64 {
            return Poll::Ready(Err("its reader has skipped a part".to_owned()));
        }
        ready!(cursor.fill(offset + len as u64, waker))?;
        Poll::Ready(Ok(cursor.slice(offset, len)))
    }

    /// Drops the stream. Later requests fail with `cause`.
    pub(crate) fn close(&self, cause: String) {
        let _context = self.runtime.as_ref().map(Handle::enter);
        self.cursor.lock().source = Source::Closed(cause);
    }
}

fn yield_turn<T>(waker: &Waker) -> Poll<T> {
    waker.wake_by_ref();
    Poll::Pending
}

impl Cursor {
    /// Reads the stream up to the offset `end`, or to its own end.
    fn fill(&mut self, end: u64, waker: &Waker) -> Poll<Result<(), String>> {
        loop {
            let stream = match &mut self.source {
                Source::Open(stream) if self.hasher.len() < end => stream,
                Source::Open(_) | Source::Ended => return Poll::Ready(Ok(())),
                Source::Closed(cause) => return Poll::Ready(Err(cause.clone())),
            };

            let next = AssertUnwindSafe(|| stream.poll_next_unpin(&mut Context::from_waker(waker)));
            let polled = catch_unwind(next).unwrap_or_else(|panic| {
                Poll::Ready(Some(Err(io::Error::other(panic_message(panic.as_ref())))))
            });
            match ready!(polled) {
                Some(Ok(chunk)) if chunk.is_empty() => return yield_turn(waker),
                Some(Ok(chunk)) => {
                    self.hasher.update(&chunk);
                    self.window.extend_from_slice(&chunk);
                }
                Some(Err(error)) => {
                    self.source = Source::Closed(format!("the state machine's image: {error}"));
                }
                None => self.source = Source::Ended,
            }
        }
    }

    fn forget_before(&mut self, offset: u64) {
        let start = self.hasher.len() - self.window.len() as u64;
        let passed = offset.saturating_sub(start).min(self.window.len() as u64);
        self.window.advance(passed as usize);
    }

    fn slice(&mut self, offset: u64, len: usize) -> ViewReply {
        if offset >= self.hasher.len() {
            return ViewReply::End(Total::of(&self.hasher));
        }

        let rest = (self.hasher.len() - offset) as usize;
        let Some(start) = self.window.len().checked_sub(rest) else {
            return ViewReply::Bytes(Bytes::new());
        };
        let bytes = Bytes::copy_from_slice(&self.window[start..start + len.min(rest)]);
        self.window.advance(start.saturating_sub(WINDOW_BYTES));
        ViewReply::Bytes(bytes)
    }
}

/// Reads a view in order, as the image that another view of the same slot was measured to be.
///
/// A simulated process cannot wait for the stream, and gets [`io::ErrorKind::WouldBlock`] instead.
pub(crate) struct ViewReader {
    view: Arc<View>,
    expected: Total,
}

struct Unpark {
    thread: Thread,
    is_woken: AtomicBool,
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.thread.unpark();
    }
}

fn unreadable(source: io::Error) -> StorageError {
    StorageError::Io { what: "cannot read the view of the state".to_owned(), source }
}

impl ViewReader {
    pub(crate) fn new(view: Arc<View>, meta: &SnapshotMeta) -> Self {
        Self { view, expected: Total { bytes: meta.bytes, digest: meta.digest } }
    }

    fn wait_for(&self, offset: u64, len: usize) -> Result<ViewReply, StorageError> {
        let unpark = Arc::new(Unpark { thread: thread::current(), is_woken: false.into() });
        let waker = Waker::from(Arc::clone(&unpark));
        loop {
            match self.view.poll(ViewRequest::Read { offset, len }, &waker) {
                Poll::Ready(reply) => return reply.map_err(io::Error::other).map_err(unreadable),
                Poll::Pending if unpark.is_woken.swap(false, Ordering::Relaxed) => {}
                Poll::Pending if paxos_env::is_simulated() => {
                    return Err(unreadable(io::ErrorKind::WouldBlock.into()));
                }
                Poll::Pending => thread::park_timeout(CLOSE_INTERVAL),
            }
        }
    }
}

impl SnapshotReader for ViewReader {
    fn read_at(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, StorageError> {
        // Only a peer asks for bytes again, and keeping them would copy each byte once more.
        self.view.cursor.lock().forget_before(offset);
        if let ViewReply::Bytes(bytes) = self.wait_for(offset, bytes_max)? {
            let end = offset + bytes.len() as u64;
            if end < self.expected.bytes || self.wait_for(end, 1)? == ViewReply::End(self.expected)
            {
                return Ok(bytes);
            }
        }

        let cause = "two streams of `snapshot` for one slot have yielded different bytes";
        Err(unreadable(io::Error::other(cause)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::snapshot::tests::meta;

    fn view(state: &'static str) -> Arc<View> {
        View::new("head ".into(), stream::iter([Ok(state.into())]).boxed())
    }

    #[test]
    fn reads_may_repeat_and_overtake_only_within_the_window() {
        let view = view("state");
        let read = |offset| view.poll(ViewRequest::Read { offset, len: 4 }, Waker::noop());
        for (offset, text) in [(4, " sta"), (8, "te"), (0, "head"), (4, " sta")] {
            assert_eq!(read(offset), Poll::Ready(Ok(ViewReply::Bytes(text.into()))));
        }

        assert!(matches!(read(12), Poll::Ready(Ok(ViewReply::End(Total { bytes: 10, .. })))));
        assert!(matches!(read(u64::MAX), Poll::Ready(Err(_))));
    }

    #[test]
    fn backup_fails_if_its_two_views_differ() {
        let mut hasher = ImageHasher::new();
        hasher.update(b"head state");
        let meta = SnapshotMeta { digest: hasher.finish(), ..meta(1, 10) };

        let is_read = |state| ViewReader::new(view(state), &meta).read_at(0, 10).is_ok();
        assert_eq!(["state", "stale", "states"].map(is_read), [true, false, false]);
    }
}
