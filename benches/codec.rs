//! Measures the throughput of encoding and decoding messages and log records.
//!
//! A plain copy and a checksum of the same bytes serve as baselines. Messages share their payloads,
//! so large ones cost less than a copy. Records are copied into the log's buffer and checksummed.

#![allow(missing_docs, reason = "Criterion's macros generate undocumented items")]
#![allow(clippy::unwrap_used, reason = "a benchmark that fails should stop")]

use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use criterion::measurement::WallTime;
use criterion::{
    BatchSize, BenchmarkGroup, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main,
};
use paxos::core::agreement::MembershipDigest;
use paxos::core::codec::{decode, encode};
use paxos::core::message::{Accept, Message, Origin};
use paxos::core::value::{Batch, Command, Value};
use paxos::{
    Ballot, ClusterId, Epoch, GroupId, Incarnation, LogClock, ReplicaId, RequestNumber, Slot,
};
use paxos_storage::fuzzing::{put_record, record_payload};

/// Pairs of commands per batch and bytes per command.
const BATCHES: [(usize, usize); 4] = [(1, 16), (64, 16), (64, 1024), (1024, 128)];
/// The segment's checksum salt.
const SALT: u32 = 7;

fn batch(commands: usize, bytes: usize) -> Batch {
    let payload = Bytes::from(vec![0x5a; bytes]);
    let command = |number| {
        let client = paxos::core::ids::ClientId::new(1);
        Command::apply(client, RequestNumber::new(number), payload.clone())
    };
    Batch::new(LogClock::default(), (0..commands as u64).map(command).collect())
}

fn accept(batch: Batch) -> Message {
    let replica = ReplicaId::new(1);
    let accept = Accept {
        ballot: Ballot::new(1, replica),
        committed: Slot::new(1),
        first: Slot::new(2),
        values: vec![Value::Batch(batch)],
    };
    let origin = Origin {
        cluster: ClusterId::new(1),
        group: GroupId::default(),
        epoch: Epoch::FIRST,
        membership: MembershipDigest::default(),
        replica,
        incarnation: Incarnation::first(0),
    };
    Message { origin, body: accept.into() }
}

fn codec(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec");
    group.sample_size(20);
    group.warm_up_time(Duration::from_millis(200)).measurement_time(Duration::from_millis(700));
    for (commands, bytes) in BATCHES {
        let name = format!("{commands} x {bytes} B");
        messages(&mut group, &name, (commands, bytes));
        records(&mut group, &name, batch(commands, bytes).encoded());
    }
    group.finish();
}

/// Measures an Accept with one batch, which the leader encodes once for its log and all peers.
fn messages(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, of: (usize, usize)) {
    let chunks = encode(&accept(batch(of.0, of.1)));
    let whole = Bytes::from(chunks.concat());
    group.throughput(Throughput::Bytes(whole.len() as u64));
    // A batch caches its encoding, so each iteration needs a new one.
    group.bench_function(BenchmarkId::new("message to bytes", name), |bencher| {
        let message = || accept(batch(of.0, of.1));
        bencher.iter_batched(message, |message| encode(&message), BatchSize::SmallInput);
    });
    group.bench_function(BenchmarkId::new("bytes to message", name), |bencher| {
        bencher.iter(|| decode(black_box(&whole)).unwrap());
    });
}

fn records(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, payload: &Bytes) {
    let mut record = Vec::new();
    put_record(&mut record, SALT, payload);
    group.throughput(Throughput::Bytes(record.len() as u64));
    let mut out = Vec::with_capacity(record.len());
    group.bench_function(BenchmarkId::new("value to record", name), |bencher| {
        bencher.iter(|| {
            out.clear();
            put_record(&mut out, SALT, black_box(payload))
        });
    });
    group.bench_function(BenchmarkId::new("record to value", name), |bencher| {
        bencher.iter(|| record_payload(black_box(&record), SALT).unwrap().len());
    });
    group.bench_function(BenchmarkId::new("bound: a copy", name), |bencher| {
        bencher.iter(|| {
            out.clear();
            out.extend_from_slice(black_box(&record));
        });
    });
    group.bench_function(BenchmarkId::new("bound: a checksum", name), |bencher| {
        bencher.iter(|| crc32c::crc32c(black_box(&record)));
    });
}

criterion_group!(benches, codec);
criterion_main!(benches);
