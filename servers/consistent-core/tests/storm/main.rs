//! Kills and pauses member processes while clients put, read, compare-and-set, hold leases and
//! watch.
//!
//! The default run is short. For a long one, use `STORM_SECONDS=1200 cargo test --release
//! -p consistent-core --test storm -- --nocapture`.
//! `STORM_SEED=N` repeats a run's random choices, but not its timing.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stderr, reason = "reports progress")]

mod judge;
mod nodes;
mod work;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_api::client::Client;
use etcd_api::messages::{CompactionRequest, CompactionResponse, WatchCreateRequest};
use tonic::{Code, Request};

use crate::judge::{Event, judge};
use crate::nodes::Nodes;
use crate::work::Shared;

const CLIENTS: usize = 8;
/// A run is extended until it has this many operations, up to `LONGEST` times its requested length.
const DONE_LEAST: usize = 300;
const LONGEST: u32 = 6;
/// Time that watches get to deliver all events after the faults end.
const SETTLE: Duration = Duration::from_secs(60);

/// A seeded pseudo-random generator.
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        // SplitMix64 (Steele, Lea and Flood, 2014).
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) % bound
    }
}

fn asked(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).map_or(otherwise, |text| text.parse().expect("a number"))
}

#[tokio::test(flavor = "multi_thread")]
async fn revisions_give_a_linearizable_order_under_faults() {
    let length = Duration::from_secs(asked("STORM_SECONDS", 10));
    let seed = asked("STORM_SEED", u64::from(std::process::id()));
    eprintln!("seed {seed}, {length:?}");
    let mut nodes = Nodes::start().await;
    let shared = Arc::new(Shared::new(nodes.endpoints()));
    let watches: Vec<_> = nodes
        .endpoints()
        .into_iter()
        .map(|endpoint| tokio::spawn(work::watch(Arc::clone(&shared), endpoint)))
        .collect();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| {
            tokio::spawn(work::ask(Arc::clone(&shared), client, Rng(seed ^ client as u64)))
        })
        .collect();

    let (begin, mut rng) = (Instant::now(), Rng(seed));
    while begin.elapsed() < length
        || shared.done() < DONE_LEAST && begin.elapsed() < length * LONGEST
    {
        nodes.inject_fault(&mut rng, length).await;
    }
    nodes.heal().await;
    shared.stop();
    for client in clients {
        client.await.unwrap();
    }
    let last = shared.last_revision().await;
    let mut told: Vec<Vec<Event>> = Vec::new();
    for watch in watches {
        shared.watch_until(last);
        told.push(tokio::time::timeout(SETTLE, watch).await.expect("a watch is stuck").unwrap());
    }
    let operations = shared.take();
    let verdict = judge(&operations, &told);
    eprintln!("{} faults; {verdict}", nodes.faults());
    assert!(verdict.wrong.is_empty(), "seed {seed}: {:#?}", verdict.wrong);
    assert!(verdict.succeeded >= DONE_LEAST, "void: {verdict}");
}

/// Returns the revision of a write. An overloaded member rejects requests, and its clients retry.
async fn put_when_admitted(client: &Client, key: &str, value: &Bytes) -> i64 {
    let deadline = Instant::now() + SETTLE;
    loop {
        match client.put(key.to_owned(), value.clone()).await {
            Err(status)
                if status.code() == Code::ResourceExhausted && Instant::now() < deadline =>
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            outcome => return outcome.unwrap(),
        }
    }
}

/// A client watches all keys and reads nothing during a million writes. No member buffers the
/// events, and the client finally learns the oldest available revision.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: takes minutes"]
async fn a_watch_that_is_not_read_costs_no_memory() {
    const WRITERS: usize = 256;
    const ROUNDS: usize = 10;
    let each = asked("STORM_WRITES", 1_000_000) as usize / WRITERS / ROUNDS;
    let nodes = Nodes::start().await;
    let endpoints = nodes.endpoints();
    let mut watching = Client::connect(&endpoints[0]).await.unwrap().watch().await.unwrap();
    let (key, range_end) = ("k".into(), "l".into());
    watching.create(WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() });
    assert!(watching.next().await.unwrap().created);
    let (value, mut memory) = (Bytes::from(vec![b'v'; 256]), Vec::new());
    let mut newest = 0;
    for round in 0..ROUNDS {
        let writers = (0..WRITERS).map(|writer| {
            let (endpoint, value) = (endpoints[writer % endpoints.len()].clone(), value.clone());
            tokio::spawn(async move {
                let (client, mut newest) = (Client::connect(&endpoint).await.unwrap(), 0);
                for number in 0..each {
                    let key = format!("k{}", (writer * each + number) % 1_000);
                    newest = put_when_admitted(&client, &key, &value).await;
                }
                newest
            })
        });
        for writer in futures::future::join_all(writers).await {
            newest = newest.max(writer.unwrap());
        }
        let client = Client::connect(&endpoints[round % endpoints.len()]).await.unwrap();
        let request = Request::new(CompactionRequest { revision: newest, physical: false });
        let _done: CompactionResponse =
            client.call("/etcdserverpb.KV/Compact", request).await.unwrap();
        memory.push(nodes.memory_mib(0));
    }
    eprintln!("MiB of the member with the watch, after each round: {memory:?}");
    let (early, late) = (memory[1], memory[ROUNDS - 1]);
    assert!(late < early + early / 2 + 20, "{memory:?}");
    let mut told = 0;
    let end = loop {
        let answer = watching.next().await.unwrap();
        if answer.canceled {
            break answer;
        }
        told += answer.events.len();
    };
    eprintln!("received {told} changes, then compact revision {}", end.compact_revision);
    assert_eq!(end.compact_revision, newest);
}
