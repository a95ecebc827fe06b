//! A misbehaving peer for tests. It builds connections directly from the format specifications,
//! with arbitrary keys and bytes.
#![allow(dead_code, reason = "the wrong-key helpers are unused without TLS")]
#![allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;

use paxos_core::membership::{KeyPin, Member};
use paxos_transport_quic::{Carrier, Identity, Limits, QuicOptions};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ConnectionError, Endpoint};
use rustls::client::ClientConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::CARRIER;
use super::support::{self, Host, PATIENCE, Seat, life, membership};

/// A real transport (replica 1) and the key of a misbehaving peer (replica 2).
pub(crate) struct Attack {
    pub(crate) host: Host,
    pub(crate) members: Vec<Member>,
    pub(crate) target: SocketAddr,
    pub(crate) key: rcgen::KeyPair,
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Aim {
    Link,
    Bulk,
}

impl Attack {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self::on(limits, |options| options)
    }

    /// Like `new`, but lets `change` modify the transport's options.
    pub(crate) fn on(limits: &Limits, change: impl FnOnce(QuicOptions) -> QuicOptions) -> Self {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut seats = [Seat::new(1), Seat::new(2)];
        seats[1].member.keys = vec![pin_of(&key)];
        seats[1].member.addresses.clear();
        let members: Vec<_> = seats.iter().map(|seat| seat.member.clone()).collect();
        let options = seats[0].options(&membership(members.clone())).limits(limits.clone());
        let host = Host::start(change(options), life(1));
        let target = host.transport.local_addr().unwrap();
        Self { host, members, target, key }
    }

    /// Switches to a new key.
    pub(crate) fn rekey(&mut self) {
        self.key = rcgen::KeyPair::generate().unwrap();
    }

    pub(crate) fn pin(&self) -> KeyPin {
        pin_of(&self.key)
    }

    /// Returns the TLS configuration with which the peer opens a connection for `aim`.
    pub(crate) fn crypto(&self, aim: Aim) -> ClientConfig {
        showing(&self.key, aim)
    }

    pub(crate) async fn connect(&self) -> Raw {
        self.connect_with(self.crypto(Aim::Link)).await
    }

    pub(crate) async fn connect_with(&self, crypto: ClientConfig) -> Raw {
        Raw::connect(self.target, crypto, Aim::Link).await.unwrap()
    }

    /// Connects with `crypto` and asserts that the TLS handshake is refused.
    pub(crate) async fn refused_by_tls(&self, crypto: ClientConfig) {
        refused_by_tls(self.target, crypto).await;
    }

    /// Opens a connection and establishes a link over it.
    pub(crate) async fn link(&mut self) -> Raw {
        let mut connection = self.connect().await;
        connection.say(&opening(0, &hello())).await;
        self.host.up(2).await;
        connection
    }
}

/// Returns a TLS configuration that presents `key` in a self-signed certificate.
pub(crate) fn showing(key: &rcgen::KeyPair, aim: Aim) -> ClientConfig {
    let params = rcgen::CertificateParams::new(vec!["x.internal".into()]).unwrap();
    let certificate = params.self_signed(key).unwrap().der().clone();
    let private = PrivatePkcs8KeyDer::from(key.serialize_der());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Credulous::default()))
        .with_client_auth_cert(vec![certificate], private.into())
        .unwrap();
    let alpn: &[u8] = match (CARRIER, aim) {
        (Carrier::Quic, Aim::Link) => b"paxos/1",
        (Carrier::Quic, Aim::Bulk) => b"paxos-bulk/1",
        _ => b"paxos-tcp/1",
    };
    config.alpn_protocols = vec![alpn.to_vec()];
    config
}

/// Connects with `crypto` and asserts that the TLS handshake is refused.
pub(crate) async fn refused_by_tls(target: SocketAddr, crypto: ClientConfig) {
    match Raw::connect(target, crypto, Aim::Link).await {
        // In TLS 1.3, the client's handshake completes before the server has checked its key.
        Ok(Raw::Quic { connection, .. }) => {
            let closed = tokio::time::timeout(PATIENCE, connection.closed()).await.unwrap();
            let by_tls = matches!(closed, ConnectionError::ConnectionClosed(_));
            assert!(by_tls, "the handshake succeeded before the close: {closed}");
        }
        Ok(Raw::Tcp { .. }) => panic!("the handshake must fail"),
        Err(_) => {}
    }
}

/// Returns the pin that the library computes when it loads `key` from a file.
fn pin_of(key: &rcgen::KeyPair) -> KeyPin {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key.pem");
    let mut options = std::fs::OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(&path);
    file.unwrap().write_all(key.serialize_pem().as_bytes()).unwrap();
    Identity::load(&path).unwrap().pin()
}

pub(crate) struct HelloFields {
    pub(crate) version: u16,
    pub(crate) oldest: u16,
    pub(crate) replica: u16,
    pub(crate) cluster: u128,
}

pub(crate) fn hello() -> HelloFields {
    HelloFields { version: 1, oldest: 0, replica: 2, cluster: support::CLUSTER.bits() }
}

/// Encodes a prelude and a Hello as specified in docs/formats/quic.md, without using the library.
pub(crate) fn opening(lane: u8, hello: &HelloFields) -> Vec<u8> {
    let mut bytes = b"PXQ".to_vec();
    bytes.push(lane);
    bytes.extend(48_u32.to_le_bytes());
    bytes.extend([0x10, 0]);
    bytes.extend(1_u16.to_le_bytes());
    bytes.extend(hello.version.to_le_bytes());
    bytes.extend(hello.replica.to_le_bytes());
    bytes.extend((8_u32 << 20).to_le_bytes());
    bytes.extend(0_u64.to_le_bytes());
    bytes.extend(hello.cluster.to_le_bytes());
    bytes.extend(life(1).bits().to_le_bytes());
    bytes.extend(hello.oldest.to_le_bytes());
    bytes.extend([0; 6]);
    bytes
}

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

/// A connection and the stream of its first lane.
pub(crate) enum Raw {
    Quic {
        _endpoint: Endpoint,
        connection: quinn::Connection,
        stream: Option<quinn::SendStream>,
    },
    /// Follows docs/formats/tcp.md, without using the library.
    Tcp {
        sockets: Vec<Box<dyn Duplex>>,
        heard: Vec<u8>,
    },
}

impl Raw {
    pub(crate) async fn connect(
        target: SocketAddr,
        crypto: ClientConfig,
        aim: Aim,
    ) -> Result<Self, String> {
        if CARRIER == Carrier::Quic {
            let endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
            let crypto = QuicClientConfig::try_from(crypto).unwrap();
            let config = quinn::ClientConfig::new(Arc::new(crypto));
            let connecting = endpoint.connect_with(config, target, "replica.paxos.internal");
            let Err(connecting) = connecting.unwrap().into_0rtt() else {
                panic!("0-RTT must be available");
            };
            let connection = connecting.await.map_err(|error| error.to_string())?;
            return Ok(Self::Quic { _endpoint: endpoint, connection, stream: None });
        }
        let lanes: &[u8] = if aim == Aim::Link { &[0, 1] } else { &[2] };
        let mut sockets = Vec::new();
        for lane in lanes {
            sockets.push(socket(target, &crypto, *lane, u128::from(target.port())).await?);
        }
        Ok(Self::Tcp { sockets, heard: Vec::new() })
    }

    /// Writes to the stream of the first lane.
    pub(crate) async fn say(&mut self, bytes: &[u8]) {
        match self {
            Self::Quic { connection, stream, .. } => {
                if stream.is_none() {
                    *stream = Some(connection.open_uni().await.unwrap());
                }
                stream.as_mut().unwrap().write_all(bytes).await.unwrap();
            }
            Self::Tcp { sockets, .. } => {
                for bytes in bytes.chunks(32 << 10) {
                    let mut record = (bytes.len() as u16).to_le_bytes().to_vec();
                    record.extend([0, 0]);
                    let sum = crc32c::crc32c_append(crc32c::crc32c(&record), bytes);
                    record.extend(sum.to_le_bytes());
                    record.extend(bytes);
                    write(&mut sockets[0], &record).await;
                }
            }
        }
    }

    /// Reads the first lane's next record, skipping keep-alives. Returns its kind and body.
    async fn record(socket: &mut Box<dyn Duplex>) -> (u8, Vec<u8>) {
        loop {
            let mut header = [0; 8];
            socket.read_exact(&mut header).await.unwrap();
            let mut body = vec![0; usize::from(u16::from_le_bytes([header[0], header[1]]))];
            socket.read_exact(&mut body).await.unwrap();
            let sum = crc32c::crc32c_append(crc32c::crc32c(&header[..4]), &body);
            assert_eq!(header[4..], sum.to_le_bytes(), "the checksum covers header and body");
            if header[2] != 1 {
                return (header[2], body);
            }
        }
    }

    /// Reads the first `len` bytes of the peer's first stream.
    pub(crate) async fn hear(&mut self, len: usize) -> Vec<u8> {
        match self {
            Self::Quic { connection, .. } => {
                let mut bytes = vec![0; len];
                let mut stream = connection.accept_uni().await.unwrap();
                stream.read_exact(&mut bytes).await.unwrap();
                bytes
            }
            Self::Tcp { sockets, heard } => {
                while heard.len() < len {
                    let (kind, body) = Self::record(&mut sockets[0]).await;
                    assert_eq!(kind, 0, "expected a data record");
                    heard.extend(body);
                }
                heard[..len].to_vec()
            }
        }
    }

    /// Waits until the peer closes the connection, and returns the reason.
    pub(crate) async fn closed(&mut self) -> String {
        let closed = async {
            match self {
                Self::Quic { connection, .. } => match connection.closed().await {
                    ConnectionError::ApplicationClosed(close) => {
                        String::from_utf8(close.reason.to_vec()).unwrap()
                    }
                    error => panic!("expected a protocol close code, got {error}"),
                },
                Self::Tcp { sockets, .. } => loop {
                    let (kind, body) = Self::record(&mut sockets[0]).await;
                    if kind == 2 {
                        break String::from_utf8(body[4..].to_vec()).unwrap();
                    }
                },
            }
        };
        tokio::time::timeout(PATIENCE, closed).await.expect("timed out waiting for the close")
    }

    /// Closes the connection without a reason.
    pub(crate) fn hang_up(self) {
        if let Self::Quic { connection, .. } = self {
            connection.close(0_u32.into(), b"");
        }
    }
}

/// Opens one TCP socket and completes its opening exchange.
pub(crate) async fn socket(
    target: SocketAddr,
    crypto: &ClientConfig,
    lane: u8,
    token: u128,
) -> Result<Box<dyn Duplex>, String> {
    let stream = TcpStream::connect(target).await.unwrap();
    let mut socket: Box<dyn Duplex> = if CARRIER == Carrier::TcpPlain {
        Box::new(stream)
    } else {
        let tls = tokio_rustls::TlsConnector::from(Arc::new(crypto.clone()));
        let name = "replica.paxos.internal".try_into().unwrap();
        Box::new(tls.connect(name, stream).await.map_err(|error| error.to_string())?)
    };
    // The opening asks for replica 1.
    let mut opening = vec![b'P', b'X', b'T', lane, 1, 0, 0, 0];
    opening.extend(token.to_le_bytes());
    // The write may fail if the peer has already refused. The refusal is read below.
    let _ = socket.write_all(&opening).await;
    let _ = socket.flush().await;
    let mut welcome = [0; 4];
    socket.read_exact(&mut welcome).await.map_err(|error| error.to_string())?;
    assert_eq!(welcome, opening[..4]);
    Ok(socket)
}

pub(crate) async fn write(socket: &mut Box<dyn Duplex>, bytes: &[u8]) {
    let written = tokio::time::timeout(PATIENCE, socket.write_all(bytes)).await;
    written.expect("timed out writing to the peer").unwrap();
    socket.flush().await.unwrap();
}

/// A certificate verifier that accepts every server.
#[derive(Debug, Default)]
pub(crate) struct Credulous {
    /// Whether the server must present a raw public key.
    pub(crate) raw: bool,
}

impl ServerCertVerifier for Credulous {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        rustls::crypto::ring::default_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        self.raw
    }
}
