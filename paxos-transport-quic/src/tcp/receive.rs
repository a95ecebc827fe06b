//! Reads a lane's records from a TCP socket, using one fixed buffer.
//!
//! Data received before a close is delivered before the close is reported.

use core::ops::Range;
use core::time::Duration;
use std::fmt;
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, ReadHalf};
use tokio::time::timeout;

use super::record::{self, BODY_MAX, HEADER_LEN, Kind};
use super::{End, Socket};
use crate::close::{Close, GONE};
use crate::frames::Assembler;
use crate::wire::Code;

/// Two of the largest records, so that one can arrive while the other is processed.
const BUFFER_BYTES: usize = 2 * (HEADER_LEN + BODY_MAX);

pub(crate) struct RecvStream {
    half: ReadHalf<Socket>,
    end: Arc<End>,
    /// The idle timeout, which applies only if `sends_keepalives` is set.
    silence_max: Duration,
    sends_keepalives: bool,
    buffer: Box<[u8]>,
    /// The bytes in `buffer` that are not yet parsed.
    unread: Range<usize>,
    /// The unconsumed data of the current record.
    body: Range<usize>,
    /// A close to report after that data.
    last: Option<Close>,
}

impl fmt::Debug for RecvStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecvStream").field("unread", &self.unread).finish_non_exhaustive()
    }
}

fn broken(error: impl fmt::Display) -> Close {
    Close::ours(Code::Protocol, error.to_string())
}

/// Returns whether this side detected a protocol violation.
fn is_fault(close: &Close) -> bool {
    close.code == Some(Code::Protocol) && !close.by_peer
}

impl RecvStream {
    pub(super) fn new(
        half: ReadHalf<Socket>,
        end: Arc<End>,
        silence_max: Duration,
        sends_keepalives: bool,
    ) -> Self {
        let buffer = vec![0; BUFFER_BYTES].into();
        let unread = 0..0;
        let body = 0..0;
        let last = None;
        Self { half, end, silence_max, sends_keepalives, buffer, unread, body, last }
    }

    pub(crate) async fn read_exact(&mut self, mut into: &mut [u8]) -> Result<(), Close> {
        while !into.is_empty() {
            self.wait().await.map_err(|close| self.ended(close))?;
            let count = self.body.len().min(into.len());
            let (now, after) = into.split_at_mut(count);
            now.copy_from_slice(&self.buffer[self.body.start..self.body.start + count]);
            self.body.start += count;
            into = after;
        }
        Ok(())
    }

    /// Feeds received data to `assembler`. Returns `false` at the end of the stream.
    pub(crate) async fn read(&mut self, assembler: &mut Assembler) -> Result<bool, Close> {
        if let Err(close) = self.wait().await {
            let close = self.ended(close);
            return if is_fault(&close) { Err(close) } else { Ok(false) };
        }

        while !self.body.is_empty() {
            let body = core::mem::take(&mut self.body);
            assembler.feed(&self.buffer[body]).map_err(broken)?;
            // A close found here is reported by the next read.
            match self.advance() {
                Ok(_) => {}
                Err(close) => self.last = Some(close),
            }
        }
        Ok(true)
    }

    /// Watches for the close in the background, on a stream that should carry no more data.
    pub(crate) fn finish(mut self) {
        tokio::spawn(async move {
            let ended = self.wait().await;
            self.tell(
                ended.err().unwrap_or_else(|| Close::lost("unexpected data on a finished stream")),
            );
        });
    }

    /// Marks the connection closed. After a protocol violation the caller closes it instead, to
    /// send the reason.
    fn ended(&self, close: Close) -> Close {
        if !is_fault(&close) {
            self.tell(close.clone());
        }
        close
    }

    fn tell(&self, close: Close) {
        // If a reason is already set, it may still be being sent.
        if self.end.reason().is_none() {
            self.end.begin(close, true);
        }
    }

    /// Waits until `body` has bytes.
    async fn wait(&mut self) -> Result<(), Close> {
        if let Some(last) = self.last.take() {
            return Err(last);
        }

        while self.body.is_empty() {
            if !self.advance()? {
                self.fill().await?;
            }
        }
        Ok(())
    }

    /// Advances to the next non-empty data record. Returns `false` if none is complete.
    fn advance(&mut self) -> Result<bool, Close> {
        while let Some((kind, within)) =
            record::parse(&self.buffer[self.unread.clone()]).map_err(broken)?
        {
            let body = self.unread.start + within.start..self.unread.start + within.end;
            self.unread.start = body.end;
            match kind {
                Kind::Close => return Err(record::parse_close(&self.buffer[body])),
                Kind::Data if !body.is_empty() => {
                    self.body = body;
                    return Ok(true);
                }
                Kind::Data => {}
                // A peer that sends one keep-alive on this socket will send more.
                Kind::Alive => self.sends_keepalives = true,
            }
        }
        Ok(false)
    }

    /// Reads more bytes from the socket.
    async fn fill(&mut self) -> Result<(), Close> {
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();

        let silence_max = self.sends_keepalives.then_some(self.silence_max);
        let reading = async {
            let reading = self.half.read(&mut self.buffer[self.unread.end..]);
            match silence_max {
                None => Ok(reading.await),
                Some(limit) => timeout(limit, reading).await,
            }
        };

        let read = tokio::select! {
            biased;
            read = reading => read.map_err(|_| Close::lost("idle timeout"))?,
            // The connection was closed elsewhere.
            close = self.end.closed() => return Err(close),
        };

        match read {
            Ok(0) => Err(Close::lost(GONE)),
            Ok(count) => {
                self.unread.end += count;
                Ok(())
            }
            Err(error) => Err(Close::of_socket(&error)),
        }
    }
}
