//! Measures group commit in the write-ahead log: one `persist` call for all outstanding appends.
//!
//! The log lives under the target directory and is trimmed as it grows. Each append is a
//! one-command batch in its own record. It is encoded before timing starts, since a replica also
//! reuses that encoding for its peers. The machine's fdatasync time is printed next to each group,
//! as the figures depend on it.
#![allow(
    clippy::unwrap_used,
    clippy::cast_precision_loss,
    clippy::print_stderr,
    missing_docs,
    reason = "a measurement, not a library"
)]

use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use paxos_benches::sync_time::sync_times;
use paxos_core::ballot::Ballot;
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{
    ClientId, ClusterId, Epoch, GroupId, LogClock, ReplicaId, RequestNumber, Slot,
};
use paxos_core::membership::Membership;
use paxos_core::message::Origin;
use paxos_core::port::{Format, Storage};
use paxos_core::sim::Batches;
use paxos_core::value::{Batch, Command, Value};
use paxos_storage::inspect::Inspection;
use paxos_storage::{Wal, WalOptions};

/// The allocator of `kv`. One call frees the allocations of a thousand callers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The log is trimmed to this many slots, so that segments are recycled.
const SLOTS_KEPT: u64 = 65_536;

/// Appends per call in the comparison with the bare loop.
const OUTSTANDING: u64 = 1024;
/// The number of calls after which the log recycles segments, for either payload size.
const CALLS_AROUND: u64 = 1500;
/// Calls per round, and the number of rounds.
const CALLS: u64 = 48;
const ROUNDS: usize = 11;
/// The bare loop's file size. It matches the log's recycled segments, because a device may be
/// slower on blocks not written recently.
const BARE_BYTES: usize = 256 << 20;
/// About 600 MB.
const SCANNED_SLOTS: u64 = 512 << 10;

struct Journal {
    wal: Wal,
    batches: Batches,
    value: Value,
    slot: u64,
    trimmed: u64,
}

impl Journal {
    fn open(dir: &Path, payload: usize) -> Self {
        let replica = ReplicaId::new(1);
        let format = Format {
            cluster: ClusterId::new(1),
            group: GroupId::new(0),
            replica,
            membership: Membership::voters_only([replica]).unwrap(),
        };
        let mut wal = Wal::open_or_format(dir, &format, WalOptions::default()).unwrap();
        let incarnation = wal.recover(1).unwrap()[0].incarnation;
        let payload = Bytes::from(vec![0x5a; payload]);
        let command = Command::apply(ClientId::new(1), RequestNumber::default(), payload);
        let batch = Batch::new(LogClock::default(), vec![command]);
        batch.encoded();
        Self {
            wal,
            batches: Batches::new(Origin {
                cluster: format.cluster,
                group: format.group,
                epoch: Epoch::FIRST,
                membership: paxos_core::agreement::MembershipDigest::default(),
                replica,
                incarnation,
            }),
            value: Value::Batch(batch),
            slot: 0,
            trimmed: 0,
        }
    }

    /// Builds `outstanding` appends.
    fn call_untrimmed(&mut self, outstanding: u64) -> Vec<WriteBatch> {
        let mut call = Vec::with_capacity(outstanding as usize + 1);
        for _ in 0..outstanding {
            self.slot += 1;
            call.push(self.batches.batch(vec![Write::Accepted {
                slot: Slot::new(self.slot),
                ballot: Ballot::new(1, ReplicaId::new(1)),
                value: self.value.clone(),
            }]));
        }
        call
    }

    /// Builds `outstanding` appends, plus a trim if one is due.
    fn call(&mut self, outstanding: u64) -> Vec<WriteBatch> {
        let mut call = self.call_untrimmed(outstanding);
        let trim = self.slot.saturating_sub(SLOTS_KEPT);
        if trim > self.trimmed + SLOTS_KEPT {
            self.trimmed = trim;
            let through = Slot::new(trim);
            let writes = vec![Write::Committed(through), Write::Trimmed(through)];
            call.push(self.batches.batch(writes));
        }
        call
    }

    fn time(&mut self, outstanding: u64, calls: u64) -> Duration {
        let mut spent = Duration::ZERO;
        for _ in 0..calls {
            let call = self.call(outstanding);
            let start = Instant::now();
            let proofs = self.wal.persist(call).unwrap();
            spent += start.elapsed();
            drop(proofs);
        }
        spent
    }
}

/// Prints the time of a 4 KiB write and fdatasync to allocated blocks.
fn print_sync_time(dir: &Path) {
    let times = sync_times(dir).unwrap();
    eprintln!(
        "fdatasync of 4 KiB on this machine: p50 {:?}, p99 {:?}",
        times[times.len() / 2],
        times[times.len() * 99 / 100]
    );
}

/// The minimal group commit: gathers 1,024 checksummed records of the log's size, writes them at
/// once, and fsyncs. It cycles through a preallocated file.
struct Bare {
    file: File,
    record: Vec<u8>,
    call: Vec<u8>,
    /// The number of calls that fit in the file.
    calls: u64,
    at: u64,
}

impl Bare {
    fn open(dir: &Path, payload: usize) -> Self {
        let bytes = bytes_of_a_call(dir, payload);
        let file = File::create(dir.join("bare")).unwrap();
        let record = vec![1; bytes / OUTSTANDING as usize - size_of::<u32>()];
        let calls = (BARE_BYTES / bytes) as u64;
        let mut bare = Self { file, record, call: Vec::with_capacity(bytes), calls, at: 0 };
        bare.gather();
        (0..calls).for_each(|_| bare.write());
        bare.file.sync_all().unwrap();
        bare
    }

    fn gather(&mut self) {
        self.call.clear();
        for _ in 0..OUTSTANDING {
            let record = black_box(&self.record);
            self.call.extend_from_slice(&crc32c::crc32c(record).to_le_bytes());
            self.call.extend_from_slice(record);
        }
    }

    fn write(&mut self) {
        self.file.write_all_at(&self.call, self.at * self.call.len() as u64).unwrap();
        self.at = (self.at + 1) % self.calls;
    }

    /// Returns the total time of `calls` calls, and the part spent in write and fsync.
    fn time(&mut self, calls: u64) -> (Duration, Duration) {
        let (mut whole, mut disk) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..calls {
            let start = Instant::now();
            self.gather();
            let gathered = Instant::now();
            self.write();
            self.file.sync_data().unwrap();
            (whole, disk) = (whole + start.elapsed(), disk + gathered.elapsed());
        }
        (whole, disk)
    }
}

/// Returns the bytes that a call of 1,024 appends adds to a log.
fn bytes_of_a_call(dir: &Path, payload: usize) -> usize {
    let used_after = |calls: u64| {
        let dir = dir.join(format!("probe-{payload}-{calls}"));
        let mut journal = Journal::open(&dir, payload);
        journal.time(OUTSTANDING, calls);
        drop(journal);
        let segments = Inspection::open(&dir).unwrap().segments();
        segments.iter().map(|segment| segment.used_bytes).sum::<u64>()
    };
    (used_after(2) - used_after(1)) as usize
}

/// Prints the log's rate relative to the bare loop. They alternate, so both see the same disk
/// conditions.
fn print_share(dir: &Path, journal: &mut Journal, payload: usize) {
    let mut bare = Bare::open(dir, payload);
    // Warm up until the log recycles segments that it has already written.
    journal.time(OUTSTANDING, CALLS_AROUND);
    let (mut shares, mut of_disk, mut rates) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let (log, (least, disk)) = (journal.time(OUTSTANDING, CALLS), bare.time(CALLS));
        shares.push(least.as_secs_f64() / log.as_secs_f64() * 100.0);
        of_disk.push(disk.as_secs_f64() / log.as_secs_f64() * 100.0);
        rates.push((CALLS * OUTSTANDING) as f64 / log.as_secs_f64());
    }
    for figures in [&mut shares, &mut of_disk, &mut rates] {
        figures.sort_unstable_by(f64::total_cmp);
    }
    let median = ROUNDS / 2;
    eprintln!(
        "{payload} B, {OUTSTANDING} outstanding: {:.0} appends/s, {:.0} % of a bare group \
         commit of equal records ({:.0} to {:.0} in {ROUNDS} rounds), {:.0} % of only its write \
         and fdatasync",
        rates[median],
        shares[median],
        shares[0],
        shares[ROUNDS - 1],
        of_disk[median]
    );
}

/// Prints the rate at which recovery scans and validates a log in the page cache.
fn print_recovery_scan(dir: &Path) {
    let dir = dir.join("scan");
    let mut journal = Journal::open(&dir, 1024);
    while journal.slot < SCANNED_SLOTS {
        let call = journal.call_untrimmed(OUTSTANDING);
        drop(journal.wal.persist(call).unwrap());
    }
    let committed = vec![Write::Committed(Slot::new(journal.slot))];
    let batch = journal.batches.batch(committed);
    drop(journal.wal.persist(vec![batch]).unwrap());
    drop(journal);
    let log = dir.join("wal");
    let mut rates: Vec<_> = (0..ROUNDS)
        .map(|_| {
            let bytes = bytes_in_segments(&log);
            let start = Instant::now();
            drop(Inspection::open(&dir).unwrap());
            bytes as f64 / start.elapsed().as_secs_f64() / 1e9
        })
        .collect();
    rates.sort_unstable_by(f64::total_cmp);
    let bytes = bytes_in_segments(&log) as f64 / 1e6;
    eprintln!("recovery scan of {bytes:.0} MB: {:.2} GB/s", rates[ROUNDS / 2]);
}

fn bytes_in_segments(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
    let segments = files.filter(|file| file.path().extension().is_some_and(|end| end == "wal"));
    segments.map(|file| file.metadata().unwrap().len()).sum()
}

fn group_commit(c: &mut Criterion) {
    let scratch = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for payload in [128, 1024] {
        print_sync_time(scratch.path());
        let dir = scratch.path().join(format!("log-{payload}"));
        let mut journal = Journal::open(&dir, payload);
        let mut group = c.benchmark_group(format!("wal/{payload}B"));
        group.measurement_time(Duration::from_secs(3));
        group.sample_size(20);
        for outstanding in [1, 64, 1024] {
            group.throughput(Throughput::Elements(outstanding));
            let id = BenchmarkId::from_parameter(outstanding);
            group.bench_function(id, |bencher| {
                bencher.iter_custom(|calls| journal.time(outstanding, calls));
            });
        }
        group.finish();
        print_share(scratch.path(), &mut journal, payload);
        print_sync_time(scratch.path());
    }
    print_recovery_scan(scratch.path());
}

criterion_group!(benches, group_commit);
criterion_main!(benches);
