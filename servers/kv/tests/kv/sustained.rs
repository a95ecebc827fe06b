//! Long runs under load with snapshots: disk and memory use, and catch-up of replicas that were
//! down.
//!
//! The long tests are ignored by default, and are meaningful only in a release build on an idle
//! machine. They print their measurements.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::snapshots::disk_bytes;
use crate::support::client::{Answer, Client};
use crate::support::cluster::Cluster;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: u64 = 1024;
/// Number of requests in flight per client.
const PIPELINE: u64 = 64;
/// The election timeout of `kv`.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The heartbeat interval of `kv`.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a test size from the environment, or its default.
fn size(name: &str, usual: u64) -> u64 {
    std::env::var(name).map_or(usual, |text| text.parse().unwrap())
}

fn number(cluster: &Cluster, section: &str, id: u16, name: &str) -> Option<u64> {
    cluster.info_of(section, id, name)?.parse().ok()
}

/// Waits for a condition, and returns its value and the time taken.
fn wait_long<T>(what: &str, look: impl FnMut() -> Option<T>) -> (T, Duration) {
    let begin = Instant::now();
    let found = testkit::wait_for_within(Duration::from_mins(30), what, look);
    (found, begin.elapsed())
}

/// Writes the given keys, pipelined, until all are acknowledged. Writes that fail during an
/// election are retried, which is idempotent.
fn write(client: &mut Client, keys: impl IntoIterator<Item = u64>) -> u64 {
    write_values_of(VALUE_BYTES, client, keys)
}

/// Like [`write`], with values of the given size.
fn write_values_of(bytes: u64, client: &mut Client, keys: impl IntoIterator<Item = u64>) -> u64 {
    let mut keys = keys.into_iter();
    let mut again = Vec::new();
    let mut waiting = VecDeque::new();
    let mut written = 0;
    let mut refused = 0;
    loop {
        let has_room = (waiting.len() as u64) < PIPELINE;
        if let Some(key) = has_room.then(|| again.pop().or_else(|| keys.next())).flatten() {
            let value = vec![b'a' + (key % 23) as u8; bytes as usize];
            client.send(&[b"SET".as_slice(), format!("key {key}").as_bytes(), &value]).unwrap();
            waiting.push_back(key);
            continue;
        }
        let Some(key) = waiting.pop_front() else { return written };
        let answer = client.receive().unwrap();
        if answer == Answer::ok() {
            written += 1;
            continue;
        }
        refused += 1;
        assert!(answer.is_transient() && refused < 1000, "{answer:?}");
        again.push(key);
    }
}

/// Returns the next pseudo-random number.
fn scatter(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    *state >> 33
}

/// Clients that write continuously to some of the replicas.
struct Load {
    done: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(cluster: &Cluster, ids: &[u16], keys: u64) -> Self {
        Self::with_values_of(VALUE_BYTES, cluster, ids, keys)
    }

    fn with_values_of(bytes: u64, cluster: &Cluster, ids: &[u16], keys: u64) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        let written = Arc::new(AtomicU64::new(0));
        let threads = (0..4).map(|place| {
            let mut client = cluster.client(ids[place % ids.len()]);
            let done = Arc::clone(&done);
            let written = Arc::clone(&written);
            thread::spawn(move || {
                let mut state = place as u64;
                while !done.load(Ordering::Relaxed) {
                    let keys = (0..PIPELINE * 16).map(|_| scatter(&mut state) % keys);
                    written.fetch_add(write_values_of(bytes, &mut client, keys), Ordering::Relaxed);
                }
            })
        });
        let threads = threads.collect();
        Self { done, written, threads }
    }

    fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    fn stop(self) -> u64 {
        self.done.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        self.written.load(Ordering::Relaxed)
    }
}

/// Writes each of `keys` keys once, from several clients.
fn fill(cluster: &Cluster, ids: &[u16], keys: u64) {
    let clients = 4;
    thread::scope(|scope| {
        for place in 0..clients {
            let mut client = cluster.client(ids[place as usize % ids.len()]);
            scope.spawn(move || write(&mut client, (place..keys).step_by(clients as usize)));
        }
    });
}

/// LWM-1: two million writes of 1 KiB to 10,000 keys. `KV_WRITES` overrides the number of writes.
#[test]
#[ignore = "load: writes 6 GiB"]
fn lwm_1_disk_and_memory_stay_bounded_under_two_million_writes() {
    const KEYS: u64 = 10_000;
    let writes = size("KV_WRITES", 2_000_000);
    let cluster = Cluster::started(3);
    // The limit follows from `kv`'s settings: 64 MiB of log between snapshots, as much in reserve,
    // and the window while a snapshot is written, all with headers and checksums; two images; and 4
    // MiB segments (one active, one half trimmed, and spares).
    let log = 64;
    let reserve = 64;
    let window = 32;
    let image = KEYS * (VALUE_BYTES + 64) / MIB + 1;
    let bound = ((log + reserve + window) * 9 / 8 + 2 * image + 6 * 4) * MIB;
    println!("bound of the disk of each replica: {} MiB", bound / MIB);
    let begin = Instant::now();
    let load = Load::start(&cluster, &[1, 2, 3], KEYS);
    let mut disk = [0; 3];
    let mut memory = Vec::new();
    for quarter in 1..=4 {
        loop {
            for (id, most) in (1..).zip(&mut disk) {
                *most = disk_bytes(&cluster.home(id)).max(*most);
                assert!(*most < bound, "replica {id} has {most} bytes on disk");
            }
            if load.written() >= writes * quarter / 4 {
                break;
            }
            thread::sleep(Duration::from_millis(200));
        }
        let of = |id| number(&cluster, "memory", id, "used_memory_rss").unwrap();
        memory.push([of(1), of(2), of(3)]);
        println!(
            "{} writes in {:.0?}: disk at most {:?} MiB, memory {:?} MiB",
            load.written(),
            begin.elapsed(),
            disk.map(|bytes| bytes / MIB),
            memory.last().unwrap().map(|bytes| bytes / MIB)
        );
    }
    assert!(load.stop() >= writes);
    let ample = |place: usize| memory[0][place] + memory[0][place] / 10 + 16 * MIB;
    for later in &memory[1..] {
        assert!((0..3).all(|place| later[place] < ample(place)), "memory grows: {memory:?}");
    }
    cluster.wait_until_equal();
    for id in 1..=3 {
        assert!(
            number(&cluster, "snapshots", id, "snapshots_made").unwrap() * 200 * MIB
                > writes * VALUE_BYTES
        );
    }
}

/// Warms up with two million 64-byte writes, which trim the log for the first times, then makes ten
/// million more. Each process's mean memory per million writes stays within 10% of that in the
/// first measured million.
#[test]
#[ignore = "load: takes minutes"]
fn memory_is_flat_over_ten_million_commands() {
    const MILLION: u64 = 1_000_000;
    const WARM_UP: u64 = 2;
    let cluster = Cluster::started(3);
    let load = Load::with_values_of(64, &cluster, &[1, 2, 3], 10_000);
    let mean_until = |million: u64| {
        let mut sums = [0; 3];
        let mut samples = 0;
        wait_long("a million writes", || {
            for (id, sum) in (1..).zip(&mut sums) {
                *sum += number(&cluster, "memory", id, "used_memory_rss").unwrap();
            }
            samples += 1;
            (load.written() >= million * MILLION).then_some(())
        });
        let means = sums.map(|sum| sum / samples);
        println!("million {million}: {:?} KiB", means.map(|bytes| bytes >> 10));
        means
    };
    let memory: Vec<[u64; 3]> = (1..=WARM_UP + 10).map(mean_until).collect();
    load.stop();
    let warm = &memory[WARM_UP as usize..];
    for later in warm {
        let is_flat = |place: usize| later[place] <= warm[0][place] + warm[0][place] / 10;
        assert!((0..3).all(is_flat), "memory grows: {memory:?}");
    }
}

/// Returns the received and total bytes of the snapshot that a replica is fetching.
fn receiving(cluster: &Cluster, id: u16) -> Option<(u64, u64)> {
    let line = cluster.info_of("snapshots", id, "snapshot_receiving")?;
    let (held, bytes) = line.split_once(':')?.1.split_once('/')?;
    Some((held.parse().ok()?, bytes.parse().ok()?))
}

/// Starts a cluster of three, and leaves the third replica down and in need of a snapshot of `keys`
/// keys.
fn left_behind(mut cluster: Cluster, keys: u64, more: &[&str]) -> Cluster {
    (1..=3).for_each(|id| cluster.start_with(id, more));
    cluster.leader();
    write(&mut cluster.client(1), 0..1);
    cluster.wait_until_equal();
    let applied = number(&cluster, "paxos", 3, "applied").unwrap();
    cluster.servers[3].kill();
    cluster.leader();
    fill(&cluster, &[1, 2], keys);
    let trimmed = |id| number(&cluster, "paxos", id, "trimmed");
    let last = |id| number(&cluster, "snapshots", id, "snapshot_bytes");
    // Keep writing until both replicas have the whole state in a snapshot and have trimmed the
    // older log. A large state is snapshotted only once the log has grown by its size.
    let more_keys = 4 * MIB / VALUE_BYTES;
    for round in 0.. {
        let whole = |id| last(id) > Some(keys * VALUE_BYTES) && trimmed(id) > Some(applied + 1);
        if whole(1) && whole(2) {
            break;
        }
        assert!(round < 100 + 2 * keys / more_keys, "no snapshot is made, or nothing is trimmed");
        fill(&cluster, &[1, 2], keys.min(more_keys));
    }
    cluster
}

/// p27: kills the receiver at `points` random points of a snapshot transfer. It resumes each time,
/// and all replicas end up equal. Returns the number of kills.
fn kill_the_receiver(cluster: Cluster, keys: u64, points: u64, more: &[&str]) -> u64 {
    let mut cluster = left_behind(cluster, keys, more);
    let mut state = keys;
    let mut kills = 0;
    let mut last = 0;
    let begin = Instant::now();
    for point in 0..points {
        cluster.start_with(3, more);
        let part = point * 1000 + scatter(&mut state) % 1000;
        let seen = wait_long("a transfer", || {
            if number(&cluster, "snapshots", 3, "snapshot_slot")? > 0 {
                return Some(None);
            }
            let (held, bytes) = receiving(&cluster, 3)?;
            (held >= bytes * part / (points * 1000)).then_some(Some((held, bytes)))
        });
        let Some((held, bytes)) = seen.0 else { break };
        cluster.servers[3].kill();
        kills += 1;
        println!("killed at {held} of {bytes} bytes");
        last = held.max(last);
    }
    if cluster.servers[3].has_exited() {
        cluster.start_with(3, more);
    }
    // The receiver may have been killed after it had the whole snapshot.
    wait_long("a snapshot", || {
        number(&cluster, "snapshots", 3, "snapshot_slot").filter(|slot| *slot > 0)
    });
    cluster.wait_until_equal();
    println!(
        "killed {kills} times, the last one at {last} bytes, equal after {:.1?}",
        begin.elapsed()
    );
    kills
}

#[test]
#[ignore = "long: repeats a transfer twenty times"]
fn p27_a_receiver_that_is_killed_at_many_points_ends_equal() {
    let mut cluster = Cluster::new(3);
    cluster.settings.push(("PAXOS_SNAPSHOT_RECEIVE_BYTES_PER_SECOND", "2MiB"));
    let kills = kill_the_receiver(cluster, 8 * 1024, 20, &["--snapshot-mib", "2"]);
    // On a busy machine the transfer may finish before all kills happen.
    assert!(kills >= 5, "{kills}");
}

/// `KV_STATE_MIB` overrides the size of the state.
#[test]
#[ignore = "load: takes 6 GiB of memory and 12 GiB of disk"]
fn p27_a_receiver_of_a_gib_that_is_killed_at_many_points_ends_equal() {
    let keys = size("KV_STATE_MIB", 1024) * MIB / VALUE_BYTES;
    assert_eq!(kill_the_receiver(Cluster::new(3), keys, 20, &[]), 20);
}

/// Returns a replica's heartbeat statistics.
fn heartbeats(cluster: &Cluster, id: u16) -> [u64; 4] {
    [
        "heartbeats_received",
        "heartbeat_delay_p50_us",
        "heartbeat_delay_p99_us",
        "heartbeat_delay_max_us",
    ]
    .map(|name| number(cluster, "stats", id, name).unwrap())
}

/// Returns the statistics of `count` heartbeats after a restart with nothing to fetch. This is the
/// machine's baseline delay.
fn heartbeats_of_a_calm_start(cluster: &mut Cluster, id: u16, count: u64) -> [u64; 4] {
    cluster.servers[id].kill();
    cluster.start(id);
    wait_long("as many heartbeats", || {
        number(cluster, "stats", id, "heartbeats_received").filter(|heard| *heard >= count)
    });
    heartbeats(cluster, id)
}

/// r36: the third replica misses two snapshots of a 1 GiB state and then restarts, with or without
/// write load. It must catch up without causing an election. The 99th percentile of heartbeat delay
/// during the transfer must be below `late`, and the baseline is printed next to it. The replica
/// then fetches the later writes at full speed.
fn come_back(is_loaded: bool, late: Duration) {
    let keys = size("KV_STATE_MIB", 1024) * MIB / VALUE_BYTES;
    let mut cluster = Cluster::started(3);
    fill(&cluster, &[1, 2, 3], keys);
    wait_long("equal slots", || {
        let applied = |id| number(&cluster, "paxos", id, "applied");
        (applied(1)? == applied(3)? && applied(2)? == applied(3)?).then_some(())
    });
    let leader = cluster.leader();
    let away = if leader == 3 { 2 } else { 3 };
    let others: Vec<u16> = (1..=3).filter(|id| *id != away).collect();
    cluster.servers[away].kill();
    let made = |id| number(&cluster, "snapshots", id, "snapshots_made");
    let before: Vec<_> = others.iter().map(|id| made(*id).unwrap()).collect();
    let mut load = Load::start(&cluster, &others, keys);
    wait_long("two snapshots", || {
        let two = |(id, before): (&u16, &u64)| Some(made(*id)? >= before + 2);
        others.iter().zip(&before).all(|pair| two(pair) == Some(true)).then_some(())
    });
    println!("{} writes past two snapshots of {} MiB", load.written(), keys * VALUE_BYTES / MIB);
    if !is_loaded {
        load.stop();
        wait_long("an idle cluster", || {
            let applied = |id: u16| number(&cluster, "paxos", id, "applied");
            (applied(others[0])? == applied(others[1])?).then_some(())
        });
        load = Load { done: Arc::default(), written: Arc::default(), threads: Vec::new() };
    }
    let ballot = cluster.info(leader, "leader_ballot").unwrap();
    let begin = (Instant::now(), load.written());
    cluster.start(away);
    let (_, restored) = wait_long("a snapshot", || {
        number(&cluster, "snapshots", away, "snapshots_restored").filter(|restored| *restored > 0)
    });
    let transfer = heartbeats(&cluster, away);
    let ((), near) = wait_long("a short lag", || {
        let applied = number(&cluster, "paxos", away, "applied")?;
        (applied + 1000 > number(&cluster, "paxos", leader, "committed")?).then_some(())
    });
    let millis = u64::try_from(begin.0.elapsed().as_millis()).unwrap().max(1);
    let rate = (load.written() - begin.1) * 1000 / millis;
    let seen: Vec<_> = (1..=3).map(|id| (id, heartbeats(&cluster, id))).collect();
    println!(
        "restored after {restored:.1?}, and within 1000 slots {near:.1?} later, beside {rate} writes/s"
    );
    let during = (away, "until it had the snapshot", transfer);
    let later = seen.iter().map(|(id, beats)| (*id, "until now", *beats));
    for (id, whose, [count, p50, p99, max]) in std::iter::once(during).chain(later) {
        println!(
            "replica {id}, {whose}: {count} heartbeats, late by {p50} us, p99 {p99} us, at most {max} us"
        );
    }
    load.stop();
    let ballots = cluster.ids().map(|id| cluster.info(id, "leader_ballot").unwrap());
    assert!(ballots.into_iter().all(|now| now == ballot), "another election was held");
    cluster.wait_until_equal();
    let calm = heartbeats_of_a_calm_start(&mut cluster, away, transfer[0]);
    let [with, without] = [transfer, calm].map(|beats| Duration::from_micros(beats[2]));
    println!(
        "replica {away}, started again with nothing to fetch: p99 {without:?}, at most {} us",
        calm[3]
    );
    assert!(
        with <= late,
        "heartbeats were late by {with:?}, and by {without:?} without a transfer"
    );
}

#[test]
#[ignore = "load: takes 6 GiB of memory and 12 GiB of disk"]
fn r36_gib_snapshot_on_an_idle_cluster_does_not_delay_heartbeats() {
    come_back(false, HEARTBEAT_INTERVAL / 10);
}

#[test]
#[ignore = "load: takes 6 GiB of memory and 12 GiB of disk"]
fn r36_gib_snapshot_at_full_load_causes_no_election() {
    come_back(true, ELECTION_TIMEOUT / 10);
}
