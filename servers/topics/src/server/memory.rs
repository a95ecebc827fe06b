//! Limits the memory of the requests and responses of all connections.
//!
//! A request reserves memory in steps as its bytes arrive, so a length prefix alone takes little.
//! Each step has its own pool, and a request waits only for a later pool than those it holds, which
//! rules out deadlock. `Produce` has its own first pool, so heartbeats never wait behind records.

use std::io;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::TRANSFER_TIMEOUT;
use crate::kafka::{Call as _, ProduceRequest, REQUEST_BYTES_MAX};

/// The size of each pool.
const POOL_BYTES: usize = 64 << 20;
/// The first step of a request, and the size up to which a response is not counted.
const SMALL_BYTES: usize = 8 << 10;
/// The length of a request at the end of each step.
const STEPS: [usize; 3] = [SMALL_BYTES, 1 << 20, REQUEST_BYTES_MAX];
/// The least that a step reserves, which covers the bookkeeping of a tiny request.
const RESERVATION_BYTES_MIN: usize = 1 << 10;

/// The memory of a request or a response, which is freed on drop.
pub(super) type Reservation<'a> = Vec<SemaphorePermit<'a>>;

#[derive(Debug)]
pub(super) struct Memory {
    requests: [Semaphore; STEPS.len()],
    first_of_produce: Semaphore,
    responses: Semaphore,
}

impl Memory {
    pub(super) fn new() -> Self {
        Self {
            requests: STEPS.map(|_| Semaphore::new(POOL_BYTES)),
            first_of_produce: Semaphore::new(POOL_BYTES),
            responses: Semaphore::new(POOL_BYTES),
        }
    }

    /// Reads a request of a checked length. It waits for memory, which slows the client down.
    pub(super) async fn read(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        length: usize,
    ) -> io::Result<(Bytes, Reservation<'_>)> {
        let mut request = vec![0; length.min(size_of_val(&ProduceRequest::API_KEY))];
        timeout(TRANSFER_TIMEOUT, reader.read_exact(&mut request)).await??;
        let mut pools = self.requests.each_ref();
        if request.as_slice().try_get_i16() == Ok(ProduceRequest::API_KEY) {
            pools[0] = &self.first_of_produce;
        }

        let mut reservation = Reservation::new();
        for (pool, end) in pools.into_iter().zip(STEPS) {
            let bytes = length.min(end) - request.len();
            let permit = pool.acquire_many(bytes.max(RESERVATION_BYTES_MIN) as u32).await;
            reservation.push(permit.expect("a pool is never closed"));

            request.reserve_exact(bytes);
            let mut step = reader.take(bytes as u64);
            let fill = async {
                while step.limit() > 0 {
                    if step.read_buf(&mut request).await? == 0 {
                        return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
                    }
                }
                Ok(())
            };
            timeout(TRANSFER_TIMEOUT, fill).await??;
            if request.len() == length {
                break;
            }
        }
        Ok((request.into(), reservation))
    }

    /// Counts a response until it is sent. It exists already, so waiting would save nothing.
    pub(super) fn hold_response(&self, bytes: usize) -> io::Result<Reservation<'_>> {
        let permit = self
            .responses
            .try_acquire_many(bytes.saturating_sub(SMALL_BYTES).min(POOL_BYTES) as u32);
        Ok(vec![
            permit.map_err(|_| io::Error::other("unread responses have used up their memory"))?,
        ])
    }
}
