//! Closed-loop and open-loop load generators.
//!
//! In a closed loop, each client sends its next request when the previous one is answered. In an
//! open loop, requests arrive as a Poisson process, regardless of answers. Their latency counts
//! from the scheduled send time, so it includes queueing. Open-loop requests beyond the in-flight
//! limit are counted but not sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::client::{Client, Mix};
use crate::tally::{Latencies, Tally, no_latencies};

/// The open loop's in-flight limit, which is below a node's limit per client.
const UNANSWERED_MAX: u32 = 50_000;
/// The pause before a client retries after an error.
const PAUSE: Duration = Duration::from_millis(1);

/// The rate at which closed-loop clients submit their first requests. Encoding a gigabyte of
/// commands at once would keep the nodes, which share the runtime, from sending heartbeats.
const RAMP_BYTES_PER_SECOND: f64 = 128e6;

/// Returns the time in which a closed loop starts this many clients.
pub(crate) fn ramp(clients: usize, mix: &Mix) -> Duration {
    let bytes = clients * mix.together * mix.payload.len();
    Duration::from_secs_f64(bytes as f64 / RAMP_BYTES_PER_SECOND)
}

/// A running load.
pub(crate) struct Load {
    pub(crate) tally: Arc<Tally>,
    ended: Arc<AtomicBool>,
    source: Source,
}

enum Source {
    /// A task for each client.
    Closed(Vec<JoinHandle<()>>),
    /// A thread that sends requests on schedule, and the remaining in-flight permits.
    Open(thread::JoinHandle<Latencies>, Arc<Semaphore>),
}

impl Load {
    /// Starts a closed loop.
    pub(crate) fn closed(clients: Vec<Client>, mix: &Mix) -> Self {
        let (tally, ended) = (Arc::new(Tally::new()), Arc::new(AtomicBool::new(false)));
        let task = |(place, client): (usize, Client)| {
            let (tally, ended) = (Arc::clone(&tally), Arc::clone(&ended));
            client.runtime(&Handle::current()).clone().spawn(repeat(
                place,
                client,
                mix.clone(),
                tally,
                ended,
            ))
        };
        let tasks = clients.into_iter().enumerate().map(task).collect();
        Self { tally, ended, source: Source::Closed(tasks) }
    }

    /// Starts an open loop of `rate` requests per second, rotating through the clients.
    pub(crate) fn open(clients: Vec<Client>, mix: &Mix, rate: f64) -> Self {
        let (tally, ended) = (Arc::new(Tally::new()), Arc::new(AtomicBool::new(false)));
        let places = Arc::new(Semaphore::new(UNANSWERED_MAX as usize));
        let arrivals = Arrivals {
            clients,
            mix: Arc::new(mix.clone()),
            tally: Arc::clone(&tally),
            places: Arc::clone(&places),
            runtime: Handle::current(),
        };
        let until = Arc::clone(&ended);
        let thread = thread::spawn(move || arrivals.run(rate, &until));
        Self { tally, ended, source: Source::Open(thread, places) }
    }

    /// Stops sending and waits for all answers. For an open loop, returns how late requests were
    /// sent. That delay comes from this program, but is included in the latencies.
    pub(crate) async fn end(self) -> Result<Option<Latencies>, String> {
        self.ended.store(true, Ordering::Relaxed);
        match self.source {
            Source::Closed(tasks) => {
                for task in tasks {
                    task.await.map_err(|error| format!("a client task failed: {error}"))?;
                }
                Ok(None)
            }
            Source::Open(thread, places) => {
                let late = tokio::task::spawn_blocking(|| thread.join()).await;
                let late = late.ok().and_then(Result::ok).ok_or("the open-loop thread panicked")?;
                let all = places.acquire_many(UNANSWERED_MAX).await;
                all.map(drop).map_err(|error| error.to_string())?;
                Ok(Some(late))
            }
        }
    }
}

/// Runs one closed-loop client.
async fn repeat(place: usize, client: Client, mix: Mix, tally: Arc<Tally>, ended: Arc<AtomicBool>) {
    tokio::time::sleep(ramp(place, &mix)).await;
    let mut begin = Instant::now();
    for number in place as u64.. {
        if ended.load(Ordering::Relaxed) {
            return;
        }
        let (kind, outcome) = client.ask(&mix, number).await;
        let (end, failed) = (Instant::now(), outcome.is_err());
        tally.count(place, kind, end.duration_since(begin), outcome);
        begin = end;
        if failed {
            tokio::time::sleep(PAUSE).await;
            begin = Instant::now();
        }
    }
}

/// The state of the open loop's thread.
struct Arrivals {
    clients: Vec<Client>,
    mix: Arc<Mix>,
    tally: Arc<Tally>,
    places: Arc<Semaphore>,
    runtime: Handle,
}

impl Arrivals {
    fn run(&self, rate: f64, ended: &AtomicBool) -> Latencies {
        let (mut late, mut gaps) = (no_latencies(), Gaps::new(rate));
        let mut intended = Instant::now();
        for number in 0.. {
            intended += gaps.next();
            // Tokio's timers have only millisecond resolution.
            thread::sleep(intended.saturating_duration_since(Instant::now()));
            if ended.load(Ordering::Relaxed) {
                break;
            }
            late.saturating_record(intended.elapsed().as_nanos() as u64);
            self.send(number, intended);
        }
        late
    }

    fn send(&self, number: u64, intended: Instant) {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            self.tally.count_unsent();
            return;
        };
        let client = number as usize % self.clients.len();
        let (asks, mix) = (self.clients[client].clone(), Arc::clone(&self.mix));
        let tally = Arc::clone(&self.tally);
        self.clients[client].runtime(&self.runtime).spawn(async move {
            let (kind, outcome) = asks.ask(&mix, number).await;
            tally.count(client, kind, intended.elapsed(), outcome);
            drop(place);
        });
    }
}

/// Exponentially distributed times between requests.
struct Gaps {
    mean: f64,
    seed: u64,
}

impl Gaps {
    fn new(rate: f64) -> Self {
        Self { mean: 1.0 / rate, seed: 0x9e37_79b9_7f4a_7c15 }
    }

    fn next(&mut self) -> Duration {
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        // Uniform in (0, 1].
        let drawn = ((self.seed >> 11) + 1) as f64 / (1_u64 << 53) as f64;
        Duration::from_secs_f64(-drawn.ln() * self.mean)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use paxos::{Consistency, Delivery};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::kv::Connection;

    #[test]
    fn gaps_are_exponential_with_the_requested_mean() {
        let mut gaps = Gaps::new(1000.0);
        let drawn: Vec<f64> = (0..100_000).map(|_| gaps.next().as_secs_f64()).collect();
        let mean = drawn.iter().sum::<f64>() / drawn.len() as f64;
        assert!((mean - 0.001).abs() < 0.00002, "{mean}");
        // In an exponential distribution, a fraction of 1/e lies above the mean.
        let above = drawn.iter().filter(|gap| **gap > mean).count() as f64 / drawn.len() as f64;
        assert!((above - 0.3679).abs() < 0.01, "{above}");
    }
    /// Runs a server that answers all pending requests once per `stretch`.
    async fn stall(listener: TcpListener, stretch: Duration) {
        let (mut stream, _) = listener.accept().await.expect("the client connects");
        let mut bytes = vec![0; 1 << 20];
        loop {
            tokio::time::sleep(stretch).await;
            let read = stream.read(&mut bytes).await.expect("the connection is readable");
            let asked = String::from_utf8_lossy(&bytes[..read]).matches('*').count();
            if read == 0 || stream.write_all("+OK\r\n".repeat(asked).as_bytes()).await.is_err() {
                return;
            }
        }
    }

    /// Returns a client of a stalling server, and its request mix.
    async fn stalled() -> (Vec<Client>, Mix) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("it is bound").to_string();
        tokio::spawn(stall(listener, Duration::from_millis(200)));
        let connection = Connection::open(&address, Bytes::new()).await.expect("it listens");
        let (delivery, consistency) = (Delivery::default(), Consistency::default());
        let mix = Mix { payload: Bytes::new(), reads: 0, consistency, delivery, together: 1 };
        (vec![Client::Kv(connection)], mix)
    }

    /// A closed loop would record one slow request here, although a hundred were delayed.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn open_loop_keeps_sending_while_the_server_stalls() {
        let (clients, mix) = stalled().await;
        let began = Instant::now();
        let load = Load::open(clients, &mix, 1000.0);
        tokio::time::sleep(Duration::from_millis(800)).await;
        let (tally, lasted) = (Arc::clone(&load.tally), began.elapsed());
        load.end().await.expect("all are answered");
        let counted = tally.take();
        assert_eq!((counted.errors, counted.unsent), (0, 0), "{:?}", counted.error);
        // About one request per millisecond, each waiting until the server's next round.
        let (count, most) = (counted.writes.len(), lasted.as_millis() as u64 + 300);
        assert!((500..most).contains(&count), "{count} in {lasted:?}");
        let half = counted.writes.value_at_quantile(0.5) / 1_000_000;
        assert!((50..1000).contains(&half), "half of them waited {half} ms");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn latency_counts_from_the_scheduled_send_time() {
        let (clients, mix) = stalled().await;
        let (tally, places) = (Arc::new(Tally::new()), Arc::new(Semaphore::new(1)));
        let arrivals = Arrivals {
            clients,
            mix: Arc::new(mix),
            tally: Arc::clone(&tally),
            places: Arc::clone(&places),
            runtime: Handle::current(),
        };
        let late = Duration::from_secs(30);
        arrivals.send(0, Instant::now().checked_sub(late).expect("the uptime exceeds 30 s"));
        drop(places.acquire().await);
        assert!(tally.take().writes.max() >= late.as_nanos() as u64);
    }
}
