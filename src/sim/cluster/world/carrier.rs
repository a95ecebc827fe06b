//! The simulated network as a [`StreamCarrier`].

use core::future::{pending, poll_fn};
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;

use paxos_transport_quic::StreamCarrier;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

use super::Process;
use super::network::{ListenerId, Network, SocketId};

/// The seconds that Linux waits after each unanswered attempt to connect.
const CONNECT_PAUSES: [u64; 7] = [1, 2, 4, 8, 16, 32, 64];

/// Connects the simulated process that calls it. Addresses are `IP:port`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SimCarrier;

pub(crate) struct SimListener {
    process: Process,
    id: ListenerId,
}

pub(crate) struct SimStream {
    process: Process,
    id: SocketId,
}

fn caller() -> io::Result<Process> {
    Process::current().ok_or_else(|| io::Error::other("the caller is not a simulated process"))
}

fn parse(address: &str) -> io::Result<SocketAddr> {
    address.parse().map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
}

/// Calls `action` with the network and the time, unless the process has ended.
fn with_network<T>(
    process: &Process,
    action: impl FnOnce(&mut Network, u64) -> T,
) -> io::Result<T> {
    if !process.is_running() {
        return Err(ErrorKind::NetworkDown.into());
    }

    let world = process.world();
    Ok(action(&mut world.network(), world.now_millis()))
}

impl StreamCarrier for SimCarrier {
    type Stream = SimStream;
    type Listener = SimListener;

    fn listen(&self, address: &str) -> io::Result<SimListener> {
        let process = caller()?;
        let address = parse(address)?;
        let id = with_network(&process, |network, _| network.listen(process.id(), address))??;
        Ok(SimListener { process, id })
    }

    async fn accept(&self, listener: &mut SimListener) -> io::Result<SimStream> {
        let SimListener { process, id } = &*listener;
        poll_fn(|cx| {
            let id = ready!(with_network(process, |network, _| network.accept(*id, cx.waker()))?);
            Poll::Ready(Ok(SimStream { process: process.clone(), id }))
        })
        .await
    }

    async fn connect(&self, address: &str) -> io::Result<SimStream> {
        let process = caller()?;
        let address = parse(address)?;
        let machine = process.machine().id();

        let round_trip = with_network(&process, |network, _| network.round_trip(machine, address))?;
        sleep(Duration::from_millis(round_trip)).await;

        for pause in CONNECT_PAUSES {
            let answer =
                with_network(&process, |network, _| network.connect(process.id(), address))?;
            if pause == CONNECT_PAUSES[0] && !matches!(answer, Some(Ok(_))) {
                with_network(&process, |network, now| {
                    network.note_unanswered(now, process.id(), address);
                })?;
            }
            if let Some(id) = answer.transpose()? {
                let stream = SimStream { process, id };
                stream.record("connects to", address);
                return Ok(stream);
            }
            sleep(Duration::from_secs(pause)).await;
        }
        Err(ErrorKind::TimedOut.into())
    }
}

/// A [`SimCarrier`] behind a firewall or a load balancer. The function gives the address that a
/// connection really goes to, or `None` if its packets are dropped.
pub(crate) struct Detour<F>(pub(crate) F);

impl<F: Fn(SocketAddr) -> Option<SocketAddr> + Send + Sync + 'static> StreamCarrier for Detour<F> {
    type Stream = SimStream;
    type Listener = SimListener;

    fn listen(&self, address: &str) -> io::Result<SimListener> {
        SimCarrier.listen(address)
    }

    async fn accept(&self, listener: &mut SimListener) -> io::Result<SimStream> {
        SimCarrier.accept(listener).await
    }

    async fn connect(&self, address: &str) -> io::Result<SimStream> {
        let Some(address) = self.0(parse(address)?) else { return pending().await };
        SimCarrier.connect(&address.to_string()).await
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        // The end of a process has closed all that it had.
        let _ = with_network(&self.process, |network, now| network.stop_listening(now, self.id));
    }
}

impl SimStream {
    fn record(&self, verb: &str, object: impl core::fmt::Display + core::hash::Hash) {
        let Self { process, id } = self;
        let world = process.world();
        world.shared.trace.lock().record(
            world.now_millis(),
            (id, &object),
            format_args!("{process} socket {id} {verb} {object}"),
        );
    }
}

impl AsyncRead for SimStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        output: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        with_network(&self.process, |network, _| network.read(self.id, output, cx.waker()))?
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = |network: &mut Network, now| network.write(now, self.id, slices, cx.waker());
        let written = ready!(with_network(&self.process, write)?)?;

        // The bytes themselves differ between runs, because TLS draws its session keys itself.
        self.record("writes", written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(with_network(&self.process, |network, now| network.shut_down(now, self.id)))
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        let _ = with_network(&self.process, |network, now| network.close(now, self.id));
    }
}
