//! Runs a connection and its HTTP/2 calls as one task, which writes its replies together.
//!
//! With a task for each call, every request and reply would pass between threads and contend for
//! the connection's lock. `h2` also flushes after each DATA frame of 256 bytes or more, which costs
//! both sides a system call for each reply.
//!
//! # Invariants
//!
//! - Output is held back only until the end of the task's turn, or while the socket is full.
//! - A turn is bounded: it reads within tokio's budget, and polls the calls for a few rounds.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Wake, Waker, ready};

use bytes::{Buf as _, BytesMut};
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::task::unconstrained;

/// The most output that is held back.
const HELD_BYTES_MAX: usize = 64 << 10;
/// A write of this size, such as a full HTTP/2 frame, is worth a system call and is not copied.
const LARGE_BYTES: usize = 16 << 10;
/// How often the calls and the connection may wake each other before other tasks get a turn.
const ROUNDS_MAX: usize = 4;

// The states of a `Turn`.
const IDLE: u8 = 0;
const RUNNING: u8 = 1;
const WOKEN: u8 = 2;

/// Runs the connection that `serve` makes of a stream and an executor for its calls.
pub(crate) async fn coalesced<S: AsyncWrite + Unpin, F: Future>(
    stream: S,
    serve: impl FnOnce(Buffered<S>, Calls) -> F,
) -> io::Result<F::Output> {
    let output = Arc::new(Mutex::new(Output { stream, held: BytesMut::new() }));
    // Tokio's budget is meant for one call, and must not keep finished replies from being sent.
    let mut flush = unconstrained(poll_fn(|context| output.lock().poll_flush(context)));
    let (started_tx, mut started) = mpsc::unbounded_channel();
    let mut connection = pin!(serve(Buffered(Arc::clone(&output)), Calls(started_tx)));
    let mut calls = FuturesUnordered::new();
    let turn = Arc::new(Turn::default());
    let waker = Waker::from(Arc::clone(&turn));

    let ended = poll_fn(|task| {
        turn.task.register(task.waker());
        let context = &mut Context::from_waker(&waker);
        for _ in 0..ROUNDS_MAX {
            turn.state.swap(RUNNING, SeqCst);
            while let Poll::Ready(Some(())) = unconstrained(calls.next()).poll_unpin(context) {}
            if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                return Poll::Ready(Ok(ended));
            }
            while let Ok(call) = started.try_recv() {
                calls.push(call);
                turn.state.swap(WOKEN, SeqCst);
            }
            if turn.state.load(SeqCst) == RUNNING {
                break;
            }
        }

        if let Poll::Ready(Err(error)) = flush.poll_unpin(context) {
            return Poll::Ready(Err(error));
        }
        if turn.state.compare_exchange(RUNNING, IDLE, SeqCst, SeqCst).is_err() {
            task.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await?;

    drop((calls, started));
    flush.await.map(|()| ended)
}

/// The waker of a connection and its calls. Tokio would offer a task that wakes itself to another
/// thread, so a wake-up during a turn only asks for another round.
#[derive(Default)]
struct Turn {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Turn {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, SeqCst) == IDLE {
            self.task.wake();
        }
    }
}

/// Hands calls to their connection's task. HTTP/2's limit on streams bounds their number.
#[derive(Clone)]
pub(crate) struct Calls(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl<F: Future + Send + 'static> hyper::rt::Executor<F> for Calls {
    fn execute(&self, call: F) {
        // A panic ends only its own call. Sending fails if the connection has ended.
        let _sent = self.0.send(AssertUnwindSafe(call).catch_unwind().map(drop).boxed());
    }
}

struct Output<S> {
    stream: S,
    held: BytesMut,
}

impl<S: AsyncWrite + Unpin> Output<S> {
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.held.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
        // An idle connection keeps no buffer.
        self.held = BytesMut::new();
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

/// A stream that leaves flushing to [`coalesced`]. Only that task takes the lock.
pub(crate) struct Buffered<S>(Arc<Mutex<Output<S>>>);

impl<S: AsyncRead + Unpin> AsyncRead for Buffered<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Buffered<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut output = self.0.lock();
        let Output { stream, held } = &mut *output;
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        if len < LARGE_BYTES && held.len() + len <= HELD_BYTES_MAX {
            for slice in slices {
                held.extend_from_slice(slice);
            }
            return Poll::Ready(Ok(len));
        }

        // What is held goes first, in the same system call.
        loop {
            let all = [&[IoSlice::new(&held[..])][..], slices].concat();
            let written = ready!(Pin::new(&mut *stream).poll_write_vectored(context, &all))?;
            let of_held = written.min(held.len());
            held.advance(of_held);
            if written == 0 || written > of_held {
                return Poll::Ready(Ok(written - of_held));
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.0.lock();
        ready!(output.poll_drain(context))?;
        Pin::new(&mut output.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn replies_that_are_ready_together_are_written_together() -> io::Result<()> {
        let (near, mut far) = duplex(100);
        let connection = coalesced(near, |mut stream, calls| async move {
            let (replies, mut taken) = mpsc::unbounded_channel();
            calls.execute(async { assert_eq!(0, 1, "this call fails alone") });
            for reply in 0..8 {
                let replies = replies.clone();
                calls.execute(async move { replies.send(reply) });
            }
            while let Some(reply) = taken.recv().await {
                stream.write_u8(reply).await?;
                stream.flush().await?;
                assert!(stream.0.lock().held.len() > usize::from(reply), "nothing is written yet");
            }
            io::Result::Ok(())
        });

        let mut received = [0; 100];
        tokio::select! {
            ended = connection => panic!("the connection ended: {ended:?}"),
            count = far.read(&mut received) => assert_eq!(count?, 8),
        }
        Ok(())
    }

    #[tokio::test]
    async fn slow_reader_receives_all_output_of_a_connection_that_has_ended() -> io::Result<()> {
        let sent: Vec<_> = (0..5 * HELD_BYTES_MAX / 2).map(|at| (at % 251) as u8).collect();
        for len in [100, LARGE_BYTES - 1, LARGE_BYTES + 1, HELD_BYTES_MAX + 1] {
            let pieces = sent.chunks(len);
            let (near, mut far) = duplex(999);
            let writing = coalesced(near, |mut stream, _| async move {
                for piece in pieces {
                    stream.write_all(&piece[..1]).await?;
                    stream.write_all(&piece[1..]).await?;
                }
                io::Result::Ok(())
            });

            let mut received = Vec::new();
            tokio::try_join!(writing, far.read_to_end(&mut received))?.0?;
            assert_eq!(received, sent);
        }
        Ok(())
    }
}
