//! Batching and admission under load, in counts and simulated time.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::try_join_all;
use paxos::core::membership::KeyPin;
use paxos::core::port::{ClientConnector, ClientLink, ClientListener, Connecting};
use paxos::sim::simulate;
use paxos::{
    Batch, ClientError, Opener, Rejection, RemoteClient, RemoteOptions, ReplicaId, ServeOptions,
    Service, Settings, StateMachine, TestCluster,
};
use tokio::io::{AsyncRead as _, AsyncWrite as _, DuplexStream, ReadBuf, duplex};
use tokio::time::{Instant, sleep, sleep_until};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Spends simulated time as a real machine spends CPU time. A request is its cost in microseconds.
#[derive(Default)]
struct Worker {
    spent: AtomicU64,
}

impl Worker {
    async fn spend(&self, micros: u64) {
        let before = self.spent.fetch_add(micros, Relaxed);
        for _ in before / 1000..(before + micros) / 1000 {
            sleep(MILLISECOND).await;
        }
    }
}

#[paxos::async_trait]
impl StateMachine for Worker {
    type Command = u64;
    type Reply = ();
    type Query = u64;
    type Answer = ();

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<()> {
        self.spend(batch.commands.iter().sum()).await;
        vec![(); batch.commands.len()]
    }

    async fn query(&self, micros: u64) {
        self.spend(micros).await;
    }
}

/// Starts three nodes, and returns the leader first.
async fn start(settings: &str) -> (TestCluster, Vec<Service<Worker>>) {
    let cluster = TestCluster::with_settings(3, Settings::from_toml(settings).unwrap()).unwrap();
    let open = |settings| Opener::new(settings).machine(Worker::default());
    let mut nodes = cluster.start_with(open).await.unwrap();

    for node in &nodes {
        node.client().await.unwrap().execute(0).await.unwrap();
    }
    nodes.sort_by_key(|node| node.id() != node.leader());
    (cluster, nodes)
}

#[test]
#[ignore = "slow"]
fn reads_do_not_break_up_batches() {
    simulate(async {
        let (_cluster, nodes) = start("").await;
        let slots = || nodes[0].node().unwrap().metrics().batches_proposed;

        for node in &nodes[..2] {
            let before = slots();
            let client = node.node().unwrap().client();
            let callers = (0..1000).map(|caller| {
                let client = client.clone();
                tokio::spawn(async move {
                    for number in caller..caller + 20 {
                        match number % 10 {
                            0 => client.execute(0).await.unwrap(),
                            _ => client.query(20).await.unwrap(),
                        }
                    }
                })
            });
            try_join_all(callers).await.unwrap();

            let per_slot = 2000 / (slots() - before);
            assert!(per_slot >= 35, "{per_slot} commands per slot");
        }
    });
}

/// Offers three commands a millisecond for 2 s, to a machine that applies one. Returns the sorted
/// latencies of those that were admitted in the second half.
async fn overload(node: &Service<Worker>) -> Vec<Duration> {
    let client = node.node().unwrap().client();
    let begin = Instant::now();
    let calls = (0..6000).map(|number| {
        let client = client.clone();
        tokio::spawn(async move {
            sleep_until(begin + MILLISECOND * (number / 3)).await;
            let sent = Instant::now();
            let Err(error) = client.execute(1000).await else { return Some(sent.elapsed()) };

            assert_eq!(error, ClientError::Rejected(Rejection::Busy));
            assert_eq!(sent.elapsed(), Duration::ZERO);
            None
        })
    });

    let latencies = try_join_all(calls).await.unwrap();
    let mut latencies: Vec<_> = latencies.into_iter().skip(3000).flatten().collect();
    latencies.sort_unstable();
    latencies
}

#[test]
#[ignore = "slow"]
fn limit_on_queueing_delay_keeps_answers_fast_and_serves_a_light_client() {
    simulate(async {
        let (_cluster, nodes) = start("queue_delay_max = '50ms'").await;

        for node in &nodes[..2] {
            let light = node.node().unwrap().client();
            let writing = async {
                for _ in 0..10 {
                    light.execute(0).await.unwrap();
                }
            };
            let (latencies, ()) = tokio::join!(overload(node), writing);

            assert!(latencies.len() > 800, "{} of a possible 1,000", latencies.len());
            assert!(latencies[latencies.len() / 2] < 60 * MILLISECOND, "{latencies:?}");
            assert!(latencies[latencies.len() - 1] < 120 * MILLISECOND, "{latencies:?}");
        }
    });
}

/// One end of a client's link, which counts its writes.
struct Pipe {
    stream: DuplexStream,
    writes: Arc<AtomicU64>,
}

impl ClientLink for Pipe {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(into);
        Pin::new(&mut self.stream).poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().len())
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.writes.fetch_add(written.is_ready().into(), Relaxed);
        written
    }

    fn close(&mut self, _: &str) {}

    fn key(&self) -> Option<KeyPin> {
        None
    }

    fn remote(&self) -> String {
        "a pipe".to_owned()
    }
}

/// A listener or a connector that has one link.
struct OneLink(Mutex<Option<Box<dyn ClientLink>>>);

impl OneLink {
    fn new(stream: DuplexStream) -> (Self, Arc<AtomicU64>) {
        let writes = Arc::default();
        let pipe = Pipe { stream, writes: Arc::clone(&writes) };
        (Self(Mutex::new(Some(Box::new(pipe)))), writes)
    }
}

impl ClientListener for OneLink {
    fn poll_accept(&mut self, _: &mut Context<'_>) -> Poll<Option<Box<dyn ClientLink>>> {
        self.0.get_mut().unwrap().take().map_or(Poll::Pending, |link| Poll::Ready(Some(link)))
    }
}

impl ClientConnector for OneLink {
    fn replicas(&self) -> Vec<ReplicaId> {
        vec![ReplicaId::new(1)]
    }

    fn connect(&self, _: ReplicaId) -> Connecting {
        let link = self.0.lock().unwrap().take().expect("the link does not fail");
        Box::pin(async { Ok(link) })
    }
}

#[test]
fn remote_requests_and_answers_share_writes() {
    simulate(async {
        let (_cluster, nodes) = start("").await;
        let (near, far) = duplex(1 << 20);
        let (connector, client_writes) = OneLink::new(near);
        let (listener, node_writes) = OneLink::new(far);

        let _serving = nodes[0].node().unwrap().serve(listener, ServeOptions::default()).unwrap();
        let options = RemoteOptions::new(nodes[0].cluster().unwrap());
        let client =
            RemoteClient::<Worker>::connect_with(connector, options, paxos::Cbor).await.unwrap();

        let callers = (0..50).map(|_| {
            let client = client.clone();
            tokio::spawn(async move {
                for _ in 0..20 {
                    client.execute(0).await.unwrap();
                }
            })
        });
        try_join_all(callers).await.unwrap();

        let writes = [client_writes.load(Relaxed), node_writes.load(Relaxed)];
        assert!(writes.iter().all(|writes| *writes < 100), "{writes:?} writes for 1,000 commands");
    });
}
