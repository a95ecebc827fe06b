//! Clusters over TCP, over a custom carrier, and while they change their carrier.

use std::io;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex};

use futures::future::join_all;
use paxos_transport_quic::Carrier::{self, Quic, Tcp, TcpPlain};
use paxos_transport_quic::{StreamCarrier, SyncStream};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use tokio::io::{AsyncRead, AsyncWrite, BufStream, DuplexStream};
use tokio::sync::mpsc;

use super::access::dialer;
use super::credentials::Pki;
use super::support::nodes::{alone, connected};
use super::*;
use crate::service::control::exchange::describe;

/// Starts a node while another program has the same port of the other protocol.
async fn start_beside_other_program(
    site: &Site,
    node: usize,
    carrier: Carrier,
) -> (AppNode<Words>, Box<dyn Send>) {
    let address = &site.addresses[node];
    let other: Box<dyn Send> = if carrier == Quic {
        Box::new(TcpListener::bind(address).unwrap())
    } else {
        Box::new(UdpSocket::bind(address).unwrap())
    };

    let mut settings = site.settings(node).transport([carrier]);
    settings.node.snapshot_slots = 5;
    settings.node.trim_reserve_bytes = 1;
    (start_ready(settings).await, other)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_switches_to_tcp_and_back_one_node_at_a_time() {
    let site = Site::new().await;
    let mut nodes =
        join_all((0..3).map(|node| start_beside_other_program(&site, node, Quic))).await;
    let client = connected(&site.settings(3)).await;

    let mut said = 0;
    for carrier in [Tcp, Quic] {
        for index in 0..3 {
            let (node, other) = nodes.remove(index);
            node.shutdown().await.unwrap();
            drop(other);
            // The node then needs a snapshot, which travels on a connection that its sender dials.
            for _ in 0..30 {
                said += 1;
                assert_eq!(client.execute("word".into()).await, Ok(said));
            }

            nodes.insert(index, start_beside_other_program(&site, index, carrier).await);
            assert_eq!(count(&nodes[index].0, "word").await, said);
        }
    }
}

/// In real time, because a simulated network has no QUIC.
#[tokio::test]
async fn client_with_the_other_transport_is_told_of_its_wrong_secret() {
    let site = Site::new().await;
    let _node = alone(site.settings(0).transport([Tcp])).await;

    let mut stranger = site.settings(3).transport([Quic]);
    stranger.credentials = Some(Secret::generate().into());
    stranger.node.request_timeout = Duration::from_secs(1);
    let error = crate::connect::<Words>(stranger).await.unwrap_err().to_string();
    assert!(error.contains("over TCP: ") && error.contains("wrong secret"), "{error}");
}

#[tokio::test]
async fn directory_remembers_both_carriers_and_each_serves_clients() {
    let site = Site::new().await;
    let both = site.settings(0).with_vars([("PAXOS_TRANSPORT", "quic, TCP")]).unwrap();
    alone(both).await.shutdown().await.unwrap();
    drop(TcpListener::bind(&site.addresses[0]).expect("a shutdown releases the port"));

    let node = alone(site.settings(0)).await;
    UdpSocket::bind(&site.addresses[0]).unwrap_err();
    for (carrier, expected) in [(Tcp, 1), (Quic, 2)] {
        let client = connected(&site.listing(3, &[0]).transport([carrier])).await;
        assert_eq!(client.execute("first".into()).await, Ok(expected));
    }
    node.shutdown().await.unwrap();

    let error = open(site.settings(0).transport([TcpPlain]), Words::default()).await.unwrap_err();
    assert!(error.to_string().starts_with("transport: tcp-plain cannot"), "{error}");
}

#[tokio::test]
async fn tcp_tells_a_caller_why_its_certificate_is_refused() {
    let site = Site::new().await;
    let pki = Pki::new();
    let mut settings = pki.issue(&site, 0, "127.0.0.1", ServerAuth).transport([Tcp]);
    settings.member_names = vec!["127.0.0.1".to_owned()];
    settings.client_names = vec!["welcome".to_owned()];
    let _node = alone(settings).await;

    let welcome = dialer(&pki.issue(&site, 3, "welcome", ClientAuth).transport([Tcp]));
    eventually("an answer", async || describe(&welcome, &site.addresses[0], None).await.ok()).await;

    let stranger = dialer(&pki.issue(&site, 4, "stranger", ClientAuth).transport([Tcp]));
    let refusal = async || {
        let error = describe(&stranger, &site.addresses[0], None).await.unwrap_err();
        error.contains("it refused this process").then_some(error)
    };
    let refusal = eventually("the refusal", refusal).await;
    assert!(refusal.contains("member or client"), "{refusal}");
}

#[tokio::test]
async fn silent_sockets_do_not_keep_a_caller_out() {
    let site = Site::new().await;
    let mut settings = site.settings(0).transport([Tcp]);
    settings.network.handshakes_max = 4;
    settings.network.handshake_timeout = PATIENCE;
    let caller = dialer(&settings);
    let _node = alone(settings).await;

    let address = &site.addresses[0];
    let _silent: Vec<_> = (0..20).map(|_| TcpStream::connect(address).unwrap()).collect();
    describe(&caller, address, None).await.unwrap();
}

/// A stream that is not `Sync`.
pub(super) trait Pipe: AsyncRead + AsyncWrite + Send + Unpin {}

impl Pipe for BufStream<DuplexStream> {}

fn pipe(stream: DuplexStream) -> SyncStream<Box<dyn Pipe>> {
    let stream: Box<dyn Pipe> = Box::new(BufStream::new(stream));
    SyncStream::new(stream)
}

/// Small pipes in memory that deliver nothing before a flush.
#[derive(Clone, Default)]
pub(super) struct Pipes(Arc<Mutex<HashMap<String, mpsc::Sender<DuplexStream>>>>);

impl StreamCarrier for Pipes {
    type Stream = SyncStream<Box<dyn Pipe>>;
    type Listener = mpsc::Receiver<DuplexStream>;

    fn listen(&self, address: &str) -> io::Result<Self::Listener> {
        let (sender, listener) = mpsc::channel(16);
        let previous = self.0.lock().unwrap().insert(address.to_owned(), sender);
        assert!(previous.is_none_or(|previous| previous.is_closed()), "{address} is in use");
        Ok(listener)
    }

    async fn accept(&self, listener: &mut Self::Listener) -> io::Result<Self::Stream> {
        Ok(pipe(listener.recv().await.unwrap()))
    }

    async fn connect(&self, address: &str) -> io::Result<Self::Stream> {
        let listener = self.0.lock().unwrap().get(address).cloned();
        let (near, far) = tokio::io::duplex(4096);
        listener.ok_or(io::ErrorKind::NotFound)?.send(far).await.map_err(io::Error::other)?;
        Ok(pipe(near))
    }
}

#[tokio::test]
async fn custom_carrier_founds_heals_authenticates_and_serves_clients() {
    let mut site = Site::new().await;
    site.addresses = (1..=4).map(|number| format!("pipe.invalid:{number}")).collect();
    let pipes = Pipes::default();
    let settings = |node| site.settings(node).carrier(pipes.clone());

    let nodes = join_all((0..3).map(|node| start_ready(settings(node)))).await;
    let client = connected(&settings(3)).await;
    assert_eq!(client.execute("first".into()).await, Ok(1));
    assert_eq!(client.execute("long".repeat(20_000)).await, Ok(1));

    site.wipe(0, &nodes[0]).await;
    let healed = start_ready(settings(0)).await;
    has_voters(&healed, &[2, 3, 4]).await;
    assert_eq!(client.execute("first".into()).await, Ok(2));
    assert_eq!(count(&healed, "first").await, 2);

    let error = open(Settings { listen: None, ..settings(3) }, Words::default()).await.unwrap_err();
    assert!(error.to_string().starts_with("listen is not set"), "{error}");
    let stranger = Settings { credentials: Some(Secret::generate().into()), ..settings(3) };
    waits_because(&start(stranger).await, "wrong secret").await;
}
