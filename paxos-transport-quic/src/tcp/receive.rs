//! The receiving end of a lane over TCP.
//!
//! Owns: [`RecvStream`]: a socket's reading half, and the stream's bytes out of its records.
//! Invariants: what came before the end is handed out before the end is told; memory is one buffer.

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

/// Two of the largest records: one is looked at while the next arrives.
const BUFFER_BYTES: usize = 2 * (HEADER_LEN + BODY_MAX);

pub(crate) struct RecvStream {
    half: ReadHalf<Socket>,
    end: Arc<End>,
    /// For how long the other side may be silent, once it is to give signs of life here.
    silence_max: Duration,
    sends_keepalives: bool,
    buffer: Box<[u8]>,
    /// What was read and not looked at.
    unread: Range<usize>,
    /// What is left of the stream's bytes in the record before that.
    body: Range<usize>,
    /// The end that came after them.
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

/// Whether the other side broke the rules, as opposed to an end of whatever kind.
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
        let (unread, body, last) = (0..0, 0..0, None);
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

    /// Feeds what has come to `assembler`, and returns whether the stream goes on.
    pub(crate) async fn read(&mut self, assembler: &mut Assembler) -> Result<bool, Close> {
        if let Err(close) = self.wait().await {
            let close = self.ended(close);
            return if is_fault(&close) { Err(close) } else { Ok(false) };
        }
        while !self.body.is_empty() {
            let body = core::mem::take(&mut self.body);
            assembler.feed(&self.buffer[body]).map_err(broken)?;
            // What the next read would find is told by that one.
            match self.advance() {
                Ok(_) => {}
                Err(close) => self.last = Some(close),
            }
        }
        Ok(true)
    }

    /// Waits for the end of the connection on a stream that is to bring nothing else.
    pub(crate) fn finish(mut self) {
        tokio::spawn(async move {
            let ended = self.wait().await;
            self.tell(
                ended.err().unwrap_or_else(|| Close::lost("unexpected data on a finished stream")),
            );
        });
    }

    /// Tells the holders of the connection that it ended, but for a fault, which they are to close it for.
    fn ended(&self, close: Close) -> Close {
        if !is_fault(&close) {
            self.tell(close.clone());
        }
        close
    }

    fn tell(&self, close: Close) {
        // An end that is known may still be on its way to the other side.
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

    /// Goes on to the next record, if it is here as a whole and there is something in it.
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
                // Whoever gives one here goes on to.
                Kind::Alive => self.sends_keepalives = true,
            }
        }
        Ok(false)
    }

    /// Reads what the socket has.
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
            // Whatever ended it, nothing more is to come here.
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
