//! W-core: compares protocol cores. Three replicas run on one thread, pass messages by function
//! call, and trim their in-memory logs every 100,000 commands.
//!
//! Each command is submitted separately as its own `Bytes`. The time includes batching, ordering
//! and applying each command on all three replicas. It excludes checksums. This library is
//! measured twice: its replicas share the leader's batch, or each decodes its own copy. The other
//! libraries have no codec here, and clone each entry's handle for each replica.

use std::time::{Duration, Instant};

use bytes::Bytes;
use paxos_benches::replicas::{Cluster, TRIM_EACH};

use crate::figures::{Contender, compare};

mod omni;
mod raft_rs;

/// Three replicas that have elected a leader.
trait Replicas {
    fn elected() -> Self;

    /// Submits one command.
    fn enter(&mut self, command: Bytes);

    /// Commits the submitted commands and applies them on all replicas.
    fn drain(&mut self);

    /// Returns how many commands each replica has applied.
    fn applied(&self) -> [u64; 3];
}

impl Replicas for Cluster {
    fn elected() -> Self {
        Cluster::elected()
    }

    fn enter(&mut self, command: Bytes) {
        Cluster::enter(self, command);
    }

    fn drain(&mut self) {
        Cluster::drain(self);
    }

    fn applied(&self) -> [u64; 3] {
        Cluster::applied(self)
    }
}

/// This library's replicas, with every message encoded, copied and decoded.
struct ThroughCodec(Cluster);

impl Replicas for ThroughCodec {
    fn elected() -> Self {
        let mut cluster = Cluster::elected();
        cluster.uses_codec = true;
        Self(cluster)
    }

    fn enter(&mut self, command: Bytes) {
        self.0.enter(command);
    }

    fn drain(&mut self) {
        self.0.drain();
    }

    fn applied(&self) -> [u64; 3] {
        self.0.applied()
    }
}

struct Work {
    payload: Bytes,
    per_drain: u64,
    time: Duration,
}

/// A multiple of every `per_drain` value.
const CHUNK: u64 = 102_400;

fn rate<R: Replicas>(work: &Work) -> f64 {
    let mut replicas = R::elected();
    let mut chunk = || {
        for _ in 0..CHUNK / work.per_drain {
            for _ in 0..work.per_drain {
                replicas.enter(work.payload.clone());
            }
            replicas.drain();
        }
    };
    // Warm up: touch the memory and trim the log once.
    chunk();
    let (begin, mut chunks) = (Instant::now(), 0);
    while begin.elapsed() < work.time {
        chunk();
        chunks += 1;
    }
    let took = begin.elapsed();
    assert_eq!(
        replicas.applied(),
        [(chunks + 1) * CHUNK; 3],
        "every replica applied every command"
    );
    (chunks * CHUNK) as f64 / took.as_secs_f64()
}

/// Prints the table.
pub(crate) fn measure(quick: bool) {
    let (rounds, time) = if quick { (1, 50) } else { (5, 250) };
    let time = Duration::from_millis(time);
    let durability = "no, memory";
    let contenders = [
        Contender { name: "this library", is_peer: true, durability, rate: rate::<Cluster> },
        Contender {
            name: "this library, through its codec",
            is_peer: false,
            durability,
            rate: rate::<ThroughCodec>,
        },
        Contender { name: "omnipaxos 0.2.4", is_peer: true, durability, rate: rate::<omni::Three> },
        Contender { name: "raft 0.7.0", is_peer: true, durability, rate: rate::<raft_rs::Three> },
    ];
    println!("| payload | commands/s, by batch size | durable | 1 | 16 | 64 | 1024 |");
    println!("|---|---|---|---|---|---|---|");
    for bytes in [16, 1024] {
        let payload = Bytes::from(vec![1; bytes]);
        let works = [1, 16, 64, 1024].map(|per_drain| {
            let payload = payload.clone();
            Work { payload, per_drain, time }
        });
        let what = if bytes == 1024 { "1 KiB".to_owned() } else { format!("{bytes} B") };
        compare(&what, &contenders, &works, rounds);
    }
}
