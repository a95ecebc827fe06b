//! A closed loop with the records, keys and connections of `bench --app record --connect`.

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU64};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::json;

use crate::Error;
use crate::machine::Put;
use crate::wire::{self, Answer, ClientId, Request};

const CLIENTS_PER_LINK: usize = 64;
/// The length of the initial records' text.
const FILL_TEXT_LEN: usize = 40;
const ELECTION_MAX: Duration = Duration::from_secs(30);
const ELECTION_POLL: Duration = Duration::from_millis(20);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The addresses of all nodes
    #[arg(long, value_name = "IP:PORT,...", value_delimiter = ',', required = true)]
    peers: Vec<SocketAddr>,
    /// Concurrent clients, each with one request in flight
    #[arg(long, value_name = "N", default_value = "1024")]
    clients: NonZeroU16,
    /// Records in the map, which the requests use in turn
    #[arg(long, value_name = "N", default_value = "1000")]
    entries: NonZeroU64,
    /// Size of each written record's text
    #[arg(long, value_name = "BYTES", default_value = "256")]
    payload: usize,
    /// Percentage of requests that are reads
    #[arg(long, value_name = "PERCENT", default_value = "0")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=100))]
    reads: u64,
    /// Warm-up time
    #[arg(long, value_name = "S", default_value = "0.5", value_parser = seconds)]
    warm_up: Duration,
    /// Measurement time
    #[arg(long, value_name = "S", default_value = "5", value_parser = seconds)]
    seconds: Duration,
}

fn seconds(text: &str) -> Result<Duration, Error> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}

/// Prints the rate, and the latencies in microseconds. Fails if any request does.
pub(crate) async fn run(options: Options) -> Result<(), Error> {
    let leader = tokio::time::timeout(ELECTION_MAX, leader(&options.peers)).await;
    let mut clients = connect(leader.map_err(|_| "no node leads")?, options.clients.get()).await?;
    fill(&mut clients[0], options.entries.get()).await?;

    let begin = Instant::now() + options.warm_up;
    let load = Arc::new(Load { options, begin, next_number: AtomicU64::new(0) });
    let tasks = clients.into_iter().map(|client| tokio::spawn(Arc::clone(&load).repeat(client)));
    let mut latencies = Vec::new();
    for of_client in try_join_all(tasks).await? {
        latencies.extend(of_client?);
    }

    latencies.sort_unstable();
    let longest = latencies.last().ok_or("no request was answered in time")?;
    let percentile = |percent: usize| latencies[latencies.len() * percent / 100];
    let seconds = load.options.seconds.as_secs_f64();
    let row = json!({
        "seconds": seconds,
        "answers_per_second": latencies.len() as f64 / seconds,
        "latency": { "p50": percentile(50), "p99": percentile(99), "max": longest },
    });
    println!("{:#}", json!({ "rows": [row] }));
    Ok(())
}

/// Waits until a node answers a read.
async fn leader(peers: &[SocketAddr]) -> SocketAddr {
    loop {
        for peer in peers {
            if let Ok(mut clients) = connect(*peer, 1).await
                && let Ok(Ok(_)) = clients[0].call(Request::Get(0)).await
            {
                return *peer;
            }
        }
        tokio::time::sleep(ELECTION_POLL).await;
    }
}

async fn connect(address: SocketAddr, count: u16) -> Result<Vec<Client>, Error> {
    let count = usize::from(count);
    let mut clients = Vec::new();
    while clients.len() < count {
        let connection = wire::connect::<(ClientId, Answer), _>(address, wire::CALLS).await?;
        let (sink, mut answers) = connection.split();
        let (calls_tx, calls_rx) = mpsc::unbounded();
        tokio::spawn(calls_rx.map(Ok).forward(sink));

        let mut inboxes = Vec::new();
        for id in 0..CLIENTS_PER_LINK.min(count - clients.len()) {
            let (inbox_tx, inbox) = mpsc::unbounded();
            inboxes.push(inbox_tx);
            clients.push(Client { id, calls: calls_tx.clone(), inbox });
        }
        tokio::spawn(async move {
            while let Ok(Some((id, answer))) = answers.try_next().await {
                drop(inboxes[id].unbounded_send(answer));
            }
        });
    }
    Ok(clients)
}

/// Puts a record at each key. It sends them all at once, so that they share their syncs.
async fn fill(client: &mut Client, entries: u64) -> Result<(), Error> {
    for key in 0..entries {
        client.send(Request::Put(Put::new(key, 0, FILL_TEXT_LEN)))?;
    }
    for _ in 0..entries {
        client.receive().await??;
    }
    Ok(())
}

struct Client {
    id: ClientId,
    calls: UnboundedSender<(ClientId, Request)>,
    inbox: UnboundedReceiver<Answer>,
}

impl Client {
    fn send(&self, request: Request) -> Result<(), &'static str> {
        self.calls.unbounded_send((self.id, request)).map_err(|_| "the connection has ended")
    }

    async fn receive(&mut self) -> Result<Answer, &'static str> {
        self.inbox.next().await.ok_or("the connection has ended")
    }

    async fn call(&mut self, request: Request) -> Result<Answer, &'static str> {
        self.send(request)?;
        self.receive().await
    }
}

struct Load {
    options: Options,
    /// The end of the warm-up.
    begin: Instant,
    next_number: AtomicU64,
}

impl Load {
    /// Runs one client. Returns the microseconds of each answer within the measurement time.
    async fn repeat(self: Arc<Self>, mut client: Client) -> Result<Vec<u32>, Error> {
        let Options { entries, payload, reads, seconds, .. } = self.options;
        let mut latencies = Vec::new();
        loop {
            let sent = Instant::now();
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let key = number % entries;
            if number % 100 < reads {
                client.call(Request::Get(key)).await??.ok_or("the key has no record")?;
            } else {
                client.call(Request::Put(Put::new(key, number, payload))).await??;
            }

            let now = Instant::now();
            if now >= self.begin + seconds {
                return Ok(latencies);
            }
            if now >= self.begin {
                latencies.push((now - sent).as_micros() as u32);
            }
        }
    }
}
