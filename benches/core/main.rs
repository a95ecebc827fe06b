//! W-core: measures the protocol core on the three replicas of [`Cluster`].
//!
//! Each command is submitted separately as its own `Bytes`, and `per_drain` commands form a batch.
//! There is no wire, so codec and checksum costs are excluded.

#![allow(missing_docs, reason = "Criterion's macros generate undocumented items")]
#![allow(clippy::unwrap_used, reason = "a benchmark that fails should stop")]
#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use paxos_benches::replicas::{Cluster, TRIM_EACH};

/// Commits and applies `count` commands everywhere, `per_drain` to a batch.
fn run(cluster: &mut Cluster, count: u64, per_drain: u64, payload: &Bytes) {
    let target = cluster.applied().map(|applied| applied + count);
    let mut sent = 0;
    while sent < count {
        let batch = per_drain.min(count - sent);
        for _ in 0..batch {
            cluster.enter(payload.clone());
        }
        cluster.drain();
        sent += batch;
    }
    assert_eq!(cluster.applied(), target, "every replica applied every command");
}

fn core(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("W-core");
    for bytes in [16_usize, 1024] {
        let payload = Bytes::from(vec![1; bytes]);
        for per_drain in [1, 16, 64, 1024] {
            let mut cluster = Cluster::elected();
            group.throughput(Throughput::Elements(TRIM_EACH)).sample_size(10);
            group.bench_function(BenchmarkId::new(format!("{bytes} B"), per_drain), |bencher| {
                bencher.iter(|| run(&mut cluster, TRIM_EACH, per_drain, &payload));
            });
        }
    }
    group.finish();
    println!(
        "limited by one core: a batch costs the same number of inputs whatever its size, and no \
         payload is copied.\n\
         the example `instructions` counts the instructions."
    );
}

criterion_group!(benches, core);
criterion_main!(benches);
