//! Establishes TCP connections between replicas, with or without TLS.
//!
//! A connection's two sockets are paired by a random token that the dialer chooses.
//!
//! # Invariants
//!
//! - Each socket is acknowledged before it carries frames, so a refused key is a connect error.
//! - The second socket joins the first only if it has the same key.
//! - Handshakes are limited in time and in number.

use core::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::port::Lane;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use socket2::{Domain, Protocol, SockRef, Socket as RawSocket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::record::{self, BODY_MAX, Kind, OPENING_LEN, Opening, REFUSAL, WELCOME_LEN};
use super::{CLOSE_TIMEOUT, Connection, Parts, Registration, Registry, Target};
use crate::bind;
use crate::carrier::Carrier;
use crate::certificate::SERVER_NAME;
use crate::close::{Close, ONE_SIDED_TLS};
use crate::endpoint::Purpose;
use crate::error::QuicError;
use crate::identity::Identity;
use crate::limits::Limits;
use crate::pin::pin_of_proven;
use crate::stream_carrier::{ACCEPT_PAUSE, Socket};
use crate::tls::{self, SharedRoster, Trust};
use crate::wire::Code;

/// The listen backlog.
const BACKLOG: i32 = 256;
/// Limits unsent bytes in the kernel, as frames can be coalesced only while they are in our queue.
#[cfg(any(target_os = "android", target_os = "linux"))]
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// Every system grants socket buffers up to this size. Larger windows are left to the kernel's
/// tuning.
const WINDOW_SET_MAX: usize = 200 << 10;
/// A smaller socket buffer holds less than one loopback packet, and stalls.
const WINDOW_SET_MIN: usize = 64 << 10;

/// A TCP listener for peers.
pub(crate) struct Acceptor {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    pairing: Pairing,
}

/// Returns the socket buffer size to set, or `None` to leave it to the kernel.
fn buffer_bytes(limits: &Limits) -> Option<usize> {
    let window = limits.stream_window as usize;
    (window <= WINDOW_SET_MAX).then(|| window.max(WINDOW_SET_MIN))
}

/// Binds `address` and starts listening.
pub(crate) fn listen(address: SocketAddr, limits: &Limits) -> io::Result<std::net::TcpListener> {
    let socket = RawSocket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Only on Unix: elsewhere this would let a second process bind the port.
    #[cfg(unix)]
    socket.set_reuse_address(true)?;

    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    if let Some(bytes) = buffer_bytes(limits) {
        // Accepted sockets inherit it.
        socket.set_recv_buffer_size(bytes)?;
    }

    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

impl Acceptor {
    pub(crate) fn new(
        listener: std::net::TcpListener,
        carrier: Carrier,
        identity: &Identity,
        roster: &SharedRoster,
    ) -> Result<Self, QuicError> {
        let address = name_of(&listener);
        let tls = if carrier == Carrier::TcpPlain {
            tracing::warn!(
                address,
                "links without TLS: anyone who can reach this port can read all traffic and \
                 impersonate any replica"
            );
            None
        } else {
            let trust = Trust::Members { roster: roster.clone(), expected: None };
            let config = tls::server_tls(identity, trust, &[tls::ALPN_TCP]);
            Some(TlsAcceptor::from(Arc::new(config.map_err(QuicError::tls)?)))
        };
        Ok(Self { listener: adopt(listener)?, tls, pairing: Pairing::default() })
    }

    /// Accepts the next socket.
    pub(crate) async fn next(&self) -> (TcpStream, SocketAddr) {
        next(&self.listener).await
    }

    /// Runs the handshake of an accepted socket. Yields `None` if it joins another's connection.
    pub(crate) fn handshake(
        &self,
        stream: TcpStream,
        remote: SocketAddr,
        registry: &Arc<Registry>,
        limits: Limits,
    ) -> impl Future<Output = Result<Option<Arc<Connection>>, Close>> + use<> {
        let registration = registry.enter();
        let tls = self.tls.clone();
        let pairing = self.pairing.clone();
        async move {
            let mut socket: Socket = Box::new(stream);
            tune(&socket, &limits);

            let mut key = None;
            if let Some(tls) = tls {
                let stream = tls.accept(socket).await.map_err(|error| Close::of_socket(&error))?;
                key = Some(key_of(stream.get_ref().1.peer_certificates())?);
                socket = Box::new(stream);
            }
            pairing.welcome(socket, key, remote, registration, &limits).await
        }
    }

    pub(crate) fn local_addr(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }
}

fn name_of(listener: &std::net::TcpListener) -> String {
    listener.local_addr().map_or("of the given socket".into(), |at| at.to_string())
}

pub(crate) fn adopt(listener: std::net::TcpListener) -> Result<TcpListener, QuicError> {
    let address = name_of(&listener);
    let ready = listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener));
    ready.map_err(|source| QuicError::Socket { address, source })
}

/// Accepts the next socket, retrying after errors.
pub(crate) async fn next(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, remote)) => return (stream, bind::unmapped(remote)),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Opens a connection with the sockets that `purpose` needs.
pub(crate) async fn dial(
    tls: Option<ClientConfig>,
    limits: &Limits,
    registry: &Arc<Registry>,
    replica: ReplicaId,
    purpose: Purpose,
    target: Target<'_>,
) -> Result<Arc<Connection>, Close> {
    let registration = registry.enter();
    let remote = target.remote();
    let lanes: &[Lane] = match purpose {
        Purpose::Main | Purpose::Client => &[Lane::Control, Lane::Log],
        Purpose::Bulk => &[Lane::Bulk],
    };

    let token = tls::random().map_err(|error| Close::lost(error.to_string()))?;
    let mut sockets = Vec::new();
    let mut key = None;
    // Each socket takes three round trips, so each gets the whole timeout.
    for lane in lanes {
        let opening = Opening { lane: *lane, sought: replica, token };
        let opened = timeout(limits.handshake_timeout, open(target, opening, tls.as_ref(), limits));
        let (socket, proven) =
            opened.await.map_err(|_| target.timed_out(limits.handshake_timeout))??;
        sockets.push(socket);
        key = proven;
    }

    let parts = Parts { sockets, remote, key, purpose, sought: replica, registration };
    Ok(Connection::new(parts, limits))
}

/// Dials one socket and waits for its acknowledgement.
async fn open(
    target: Target<'_>,
    opening: Opening,
    tls: Option<&ClientConfig>,
    limits: &Limits,
) -> Result<(Socket, Option<KeyPin>), Close> {
    let lost = |error: io::Error| Close::of_socket(&error);
    let stream = target.connect().await.map_err(lost)?;
    tune(&stream, limits);

    let (mut socket, key): (Socket, _) = match tls {
        None => (stream, None),
        Some(tls) => {
            let (socket, certificates) =
                secure(stream, target.mark(tls.clone())).await.map_err(lost)?;
            (socket, Some(key_of(Some(&certificates))?))
        }
    };

    // Ignore write errors, as the read below reports the refusal.
    if socket.write_all(&opening.encode()).await.is_ok() {
        let _ = socket.flush().await;
    }

    if read_answer(&mut socket).await? != record::welcome(opening.lane) {
        return Err(Close::ours(Code::Version, ONE_SIDED_TLS));
    }
    Ok((socket, key))
}

/// Reads the accepting side's first bytes. Fails with its reason if it refuses the socket.
pub(crate) async fn read_answer(socket: &mut Socket) -> Result<[u8; WELCOME_LEN], Close> {
    let lost = |error: io::Error| Close::of_socket(&error);
    let mut answer = [0; WELCOME_LEN];
    socket.read_exact(&mut answer).await.map_err(lost)?;
    if answer != REFUSAL {
        return Ok(answer);
    }

    let mut rest = Vec::new();
    socket.take(BODY_MAX as u64).read_to_end(&mut rest).await.map_err(lost)?;
    Err(match record::parse(&rest) {
        Ok(Some((Kind::Close, body))) => record::parse_close(&rest[body]),
        Ok(_) | Err(_) => Close::ours(Code::Protocol, "a refusal has no reason"),
    })
}

/// Tells the dialling side why its socket is not accepted, time permitting.
pub(crate) async fn refuse(mut socket: Socket, code: Code, reason: &str) {
    let refusing = async {
        socket.write_all(&[&REFUSAL[..], &record::close(code, reason)].concat()).await?;
        socket.shutdown().await?;
        // Closing with unread bytes would reset the connection and could discard the reason.
        tokio::io::copy(&mut socket, &mut tokio::io::sink()).await
    };
    let _ = timeout(CLOSE_TIMEOUT, refusing).await;
}

/// Runs the client side of the TLS handshake, and returns the server's certificates.
pub(crate) async fn secure(
    stream: Socket,
    config: ClientConfig,
) -> io::Result<(Socket, Vec<CertificateDer<'static>>)> {
    let name = ServerName::try_from(SERVER_NAME).expect("the name is a DNS name");
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    Ok((Box::new(stream), certificates))
}

pub(crate) fn key_of(certificates: Option<&[CertificateDer<'_>]>) -> Result<KeyPin, Close> {
    let unknown = || Close::ours(Code::Key, "it presented no key");
    let certificate = certificates.and_then(<[_]>::first).ok_or_else(unknown)?;
    pin_of_proven(certificate).map_err(|_| unknown())
}

/// Returns access to the options of a socket, if it is a TCP socket without TLS.
pub(super) fn options_of(socket: &Socket) -> Option<SockRef<'_>> {
    let socket: &dyn Any = &**socket;
    socket.downcast_ref::<TcpStream>().map(SockRef::from)
}

/// Sets the options of a socket that carries a lane.
pub(crate) fn tune(socket: &Socket, limits: &Limits) {
    let Some(socket) = options_of(socket) else { return };
    let tuned = socket.set_tcp_nodelay(true).and_then(|()| match buffer_bytes(limits) {
        Some(bytes) => {
            socket.set_send_buffer_size(bytes).and_then(|()| socket.set_recv_buffer_size(bytes))
        }
        None => Ok(()),
    });

    #[cfg(any(target_os = "android", target_os = "linux"))]
    let tuned = tuned.and_then(|()| socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX));
    if let Err(error) = tuned {
        tracing::debug!(%error, "cannot set socket options");
    }
}

/// First sockets that wait for their second, by key and token.
type Waiting = BTreeMap<(Option<KeyPin>, u128), oneshot::Sender<Socket>>;

/// Pairs the accepted sockets of one listener into connections.
#[derive(Clone, Default)]
pub(crate) struct Pairing(Arc<Mutex<Waiting>>);

impl Pairing {
    /// Answers the opening of a socket that has proved `key`. Returns `None` for a second socket,
    /// which joins the first.
    pub(crate) async fn welcome(
        &self,
        mut socket: Socket,
        key: Option<KeyPin>,
        remote: SocketAddr,
        registration: Registration,
        limits: &Limits,
    ) -> Result<Option<Arc<Connection>>, Close> {
        let lost = |error: io::Error| Close::of_socket(&error);
        let mut opening = [0; OPENING_LEN];
        socket.read_exact(&mut opening).await.map_err(lost)?;
        let Opening { lane, sought, token } =
            Opening::decode(&opening).ok_or_else(|| Close::ours(Code::Version, ONE_SIDED_TLS))?;

        let lock = || self.0.lock();
        let second = match lane {
            Lane::Bulk => None,
            Lane::Control => {
                let (sender, second) = oneshot::channel();
                let mut waiting = lock();
                // Remove the entries of abandoned handshakes.
                waiting.retain(|_, sender| !sender.is_closed());
                waiting.insert((key, token), sender);
                Some(second)
            }
            Lane::Log => {
                let first = lock().remove(&(key, token));
                let first = first.ok_or_else(|| {
                    Close::ours(
                        Code::Protocol,
                        "a socket for the log lane belongs to no connection",
                    )
                })?;

                answer(&mut socket, lane).await.map_err(lost)?;
                // If the first socket has given up, the dialer notices the close.
                drop(first.send(socket));
                return Ok(None);
            }
        };
        answer(&mut socket, lane).await.map_err(lost)?;

        let mut sockets = vec![socket];
        let mut purpose = Purpose::Bulk;
        if let Some(second) = second {
            let gone = |_| Close::lost("the connection's second socket did not arrive");
            sockets.push(second.await.map_err(gone)?);
            purpose = Purpose::Main;
        }
        let parts = Parts { sockets, remote, key, purpose, sought, registration };
        Ok(Some(Connection::new(parts, limits)))
    }
}

async fn answer(socket: &mut Socket, lane: Lane) -> io::Result<()> {
    socket.write_all(&record::welcome(lane)).await?;
    socket.flush().await
}
