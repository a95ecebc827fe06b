//! The clients, which send random requests and record the history.
//!
//! # Invariants
//!
//! - A request is recorded once it may have reached a replica, and is never retried.
//! - Without a definite reply, the outcome is unknown.
//! - Each key has a limited number of operations, few of them unknown, to keep checking cheap.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use resp_client::{Client, Reply};
use testkit::Rng;

use crate::history::{Call, Operation, Outcome};

/// The number of concurrent clients.
pub(crate) const CLIENTS: u32 = 12;
/// The timeout of most clients. Longer than a replica's request timeout.
const TIMEOUT: Duration = Duration::from_millis(2_500);
/// The timeout of the other clients. Longer than a process pause, so they see replies sent after
/// it.
const TIMEOUT_LONG: Duration = Duration::from_secs(12);
/// Operations on one key before a new key replaces it.
const KEY_OPERATIONS: u64 = 150;
/// The number of operations that an unknown outcome counts as.
const UNKNOWN_COST: u64 = 20;
/// Keys of each kind that are in use at the same time.
const KEYS_AT_ONCE: usize = 3;
/// The attempts per final read, and the keys per request.
const FINAL_TRIES: u32 = 200;
const FINAL_KEYS: usize = 50;
/// The client id of the final reader at the first replica.
const FIRST_READER: u32 = 1001;

/// The size of the disk-filling values and the pause between them: a few megabytes per second.
const BULK_BYTES: usize = 64 << 10;
const BULK_PAUSE: Duration = Duration::from_millis(10);

/// Key prefixes: register, counter and list.
const KINDS: [char; 3] = ['r', 'n', 'l'];

/// State shared by the clients.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) begun: Instant,
    stop: AtomicBool,
    /// Whether faults are active.
    pub(crate) stressed: AtomicBool,
    /// Whether large values are written, so that disks fill up.
    pub(crate) bulky: AtomicBool,
    pub(crate) succeeded: AtomicU64,
    pub(crate) succeeded_stressed: AtomicU64,
    addresses: Vec<SocketAddr>,
    /// For each key position, the total cost of the operations on all its generations.
    places: Vec<AtomicU64>,
}

impl Shared {
    /// Nanoseconds since the run began.
    pub(crate) fn now(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }
}

/// The running clients.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) shared: Arc<Shared>,
    workers: Vec<JoinHandle<Vec<Operation>>>,
}

impl Load {
    /// Starts the clients. Each waits up to `pause_max` between requests.
    pub(crate) fn start(addresses: Vec<SocketAddr>, seed: u64, pause_max: Duration) -> Self {
        let shared = Arc::new(Shared {
            begun: Instant::now(),
            stop: AtomicBool::new(false),
            stressed: AtomicBool::new(false),
            bulky: AtomicBool::new(false),
            succeeded: AtomicU64::new(0),
            succeeded_stressed: AtomicU64::new(0),
            addresses,
            places: (0..KINDS.len() * KEYS_AT_ONCE).map(|_| AtomicU64::new(0)).collect(),
        });
        let mut workers: Vec<_> = (1..=CLIENTS)
            .map(|id| {
                let shared = Arc::clone(&shared);
                let timeout = if id % 4 == 0 { TIMEOUT_LONG } else { TIMEOUT };
                let rng = Rng::new(seed, u64::from(id));
                let worker = Worker { id, shared, rng, timeout, made: 0, seen: Vec::new() };
                thread::spawn(move || worker.run(pause_max))
            })
            .collect();
        let bulky = Arc::clone(&shared);
        let rng = Rng::new(seed, u64::from(CLIENTS) + 1);
        workers.push(thread::spawn(move || write_bulk(&bulky, rng)));
        Self { shared, workers }
    }

    /// Stops the clients and returns their history.
    pub(crate) fn stop(self) -> (Arc<Shared>, Vec<Operation>) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let ended = self
            .workers
            .into_iter()
            .map(|worker| worker.join().expect("client threads do not panic"));
        let mut history: Vec<_> = ended.flatten().collect();
        history.sort_by_key(|operation| (operation.start, operation.client));
        (self.shared, history)
    }
}

/// Overwrites a few keys with large values while `bulky` is set. These keys are never read, so the
/// writes are not recorded.
fn write_bulk(shared: &Shared, mut rng: Rng) -> Vec<Operation> {
    let value = "b".repeat(BULK_BYTES);
    let mut connection = None;
    while !shared.stop.load(Ordering::Relaxed) {
        thread::sleep(BULK_PAUSE);
        if !shared.bulky.load(Ordering::Relaxed) {
            continue;
        }
        let address = rng.pick(&shared.addresses);
        let ready = connection.take().or_else(|| Client::connect(address, TIMEOUT).ok());
        if let Some(mut client) = ready {
            let key = format!("bulk{}", rng.below(8));
            let said = client.call(&["SET", &key, &value]);
            connection = matches!(said, Ok(Reply::Simple(_))).then_some(client);
        }
    }
    Vec::new()
}

struct Worker {
    id: u32,
    shared: Arc<Shared>,
    rng: Rng,
    timeout: Duration,
    /// A counter that makes each written value unique.
    made: u64,
    seen: Vec<Operation>,
}

impl Worker {
    fn run(mut self, pause_max: Duration) -> Vec<Operation> {
        let mut connection = None;
        let mut node = 0;
        while !self.shared.stop.load(Ordering::Relaxed) {
            if connection.is_none() {
                node = self.rng.below(self.shared.addresses.len() as u64) as usize;
                connection = Client::connect(self.shared.addresses[node], self.timeout).ok();
            }
            let Some(mut client) = connection.take() else {
                thread::sleep(Duration::from_millis(self.rng.within(5, 50)));
                continue;
            };
            let (place, key, call) = self.choose();
            let start = self.shared.now();
            let (outcome, usable) = ask(&mut client, &key, &call);
            let end = self.shared.now();
            let rejected = matches!(outcome, Outcome::Rejected(_));
            self.count(&outcome, place);
            let asked = node as u16 + 1;
            let done = Operation { client: self.id, node: asked, start, end, key, call, outcome };
            self.seen.push(done);
            // Switch replicas occasionally, and often after a rejection.
            if usable && !self.rng.permille(if rejected { 500 } else { 10 }) {
                connection = Some(client);
            }
            let longest = pause_max.as_micros() as u64 * if rejected { 3 } else { 1 };
            thread::sleep(Duration::from_micros(self.rng.within(0, longest)));
        }
        self.seen
    }

    fn count(&self, outcome: &Outcome, place: usize) {
        let shared = &self.shared;
        match outcome {
            Outcome::Unknown => {
                shared.places[place].fetch_add(UNKNOWN_COST, Ordering::Relaxed);
            }
            Outcome::Rejected(_) => {}
            Outcome::Done | Outcome::Value(_) | Outcome::Integer(_) => {
                shared.succeeded.fetch_add(1, Ordering::Relaxed);
                if shared.stressed.load(Ordering::Relaxed) {
                    shared.succeeded_stressed.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }

    fn choose(&mut self) -> (usize, String, Call) {
        let place = self.rng.below(self.shared.places.len() as u64) as usize;
        let kind = KINDS[place % KINDS.len()];
        let used = self.shared.places[place].fetch_add(1, Ordering::Relaxed);
        let mut generation = used / KEY_OPERATIONS;
        if generation > 0 && self.rng.permille(30) {
            // Read an old key, to check that its value survived.
            generation = self.rng.below(generation);
            return (place, format!("{kind}{place}.{generation}"), Call::Get);
        }
        let key = format!("{kind}{place}.{generation}");
        self.made += 1;
        let value = format!("c{}.{}", self.id, self.made);
        let call = match (kind, self.rng.below(20)) {
            ('r', 0..=8) | ('n' | 'l', 0..=6) => Call::Get,
            ('r', 9..=12) => Call::Set(value),
            ('r', 13..=14) => Call::SetAbsent(value),
            ('r', 15..=17) => Call::Swap(value),
            ('r', _) => Call::Take,
            ('n', _) => Call::Increment,
            _ => Call::Append(format!("{value};")),
        };
        (place, key, call)
    }
}

/// Sends a request. Returns the outcome and whether the connection is reusable.
fn ask(client: &mut Client, key: &str, call: &Call) -> (Outcome, bool) {
    let reply = match call {
        Call::Get => client.call(&["GET", key]),
        Call::Set(value) => client.call(&["SET", key, value]),
        Call::SetAbsent(value) => client.call(&["SET", key, value, "NX"]),
        Call::Swap(value) => client.call(&["SET", key, value, "GET"]),
        Call::Take => client.call(&["GETDEL", key]),
        Call::Increment => client.call(&["INCR", key]),
        Call::Append(value) => client.call(&["APPEND", key, value]),
    };
    match reply {
        Ok(Reply::Simple(_)) => (Outcome::Done, true),
        Ok(Reply::Nil) => (Outcome::Value(None), true),
        Ok(Reply::Bulk(value)) => (bulk_outcome(&value), true),
        Ok(Reply::Integer(number)) => (Outcome::Integer(number), true),
        Ok(Reply::Error(text)) => match text.split(' ').next() {
            // Every other error means that the command was not executed.
            Some("UNKNOWN") | None => (Outcome::Unknown, true),
            Some(word) => (Outcome::Rejected(word.to_owned()), true),
        },
        Ok(Reply::Array(_) | Reply::Null | Reply::Map(_) | Reply::Verbatim(_)) | Err(_) => {
            (Outcome::Unknown, false)
        }
    }
}

/// Clients write only ASCII, so the checker rejects a value that the conversion alters.
fn bulk_outcome(value: &[u8]) -> Outcome {
    Outcome::Value(Some(String::from_utf8_lossy(value).into_owned()))
}

/// Reads every key at every replica, after the last fault.
pub(crate) fn read_finally(shared: &Shared, keys: &[String]) -> Result<Vec<Operation>, String> {
    let readings: Vec<_> = thread::scope(|scope| {
        let readers: Vec<_> = (0..shared.addresses.len())
            .map(|node| scope.spawn(move || read_at(shared, node, keys)))
            .collect();
        readers
            .into_iter()
            .map(|reader| reader.join().expect("reader threads do not panic"))
            .collect()
    });
    let mut all = Vec::new();
    for reading in readings {
        all.extend(reading?);
    }
    Ok(all)
}

/// Reads `keys` at one replica with `MGET`. Each key is recorded as a separate read.
fn read_at(shared: &Shared, node: usize, keys: &[String]) -> Result<Vec<Operation>, String> {
    let mut done = Vec::new();
    let mut connection = None;
    for some in keys.chunks(FINAL_KEYS) {
        let mut request = vec!["MGET"];
        request.extend(some.iter().map(String::as_str));
        let mut tries = 0;
        let (values, start, end) = loop {
            if tries == FINAL_TRIES {
                return Err(format!(
                    "replica {} cannot serve reads after the faults were healed",
                    node + 1
                ));
            }
            tries += 1;
            let address = shared.addresses[node];
            let ready = connection.take().or_else(|| Client::connect(address, TIMEOUT).ok());
            if let Some(mut client) = ready {
                let start = shared.now();
                if let Ok(Reply::Array(values)) = client.call(&request)
                    && values.len() == some.len()
                {
                    connection = Some(client);
                    break (values, start, shared.now());
                }
            }
            thread::sleep(Duration::from_millis(50));
        };
        for (key, value) in some.iter().zip(values) {
            let outcome = match value {
                Reply::Bulk(value) => bulk_outcome(&value),
                Reply::Nil => Outcome::Value(None),
                odd @ (Reply::Simple(_)
                | Reply::Error(_)
                | Reply::Integer(_)
                | Reply::Array(_)
                | Reply::Null
                | Reply::Map(_)
                | Reply::Verbatim(_)) => {
                    return Err(format!("MGET returned {odd:?} for {key}"));
                }
            };
            let (client, node) = (FIRST_READER + node as u32, node as u16 + 1);
            let (key, call) = (key.clone(), Call::Get);
            done.push(Operation { client, node, start, end, key, call, outcome });
        }
    }
    Ok(done)
}
