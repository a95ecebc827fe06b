//! W-host: compares whole libraries, with three in-process nodes, in-memory logs, no network, and
//! empty commands and replies.
//!
//! Clients run in a closed loop on one thread. The nodes share two other threads.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};

use crate::figures::{Contender, compare};

mod bare_task;
mod openraft_nodes;
mod our_nodes;

/// Three nodes with an elected leader.
trait Nodes: Sized {
    type Client: Send + 'static;

    fn start() -> impl Future<Output = Self>;

    /// Returns a client of the leader.
    fn client(&self) -> Self::Client;

    /// Submits `commands` commands and waits for all replies.
    fn ask(client: &Self::Client, commands: usize) -> impl Future<Output = ()> + Send;

    fn stop(self) -> impl Future<Output = ()>;
}

struct Work {
    clients: usize,
    per_call: usize,
    time: Duration,
}

const WARM_UP: Duration = Duration::from_millis(300);

/// The phases of a measurement.
const UNCOUNTED: u8 = 0;
const COUNTED: u8 = 1;
const LAST: u8 = 2;

fn threads(count: usize) -> Runtime {
    let runtime = Builder::new_multi_thread().worker_threads(count).enable_all().build();
    runtime.expect("the runtime starts")
}

fn rate<N: Nodes>(work: &Work) -> f64 {
    let (servers, askers) = (threads(2), threads(1));
    let nodes = servers.block_on(N::start());
    let phase = Arc::new(AtomicU8::new(UNCOUNTED));
    let client = |_| {
        let (client, phase, commands) = (nodes.client(), Arc::clone(&phase), work.per_call);
        askers.spawn(async move {
            let mut answered = 0;
            loop {
                N::ask(&client, commands).await;
                match phase.load(Ordering::Relaxed) {
                    UNCOUNTED => {}
                    COUNTED => answered += commands,
                    _ => return answered,
                }
            }
        })
    };
    let clients: Vec<_> = (0..work.clients).map(client).collect();
    sleep(WARM_UP);
    let begin = Instant::now();
    phase.store(COUNTED, Ordering::Relaxed);
    sleep(work.time);
    phase.store(LAST, Ordering::Relaxed);
    let took = begin.elapsed();
    let mut answered = 0;
    for client in clients {
        answered += askers.block_on(client).expect("no client panics");
    }
    servers.block_on(nodes.stop());
    answered as f64 / took.as_secs_f64()
}

/// Prints the table.
pub(crate) fn measure(quick: bool) {
    let (rounds, time) = if quick { (1, 300) } else { (5, 1000) };
    let contender =
        |name, is_peer, rate| Contender { name, is_peer, durability: "no, memory", rate };
    let contenders = [
        contender("this library", true, rate::<our_nodes::Three>),
        contender("openraft 0.10.2", true, rate::<openraft_nodes::Three>),
        contender("a task that replies, and no library", false, rate::<bare_task::BareTask>),
    ];
    let works = [(1, 1), (64, 1), (1024, 1), (4096, 1), (4096, 4), (1024, 64)];
    let works = works.map(|(clients, per_call)| Work {
        clients,
        per_call,
        time: Duration::from_millis(time),
    });
    println!(
        "| command | commands a second, by clients | durable | 1 | 64 | 1024 | 4096 | 4096, 4 at a time | 1024, 64 at a time |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    compare("empty", &contenders, &works, rounds);
}
