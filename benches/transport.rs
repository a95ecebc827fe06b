//! Compares the QUIC and TCP transports with bare quinn and a bare socket, one way on loopback.
//!
//! Run with `cargo bench -p paxos-benches --bench transport`.
//! Criterion first measures each separately. They then
//! take turns sending the same bytes, and the median ratio per round is printed.
//!
//! Bare quinn uses its defaults and one stream, with writes of the same batch size. The bare socket
//! has no TLS. Neither does framing or identifies its peer, so they are upper limits for the
//! transports.

#![allow(
    clippy::unwrap_used,
    clippy::cast_precision_loss,
    clippy::print_stdout,
    missing_docs,
    reason = "a measurement, not a library"
)]

use std::future::poll_fn;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use paxos_core::ids::{ClusterId, Epoch, GroupId, Incarnation, ReplicaId};
use paxos_core::membership::{Member, Membership, WINDOW_DEFAULT};
use paxos_core::port::{Channel, Format, Frame, Lane, Sent, Transport as _, TransportEvent};
use paxos_core::quorum::QuorumRule;
use paxos_transport_quic::{Carrier, Identity, QuicOptions, QuicTransport};
use quinn::{ClientConfig, Endpoint, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

const ROUNDS: usize = 7;

/// The traffic of one round.
#[derive(Clone, Copy, Debug)]
struct Load {
    name: &'static str,
    lane: Lane,
    frame_bytes: usize,
    /// Frames sent without waiting.
    batch: usize,
    batches: usize,
}

const LOADS: [Load; 2] = [
    Load {
        name: "frames of 100 B, 64 at a time",
        lane: Lane::Log,
        frame_bytes: 100,
        batch: 64,
        batches: 20_000,
    },
    Load {
        name: "bulk, frames of 64 KiB",
        lane: Lane::Bulk,
        frame_bytes: 64 << 10,
        batch: 1,
        batches: 8_000,
    },
];

impl Load {
    fn frames(&self) -> usize {
        self.batch * self.batches
    }

    fn bytes(&self) -> usize {
        self.frames() * self.frame_bytes
    }
}

/// Two connected transports.
struct Adapter {
    /// Moved into the tasks during a round.
    ends: Option<(QuicTransport, QuicTransport)>,
}

impl Adapter {
    async fn start(carrier: Carrier) -> Self {
        let ids = [1, 2].map(ReplicaId::new);
        let mut setups = Vec::new();
        let mut members = Vec::new();
        for id in ids {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address =
                if carrier == Carrier::Quic { socket.local_addr() } else { listener.local_addr() };
            let identity = Identity::generate().unwrap();
            let mut member = Member::new(id);
            member.addresses.push(address.unwrap().to_string());
            member.keys.push(identity.pin());
            members.push(member);
            setups.push((id, identity, socket, listener));
        }
        let (rule, epoch) = (QuorumRule::Majority, Epoch::FIRST);
        let membership = Membership::new(epoch, members, Vec::new(), rule, WINDOW_DEFAULT).unwrap();
        let mut transports = setups.into_iter().map(|(replica, identity, socket, listener)| {
            let format = Format {
                cluster: ClusterId::new(1),
                group: GroupId::default(),
                replica,
                membership: membership.clone(),
            };
            let options = QuicOptions::new(&format, identity).carrier(carrier);
            let options = if carrier == Carrier::Quic {
                options.socket(socket)
            } else {
                options.tcp_listener(listener)
            };
            let mut transport = QuicTransport::new(options).unwrap();
            transport.start(Incarnation::first(0));
            transport
        });
        let (mut from, to) = (transports.next().unwrap(), transports.next().unwrap());
        while !matches!(next(&mut from).await, TransportEvent::Up { .. }) {}
        Self { ends: Some((from, to)) }
    }

    async fn send(&mut self, load: Load) -> Duration {
        let (mut from, mut to) = self.ends.take().unwrap();
        let peer = ReplicaId::new(2);
        let payload = Bytes::from(vec![7; load.frame_bytes]);
        let begin = Instant::now();
        let receiver = tokio::spawn(async move {
            let mut bytes = 0;
            while bytes < load.bytes() {
                if let TransportEvent::Frame { bytes: frame, .. } = next(&mut to).await {
                    bytes += frame.len();
                }
            }
            to
        });
        let sender = tokio::spawn(async move {
            for _ in 0..load.batches {
                for _ in 0..load.batch {
                    loop {
                        let chunks = vec![payload.clone()];
                        let frame =
                            Frame { lane: load.lane, key: None, channel: Channel::Core, chunks };
                        match from.send(peer, frame) {
                            Sent::Queued => break,
                            Sent::Full => {
                                while !matches!(
                                    next(&mut from).await,
                                    TransportEvent::Drained { .. }
                                ) {}
                            }
                            sent @ (Sent::Down | Sent::TooLarge) => panic!("{sent:?}"),
                        }
                    }
                }
            }
            from
        });
        self.ends = Some((sender.await.unwrap(), receiver.await.unwrap()));
        begin.elapsed()
    }
}

async fn next(transport: &mut QuicTransport) -> TransportEvent {
    poll_fn(|cx| transport.poll_event(cx)).await.expect("the transport is running")
}

/// A quinn connection with a self-signed certificate.
struct Quinn {
    from: quinn::Connection,
    to: quinn::Connection,
    _endpoints: [Endpoint; 2],
}

impl Quinn {
    async fn start() -> Self {
        let key = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
        let certificate = key.cert.der().clone();
        let secret = rustls::pki_types::PrivatePkcs8KeyDer::from(key.signing_key.serialize_der());
        let config = ServerConfig::with_single_cert(vec![certificate.clone()], secret.into());
        let server = Endpoint::server(config.unwrap(), "127.0.0.1:0".parse().unwrap()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate).unwrap();
        let mut client = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        client.set_default_client_config(
            ClientConfig::with_root_certificates(Arc::new(roots)).unwrap(),
        );
        let address = server.local_addr().unwrap();
        let accepted = async { server.accept().await.unwrap().await.unwrap() };
        let dialled = async { client.connect(address, "localhost").unwrap().await.unwrap() };
        let (to, from) = tokio::join!(accepted, dialled);
        Self { from, to, _endpoints: [server, client] }
    }

    async fn send(&self, load: Load) -> Duration {
        let batch = vec![7; load.batch * load.frame_bytes];
        let begin = Instant::now();
        let (from, to) = (self.from.clone(), self.to.clone());
        let sender = tokio::spawn(async move {
            let mut stream = from.open_uni().await.unwrap();
            for _ in 0..load.batches {
                stream.write_all(&batch).await.unwrap();
            }
            stream.finish().unwrap();
        });
        let receiver = tokio::spawn(async move {
            let mut stream = to.accept_uni().await.unwrap();
            let mut bytes = 0;
            while let Some(chunk) = stream.read_chunk(usize::MAX, true).await.unwrap() {
                bytes += chunk.bytes.len();
            }
            assert_eq!(bytes, load.bytes());
        });
        sender.await.unwrap();
        receiver.await.unwrap();
        begin.elapsed()
    }
}

/// Sends over a new socket, which is connected before the clock starts.
async fn send_bare(load: Load) -> Duration {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut from = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    from.set_nodelay(true).unwrap();
    let (mut to, _) = listener.accept().await.unwrap();
    let batch = vec![7; load.batch * load.frame_bytes];
    let begin = Instant::now();
    let sender = tokio::spawn(async move {
        for _ in 0..load.batches {
            from.write_all(&batch).await.unwrap();
        }
    });
    let receiver = tokio::spawn(async move {
        let (mut room, mut bytes) = (vec![0; 256 << 10], 0);
        while let count @ 1.. = to.read(&mut room).await.unwrap() {
            bytes += count;
        }
        assert_eq!(bytes, load.bytes());
    });
    sender.await.unwrap();
    receiver.await.unwrap();
    begin.elapsed()
}

/// A transport under comparison.
enum Contender {
    Links(Box<Adapter>),
    Quinn(Quinn),
    Socket,
}

impl Contender {
    /// Returns the time until the receiver has the whole load.
    fn time(&mut self, runtime: &Runtime, load: Load) -> Duration {
        match self {
            Self::Links(adapter) => runtime.block_on(adapter.send(load)),
            Self::Quinn(quinn) => runtime.block_on(quinn.send(load)),
            Self::Socket => runtime.block_on(send_bare(load)),
        }
    }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Prints each transport's rate and its ratio to the first, which is the baseline.
fn print_shares(runtime: &Runtime, contenders: &mut [(&str, Contender)], load: Load) {
    let round = |_| {
        contenders
            .iter_mut()
            .map(|(_, contender)| contender.time(runtime, load).as_secs_f64())
            .collect()
    };
    let rounds: Vec<Vec<f64>> = (0..ROUNDS).map(round).collect();
    println!("{}: medians of {ROUNDS} interleaved rounds", load.name);
    for (at, (name, _)) in contenders.iter().enumerate() {
        let micros = median(rounds.iter().map(|round| round[at])) * 1e6;
        println!(
            "  {name:<22} {:6.2} M frames/s {:6.0} MB/s {:5.2} of {}",
            load.frames() as f64 / micros,
            load.bytes() as f64 / micros,
            median(rounds.iter().map(|round| round[0] / round[at])),
            contenders[0].0,
        );
    }
}

fn transport(criterion: &mut Criterion) {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let _within = runtime.enter();
    let links = |carrier| Contender::Links(Box::new(runtime.block_on(Adapter::start(carrier))));
    let mut quic = [
        ("bare quinn", Contender::Quinn(runtime.block_on(Quinn::start()))),
        ("links over QUIC", links(Carrier::Quic)),
    ];
    let mut tcp = [
        ("a bare socket", Contender::Socket),
        ("links over plain TCP", links(Carrier::TcpPlain)),
        ("links over TLS", links(Carrier::Tcp)),
    ];
    for load in LOADS {
        let mut group = criterion.benchmark_group(load.name);
        group.sample_size(10).throughput(Throughput::Bytes((load.batch * load.frame_bytes) as u64));
        group.warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1));
        for (name, contender) in quic.iter_mut().chain(&mut tcp) {
            group.bench_function(*name, |bencher| {
                let of = |batches| Load { batches: usize::try_from(batches).unwrap(), ..load };
                bencher.iter_custom(|batches| contender.time(&runtime, of(batches)));
            });
        }
        group.finish();
        // Under `cargo test`, each sends one batch and nothing is measured.
        if std::env::args().any(|argument| argument == "--bench") {
            print_shares(&runtime, &mut quic, load);
            print_shares(&runtime, &mut tcp, load);
        }
    }
}

criterion_group!(benches, transport);
criterion_main!(benches);
