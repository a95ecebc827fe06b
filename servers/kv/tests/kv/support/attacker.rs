//! The attacker for the tests in `hostile.rs`: one thread, limited to a quarter of a core.
//!
//! It targets each test replica's peer port in turn, over QUIC and TCP.
#![allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]

use std::collections::VecDeque;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quinn::crypto::rustls::QuicClientConfig;
use quinn::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use quinn::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use quinn::rustls::{self, DigitallySignedStruct, SignatureScheme};
use quinn::{ClientConfig, Connection, Endpoint, EndpointConfig, TokioRuntime};
use rcgen::{CertificateParams, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use crate::support::cluster::setting;
use crate::support::send_only_socket::SendOnlySocket;

/// The attacker uses 1/`SHARE` of a core.
const SHARE: u32 = 4;
/// The member whose key the attacker holds. That replica is not running.
pub(crate) const TRAITOR: u16 = 4;
/// Time limit for one action.
const ACT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Pattern {
    /// Bogus initial packets, and full handshakes with an unknown key.
    Flood,
    /// Random bytes in place of a packet, a handshake, a Hello or a frame.
    Garbage,
    /// Handshakes and Hellos sent one byte at a time.
    Slow,
    /// Declared lengths of 4 GiB, and frames of the maximum length that are never completed.
    Claims,
    /// Valid initial packets whose replies are ignored, and idle TCP connections.
    Halves,
    /// An authenticated member that sends garbage frames as fast as it can.
    Traitor,
}

pub(crate) const PATTERNS: [Pattern; 6] = [
    Pattern::Flood,
    Pattern::Garbage,
    Pattern::Slow,
    Pattern::Claims,
    Pattern::Halves,
    Pattern::Traitor,
];

/// Returns this thread's CPU time.
fn on_cpu() -> Duration {
    let text = fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(text.split(' ').next().unwrap().parse().unwrap())
}

/// State shared by the attacker's tasks, which all run on one thread.
struct Attacker {
    targets: Vec<SocketAddr>,
    cluster: u128,
    endpoint: Endpoint,
    send_only: Endpoint,
    /// Authenticates with an unknown key.
    stranger: ClientConfig,
    /// Authenticates with a member's key.
    member: ClientConfig,
    bulk: ClientConfig,
    began: (Instant, Duration),
    acts: AtomicU64,
    random: AtomicU64,
}

impl Attacker {
    /// Must be called on a thread that has its own runtime.
    fn new(targets: Vec<SocketAddr>, home: &Path) -> Self {
        let pem = fs::read_to_string(home.join("key.pem")).unwrap();
        let key = KeyPair::from_pem(&pem).unwrap();
        let here = "127.0.0.1:0".parse().unwrap();
        let socket = std::net::UdpSocket::bind::<SocketAddr>(here).unwrap();
        let config = EndpointConfig::default();
        let runtime = Arc::new(TokioRuntime);
        let send_only =
            Endpoint::new_with_abstract_socket(config, None, SendOnlySocket::new(socket), runtime);
        Self {
            targets,
            cluster: u128::from_str_radix(&setting(home, "cluster", 0), 16).unwrap(),
            endpoint: Endpoint::client(here).unwrap(),
            send_only: send_only.unwrap(),
            stranger: config_of(&KeyPair::generate().unwrap(), b"paxos/1"),
            member: config_of(&key, b"paxos/1"),
            bulk: config_of(&key, b"paxos-bulk/1"),
            began: (Instant::now(), on_cpu()),
            acts: AtomicU64::new(0),
            random: AtomicU64::new(1),
        }
    }

    /// Returns the CPU time used so far.
    fn had(&self) -> Duration {
        on_cpu().saturating_sub(self.began.1)
    }

    /// Counts an action, and waits until the attacker is within its CPU share.
    async fn next(&self) {
        self.acts.fetch_add(1, Ordering::Relaxed);
        loop {
            let Some(late) = (self.had() * SHARE).checked_sub(self.began.0.elapsed()) else {
                return;
            };
            sleep(late.max(Duration::from_millis(1))).await;
        }
    }

    fn random(&self) -> u64 {
        let step = |state: u64| {
            let next = state.wrapping_mul(6_364_136_223_846_793_005);
            Some(next.wrapping_add(1_442_695_040_888_963_407))
        };
        let last = self.random.try_update(Ordering::Relaxed, Ordering::Relaxed, step);
        last.unwrap() >> 24
    }

    fn noise(&self, len: usize) -> Vec<u8> {
        (0..len.div_ceil(4)).flat_map(|_| (self.random() as u32).to_le_bytes()).take(len).collect()
    }

    async fn connect(&self, target: SocketAddr, config: &ClientConfig) -> Option<Connection> {
        let name = "replica.paxos.internal";
        let connecting = self.endpoint.connect_with(config.clone(), target, name).ok()?;
        timeout(ACT_MAX, connecting).await.ok()?.ok()
    }

    /// Returns a prelude and a Hello, as in docs/formats/quic.md.
    fn hello(&self, lane: u8) -> Vec<u8> {
        let mut bytes = vec![b'P', b'X', b'Q', lane];
        bytes.extend(frame_header(48, 0x10));
        bytes.extend(1_u16.to_le_bytes());
        bytes.extend(TRAITOR.to_le_bytes());
        bytes.extend((8_u32 << 20).to_le_bytes());
        bytes.extend(0_u64.to_le_bytes());
        bytes.extend(self.cluster.to_le_bytes());
        bytes.extend(((1_u64 << 32) | 7).to_le_bytes());
        bytes.extend([0; 8]);
        bytes
    }

    /// Sends bytes as a member on a new connection, and waits for the result.
    async fn say(&self, target: SocketAddr, bytes: &[u8]) {
        let Some(connection) = self.connect(target, &self.member).await else { return };
        let Ok(mut stream) = connection.open_uni().await else { return };
        if stream.write_all(bytes).await.is_ok() {
            let _closed = timeout(ACT_MAX, connection.closed()).await;
        }
    }

    async fn flood(&self, target: SocketAddr) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        for _ in 0..16 {
            // A long header with version 1, two connection ids and no token, followed by a random
            // payload.
            let mut packet = vec![0xc3, 0, 0, 0, 1, 8];
            packet.extend(self.noise(8));
            packet.push(8);
            packet.extend(self.noise(8));
            packet.extend([0, 0x44, 0xa0]);
            packet.extend(self.noise(0x4a0));
            let _sent = socket.send_to(&packet, target).await;
        }
        if let Some(connection) = self.connect(target, &self.stranger).await {
            let _closed = timeout(ACT_MAX, connection.closed()).await;
        }
    }

    async fn garbage(&self, target: SocketAddr) {
        let noise = self.noise(1200);
        match self.random() % 6 {
            0 => {
                let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
                let _sent = socket.send_to(&noise, target).await;
            }
            // Garbage in place of a handshake, or inside one.
            kind @ (1 | 2) => {
                let Ok(mut socket) = TcpStream::connect(target).await else { return };
                let head: &[u8] = if kind == 1 { &[] } else { &[22, 3, 1, 4, 0xb0, 1, 0, 4, 0xac] };
                let _said = socket.write_all(&[head, &noise].concat()).await;
                let _closed = timeout(ACT_MAX, socket.read(&mut [0; 64])).await;
            }
            3 => self.say(target, &noise).await,
            4 => self.say(target, &[&self.hello(0)[..12], &noise].concat()).await,
            _ => self.say(target, &[&self.hello(0)[..], &noise].concat()).await,
        }
    }

    async fn slow(&self, target: SocketAddr, place: usize) {
        let pause = Duration::from_millis(100);
        if place.is_multiple_of(2) {
            let Ok(mut socket) = TcpStream::connect(target).await else { return };
            for byte in [22, 3, 1, 2, 0, 1].into_iter().chain([0; 512]) {
                if socket.write_all(&[byte]).await.is_err() {
                    return;
                }
                sleep(pause).await;
            }
        } else if let Some(connection) = self.connect(target, &self.member).await {
            let Ok(mut stream) = connection.open_uni().await else { return };
            for byte in self.hello(0) {
                if stream.write_all(&[byte]).await.is_err() {
                    return;
                }
                sleep(pause).await;
            }
        }
    }

    async fn claims(&self, target: SocketAddr) {
        let mut bytes = self.hello(0);
        match self.random() % 3 {
            0 => bytes[4..8].fill(255),
            1 => bytes.extend(frame_header(u32::MAX, 1)),
            _ => {
                bytes.extend(frame_header(8 << 20, 1));
                bytes.extend(self.noise(100 << 10));
            }
        }
        self.say(target, &bytes).await;
    }

    /// Sends well-formed frames with invalid bodies.
    async fn send_bad_frames(&self, target: SocketAddr, place: usize) {
        let lane = if place < 3 { 0 } else { 2 };
        let config = if lane == 0 { &self.member } else { &self.bulk };
        let Some(connection) = self.connect(target, config).await else { return };
        let Ok(mut stream) = connection.open_uni().await else { return };
        let mut second = None;
        let mut greeted = stream.write_all(&self.hello(lane)).await.is_ok();
        if lane == 0 && greeted {
            let Ok(mut log) = connection.open_uni().await else { return };
            greeted = log.write_all(b"PXQ\x01").await.is_ok();
            second = Some(log);
        }
        while greeted {
            let channel = 1 + self.random() % 3;
            let len = 1_usize << (self.random() % 17);
            let body = self.noise(len);
            let bytes = [&frame_header(len as u32, channel as u8)[..], &body].concat();
            let stream = match &mut second {
                Some(log) if self.random().is_multiple_of(2) => log,
                _ => &mut stream,
            };
            greeted = matches!(timeout(ACT_MAX, stream.write_all(&bytes)).await, Ok(Ok(())));
            self.next().await;
        }
    }

    /// Starts handshakes without reading the replies, and opens idle connections.
    async fn halves(&self) {
        let mut begun = VecDeque::new();
        let mut silent = VecDeque::new();
        for target in self.targets.iter().cycle() {
            self.next().await;
            let name = "replica.paxos.internal";
            begun.extend(self.send_only.connect_with(self.stranger.clone(), *target, name));
            if begun.len() > 2000 {
                begun.pop_front();
            }
            if self.random().is_multiple_of(8) {
                silent.extend(TcpStream::connect(target).await);
            }
            if silent.len() > 400 {
                silent.pop_front();
            }
        }
    }

    /// Runs the attack until the future is dropped.
    async fn attack(self: Arc<Self>, pattern: Pattern) {
        let places = match pattern {
            Pattern::Flood => 12,
            Pattern::Slow => 96,
            Pattern::Halves => return self.halves().await,
            Pattern::Garbage | Pattern::Claims | Pattern::Traitor => 6,
        };
        for place in 0..places {
            let attacker = Arc::clone(&self);
            // Each task acts sequentially. A member has only one link at a time.
            tokio::spawn(async move {
                let target = attacker.targets[place % attacker.targets.len()];
                loop {
                    attacker.next().await;
                    match pattern {
                        Pattern::Flood => attacker.flood(target).await,
                        Pattern::Garbage => attacker.garbage(target).await,
                        Pattern::Slow => attacker.slow(target, place).await,
                        Pattern::Claims => attacker.claims(target).await,
                        Pattern::Traitor => attacker.send_bad_frames(target, place).await,
                        Pattern::Halves => return,
                    }
                }
            });
        }
        std::future::pending::<()>().await;
    }
}

/// Runs an attack for the given time, and returns the number of actions and the share of a core
/// used.
pub(crate) fn attack(
    targets: Vec<SocketAddr>,
    home: &Path,
    pattern: Pattern,
    time: Duration,
) -> (u64, f64) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let attacker = Arc::new(Attacker::new(targets, home));
        let _over = timeout(time, Arc::clone(&attacker).attack(pattern)).await;
        let share = attacker.had().as_secs_f64() / attacker.began.0.elapsed().as_secs_f64();
        (attacker.acts.load(Ordering::Relaxed), share)
    })
}

fn frame_header(len: u32, channel: u8) -> [u8; 8] {
    let [a, b, c, d] = len.to_le_bytes();
    [a, b, c, d, channel, 0, 1, 0]
}

/// Returns a client config that presents this key and does not verify the server.
fn config_of(key: &KeyPair, protocol: &[u8]) -> ClientConfig {
    let certificate = CertificateParams::new(Vec::new()).unwrap().self_signed(key).unwrap();
    let private = PrivatePkcs8KeyDer::from(key.serialize_der());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut crypto = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServer))
        .with_client_auth_cert(vec![certificate.der().clone()], private.into())
        .unwrap();
    crypto.alpn_protocols = vec![protocol.to_vec()];
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(crypto).unwrap()));
    let mut transport = quinn::TransportConfig::default();
    // Unanswered connections time out silently.
    transport.max_idle_timeout(Some(ACT_MAX.try_into().unwrap()));
    config.transport_config(Arc::new(transport));
    config
}

/// A verifier that accepts any server certificate.
#[derive(Debug)]
struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let provider = rustls::crypto::ring::default_provider();
        provider.signature_verification_algorithms.supported_schemes()
    }
}
