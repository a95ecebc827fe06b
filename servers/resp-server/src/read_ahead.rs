//! Buffers the requests of a client that sends a whole pipeline before it reads any reply.
//!
//! redis-py does that. Once requests and replies both exceed the socket buffers, each side would
//! wait for the other to read. So while a write is stalled, the connection keeps reading.
//!
//! Invariant: these buffers are reserved from the budget, and take only the first half of it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use paxos::process::tls::Reader;
use tokio::io::AsyncReadExt as _;

use crate::budget::{Budget, Reservation};
use crate::limits::GROUP_BYTES_SOFT;

const CHUNK_BYTES: usize = 64 << 10;
/// How long a write may wait before it counts as stalled. Until then backpressure applies.
const STALL: Duration = Duration::from_millis(100);

/// Bytes that were received and not yet given to the parser.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    chunks: VecDeque<Vec<u8>>,
    budget: Arc<Budget>,
    reservation: Reservation,
}

impl ReadAhead {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self { chunks: VecDeque::new(), reservation: Reservation::new(Arc::clone(&budget)), budget }
    }

    /// Reads for as long as there is room. Never resolves: run it beside a write. Cancel safe.
    pub(crate) async fn fill(&mut self, reader: &mut Reader) -> ! {
        tokio::time::sleep(STALL).await;
        // The connection meets the end of the stream, or its error, at its own next read or write.
        self.read_to_end(reader).await;
        std::future::pending().await
    }

    /// Reads until the client disconnects or there is no room. Cancel safe.
    pub(crate) async fn read_to_end(&mut self, reader: &mut Reader) {
        while let Some(chunk) = self.open_chunk()
            && reader.read_buf(chunk).await.is_ok_and(|bytes| bytes > 0)
        {}
    }

    /// Stores a first byte, in a chunk that is then full.
    pub(crate) fn start_with(&mut self, byte: u8) {
        self.chunks.push_back(vec![byte]);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    fn open_chunk(&mut self) -> Option<&mut Vec<u8>> {
        if self.chunks.back().is_none_or(|chunk| chunk.len() == chunk.capacity()) {
            let is_plentiful = self.budget.is_mostly_free();
            if !is_plentiful || !self.reservation.resize((self.chunks.len() + 1) * CHUNK_BYTES) {
                return None;
            }
            self.chunks.push_back(Vec::with_capacity(CHUNK_BYTES));
        }
        self.chunks.back_mut()
    }

    /// Moves about one group of requests to the end of `buffer`. False if there were no bytes.
    pub(crate) fn move_to(&mut self, buffer: &mut BytesMut) -> bool {
        if self.chunks.is_empty() {
            return false;
        }

        let before = buffer.len();
        let count = self.chunks.len().min(GROUP_BYTES_SOFT / CHUNK_BYTES);
        self.chunks.drain(..count).for_each(|chunk| buffer.extend_from_slice(&chunk));

        let released = self.reservation.resize(self.chunks.len() * CHUNK_BYTES);
        debug_assert!(released, "shrinking a reservation cannot fail");
        buffer.len() > before
    }
}
