//! One client's connection.
//!
//! # Invariants
//!
//! - Responses are sent in the order of their requests.
//! - Consecutive `Produce` requests are enqueued in order, and run together. Any other request
//!   starts after all earlier ones have ended, and ends before the next one is read.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Buf as _;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos::process::tls::{Reader, Socket, Writer};
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::memory::Reservation;
use super::{DRAIN_TIMEOUT, Server, TRANSFER_TIMEOUT};
use crate::api::{self, produce};
use crate::kafka::{self, DecodeError, ErrorCode, Frame, ProduceResponse, Request, RequestHeader};

/// The most `Produce` requests that wait for their turn to be answered.
const PIPELINE_MAX: usize = 512;
/// How long a closing connection discards input, so that a reset does not destroy its responses.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// A future response, if the request has one. An error closes the connection.
type Pending<'a> = BoxFuture<'a, io::Result<Option<(Frame, Reservation<'a>)>>>;

pub(super) async fn run(server: &Server, socket: Socket) -> io::Result<()> {
    let connection = Connection { server, peer: socket.peer };
    let mut reader = BufReader::new(socket.reader);
    let mut writer = BufWriter::new(socket.writer);
    let mut closing = server.closing.clone();
    let (queue, pending) = mpsc::channel(PIPELINE_MAX);

    let outcome = async {
        let mut writing = pin!(connection.write_responses(&mut writer, pending));
        let outcome = tokio::select! {
            outcome = connection.read_requests(&mut reader, queue) => outcome,
            outcome = &mut writing => return outcome,
            _ = closing.wait_for(|closing| *closing) => Ok(()),
        };
        timeout(DRAIN_TIMEOUT, writing).await?.and(outcome)
    }
    .await;

    let linger = async {
        writer.shutdown().await?;
        tokio::io::copy_buf(&mut reader, &mut tokio::io::sink()).await
    };
    let _closed = timeout(LINGER_TIMEOUT, linger).await;
    outcome
}

#[derive(Clone, Copy)]
struct Connection<'a> {
    server: &'a Server,
    peer: Option<SocketAddr>,
}

impl<'a> Connection<'a> {
    async fn read_requests(
        self,
        reader: &mut BufReader<Reader>,
        queue: mpsc::Sender<Pending<'a>>,
    ) -> io::Result<()> {
        let pipeline = produce::Pipeline::default();
        while let Ok(place) = queue.reserve().await {
            let (header, request, reservation) = self.read_request(reader).await?;

            if let Request::Produce(request) = request {
                let has_response = request.acks != 0;
                let response = produce::enqueue(&self.server.broker, &pipeline, request).await;
                place.send(Box::pin(response.map(move |response| {
                    if has_response {
                        Ok(Some((kafka::encode_response(&header, &response), reservation)))
                    } else {
                        check_unacknowledged(&response).map(|()| None)
                    }
                })));
                continue;
            }

            let (running, ended) = oneshot::channel::<()>();
            let response = self.answer(header, request);
            place.send(Box::pin(response.inspect(|_| drop((running, reservation)))));
            tokio::select! {
                _ = ended => {}
                Ok([]) | Err(_) = reader.fill_buf() => break,
            }
        }
        Ok(())
    }

    async fn read_request(
        self,
        reader: &mut BufReader<Reader>,
    ) -> io::Result<(RequestHeader, Request, Reservation<'a>)> {
        let prefix = timeout(self.server.options.idle_timeout, reader.read_i32()).await??;
        let length = kafka::request_length(prefix).map_err(|error| self.reject(error))?;
        let (bytes, reservation) = self.server.memory.read(reader, length).await?;

        let traffic = self.server.broker.traffic();
        traffic.requests.fetch_add(1, Ordering::Relaxed);
        traffic.received_bytes.fetch_add(size_of_val(&prefix) + length, Ordering::Relaxed);

        let (header, request) = kafka::decode_request(bytes).map_err(|error| self.reject(error))?;
        Ok((header, request, reservation))
    }

    async fn answer(
        self,
        header: RequestHeader,
        request: Request,
    ) -> io::Result<Option<(Frame, Reservation<'a>)>> {
        // Fetched records are counted where they are read.
        let is_counted = matches!(request, Request::Fetch(_));
        let frame = api::handle(&self.server.broker, self.peer, &header, request).await;
        let frame = frame.ok_or_else(|| io::Error::other("the broker does not reach a quorum"))?;

        let reservation =
            self.server.memory.hold_response(if is_counted { 0 } else { frame.remaining() })?;
        Ok(Some((frame, reservation)))
    }

    /// Sends the responses. Those that are ready together share a system call.
    async fn write_responses(
        self,
        writer: &mut BufWriter<Writer>,
        mut pending: mpsc::Receiver<Pending<'a>>,
    ) -> io::Result<()> {
        loop {
            let mut next = pin!(async { Some(pending.recv().await?.await) });
            let next = if let Some(next) = next.as_mut().now_or_never() {
                next
            } else {
                timeout(TRANSFER_TIMEOUT, writer.flush()).await??;
                next.await
            };

            let Some(response) = next else { return Ok(()) };
            if let Some((mut frame, _reservation)) = response? {
                self.server
                    .broker
                    .traffic()
                    .sent_bytes
                    .fetch_add(frame.remaining(), Ordering::Relaxed);
                while frame.has_remaining() {
                    if timeout(TRANSFER_TIMEOUT, writer.write_buf(&mut frame)).await?? == 0 {
                        return Err(io::ErrorKind::WriteZero.into());
                    }
                }
            }
        }
    }

    /// Logs why the connection is closed, because the protocol cannot tell the client.
    fn reject(self, error: DecodeError) -> io::Error {
        self.server.broker.traffic().invalid_requests.fetch_add(1, Ordering::Relaxed);
        let due = self.server.warnings.lock().count();
        if let Some(total) = due {
            let client = self.peer.map(tracing::field::display);
            tracing::warn!(client, total, %error, "closing a connection after an invalid request");
        }
        io::Error::other(error)
    }
}

/// A producer with `acks=0` learns of an error only from its connection being closed.
fn check_unacknowledged(response: &ProduceResponse) -> io::Result<()> {
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    if partitions.any(|partition| partition.error_code != ErrorCode::NONE) {
        return Err(io::Error::other("records that need no acknowledgement were not stored"));
    }
    Ok(())
}
