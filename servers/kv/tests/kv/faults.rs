//! Real processes that are killed and paused while clients write.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use testkit::{PATIENCE, wait_for};

use crate::support::client::{Answer, Client};
use crate::support::cluster::Cluster;

/// Writes keys through any replica that answers, and records the acknowledged ones.
pub(crate) struct Writer {
    acknowledged: Arc<Mutex<BTreeMap<String, String>>>,
    count: Arc<AtomicUsize>,
    done: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    pub(crate) fn start(name: &'static str, ports: Vec<u16>) -> Self {
        let acknowledged = Arc::new(Mutex::new(BTreeMap::new()));
        let count = Arc::new(AtomicUsize::new(0));
        let done = Arc::new(AtomicBool::new(false));
        let map = acknowledged.clone();
        let counter = count.clone();
        let end = done.clone();
        let thread = thread::spawn(move || {
            let mut client = None;
            let mut attempt = 0_usize;
            while !end.load(Ordering::Relaxed) {
                let key = format!("{name}-{attempt}");
                let value = format!("value {attempt}");
                attempt += 1;
                let port = ports[attempt % ports.len()];
                let connection = client
                    .take()
                    .or_else(|| Client::connect(("127.0.0.1", port), Duration::from_secs(10)).ok());
                let Some(mut connection) = connection else {
                    thread::sleep(Duration::from_millis(10));
                    continue;
                };
                match connection.call(&["SET", &key, &value]) {
                    Ok(Answer::Simple(_)) => {
                        map.lock().unwrap().insert(key, value);
                        counter.fetch_add(1, Ordering::Relaxed);
                        client = Some(connection);
                    }
                    // Not acknowledged, so the key may or may not exist.
                    Ok(Answer::Error(_)) | Err(_) => {}
                    Ok(other) => panic!("{other:?}"),
                }
            }
        });
        Self { acknowledged, count, done, thread }
    }

    /// Waits until `more` further writes are acknowledged.
    pub(crate) fn wait_for_more(&self, more: usize) {
        let goal = self.count.load(Ordering::Relaxed) + more;
        wait_for("acknowledged writes", || {
            (self.count.load(Ordering::Relaxed) >= goal).then_some(())
        });
    }

    pub(crate) fn stop(self) -> BTreeMap<String, String> {
        self.done.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        Arc::into_inner(self.acknowledged).unwrap().into_inner().unwrap()
    }
}

/// Kills each replica in turn, then all at once, while two clients write.
#[test]
fn no_acknowledged_key_is_lost_by_kill_9_of_each_and_of_all() {
    let mut cluster = Cluster::started(3);
    cluster.leader();
    let ports: Vec<_> = cluster.ids().map(|id| cluster.port(id)).collect();
    let writers = [Writer::start("a", ports.clone()), Writer::start("b", ports)];
    for id in cluster.ids() {
        writers[0].wait_for_more(30);
        cluster.servers[id].kill();
        writers[0].wait_for_more(30);
        cluster.start(id);
        wait_for("both peers", || (cluster.info(id, "connected_peers")? == "2").then_some(()));
    }
    writers[1].wait_for_more(30);
    for id in cluster.ids() {
        cluster.servers[id].kill();
    }
    for id in cluster.ids() {
        cluster.start(id);
    }
    writers[1].wait_for_more(30);
    let acknowledged: BTreeMap<_, _> = writers.into_iter().flat_map(Writer::stop).collect();
    assert!(acknowledged.len() > 300, "{}", acknowledged.len());
    cluster.wait_until_equal();
    for id in cluster.ids() {
        let mut client = cluster.client(id);
        for (key, value) in &acknowledged {
            let answer = wait_for("a read", || {
                let answer = client.call(&["GET", key]).unwrap();
                let has_no_leader =
                    matches!(answer, Answer::Error(_)) && answer.error_word() == "NOLEADER";
                (!has_no_leader).then_some(answer)
            });
            assert_eq!(answer, Answer::bulk(value), "{key}");
        }
    }
}

/// A client that keeps incrementing one counter.
struct Counting {
    /// The highest acknowledged value.
    acknowledged: Arc<AtomicI64>,
    /// Number of increments with an unknown outcome.
    unknown: Arc<AtomicI64>,
    done: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Counting {
    /// Starts incrementing a counter whose value is 1.
    fn start(mut client: Client) -> Self {
        let acknowledged = Arc::new(AtomicI64::new(1));
        let unknown = Arc::new(AtomicI64::new(0));
        let done = Arc::new(AtomicBool::new(false));
        let highest = acknowledged.clone();
        let lost = unknown.clone();
        let end = done.clone();
        let thread = thread::spawn(move || {
            while !end.load(Ordering::Relaxed) {
                match client.say("INCR n").unwrap() {
                    Answer::Integer(n) => {
                        let before = highest.swap(n, Ordering::SeqCst);
                        assert!(n > before, "{n} after {before}");
                    }
                    error @ Answer::Error(_) => {
                        // Any other error means that the increment was not applied.
                        if error.error_word() == "UNKNOWN" {
                            lost.fetch_add(1, Ordering::SeqCst);
                        }
                    }
                    other => panic!("{other:?}"),
                }
            }
        });
        Self { acknowledged, unknown, done, thread }
    }

    fn wait_for_more(&self, more: i64) {
        let goal = self.acknowledged.load(Ordering::SeqCst) + more;
        wait_for("acknowledged increments", || {
            (self.acknowledged.load(Ordering::SeqCst) >= goal).then_some(())
        });
    }

    /// Stops the client and returns the range of possible final values.
    fn stop(self) -> RangeInclusive<i64> {
        self.done.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        let least = self.acknowledged.load(Ordering::SeqCst);
        least..=least + self.unknown.load(Ordering::SeqCst)
    }
}

/// A leader paused for five seconds misses an election. Its later replies must reflect the new
/// leader's writes.
#[test]
fn a_paused_leader_serves_no_stale_read_and_loses_no_write() {
    let cluster = Cluster::started(3);
    let leader = cluster.leader();
    let others: Vec<_> = cluster.ids().filter(|&id| id != leader).collect();
    let mut at_leader = cluster.client(leader);
    assert_eq!(at_leader.say("INCR n").unwrap(), Answer::Integer(1));

    let counting = Counting::start(cluster.client(others[0]));
    counting.wait_for_more(20);
    cluster.servers[leader].signal("STOP");
    let paused = Instant::now();
    counting.wait_for_more(20);
    // The pause has a fixed length.
    thread::sleep(Duration::from_secs(5).saturating_sub(paused.elapsed()));

    // The read reaches the paused leader before it can learn of a later ballot.
    let floor = counting.acknowledged.load(Ordering::SeqCst);
    at_leader.send(&["GET", "n"]).unwrap();
    cluster.servers[leader].signal("CONT");
    let answer = at_leader.receive().unwrap();
    match &answer {
        Answer::Bulk(text) => {
            let seen: i64 = std::str::from_utf8(text).unwrap().parse().unwrap();
            assert!(seen >= floor, "stale: {seen} after {floor} was acknowledged");
        }
        error => {
            assert!(error.is_transient(), "{error:?}");
        }
    }
    wait_for("service at the resumed replica", || {
        matches!(at_leader.say("GET n"), Ok(Answer::Bulk(_))).then_some(())
    });
    counting.wait_for_more(20);
    let counted = counting.stop();

    let Answer::Bulk(text) = at_leader.say("GET n").unwrap() else {
        panic!("no value");
    };
    let total: i64 = std::str::from_utf8(&text).unwrap().parse().unwrap();
    assert!(counted.contains(&total), "{total}, and not within {counted:?}");
    cluster.wait_until_equal();
}

/// Three replicas in one process keep their data across a clean shutdown and a kill, on every
/// transport.
#[test]
fn demo_cluster_keeps_its_data_across_restarts() {
    let scratch = tempfile::tempdir().unwrap();
    let data = scratch.path().join("data");
    let port = crate::support::cluster::free_base_port();
    let base = port.to_string();
    let arguments = ["--data", data.to_str().unwrap(), "--base-port", &base];
    let connect =
        |id| wait_for("a connection", || Client::connect(("127.0.0.1", port + id), PATIENCE).ok());
    let mut last = 0;
    let mut unknown = 0;
    for (round, links) in (1..).zip(["quic", "memory", "tcp", "tcp-plain"]) {
        let arguments = [&arguments[..], &["--transport", links]].concat();
        let mut process = crate::support::cluster::start_kv(&arguments);
        let mut client = connect(round % 3 + 1);
        let answer = wait_for("an answer", || match client.say("INCR starts").unwrap() {
            Answer::Integer(n) => Some(n),
            error => {
                unknown += i64::from(error.error_word() == "UNKNOWN");
                None
            }
        });
        // Increments with an unknown outcome may have been applied.
        assert!((last + 1..=last + 1 + unknown).contains(&answer), "{}", process.output());
        last = answer;
        if round == 1 {
            process.signal("TERM");
            assert_eq!(process.wait(), 0, "{}", process.output());
            assert!(process.output().contains("stopped"), "{}", process.output());
        } else {
            process.kill();
        }
    }
}

/// A temporary file system that is unmounted on drop.
struct Mounted(PathBuf);

impl Mounted {
    /// Mounts a file system of `mib` MiB on a new directory.
    fn at(dir: &Path, mib: u32) -> Self {
        fs::create_dir_all(dir).unwrap();
        let size = format!("size={mib}m");
        let mut mount = testkit::command("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir);
        assert!(mount.status().unwrap().success(), "mounting needs privileges");
        Self(dir.to_owned())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // Unmount lazily, because a process that was just killed may still use it.
        let _ = testkit::command("umount").arg("-l").arg(&self.0).status();
    }
}

/// p31, on a real full disk: the replica reports it while the others keep serving, and recovers by
/// itself once there is space.
#[test]
#[ignore = "long: mounts a file system in a user namespace of Linux"]
fn p31_cluster_survives_one_full_disk_and_the_replica_recovers() {
    if !testkit::in_child_process(&["unshare", "--map-root-user", "--mount"]) {
        return;
    }

    let mut cluster = Cluster::new(3);
    let small = Mounted::at(&cluster.home(1), 20);
    (1..=3).for_each(|id| cluster.start(id));
    cluster.leader();
    cluster.wait_until_equal();
    let ballast = small.0.join("ballast");
    let filled = fs::File::create(&ballast).and_then(|mut file| {
        loop {
            file.write_all(&[1; 4096])?;
        }
    });
    let full: io::Result<()> = filled;
    assert_eq!(full.unwrap_err().kind(), io::ErrorKind::StorageFull);
    let mut clients = [2, 3].map(|id| cluster.client(id));
    let value = "v".repeat(60_000);
    let mut write = |from: u32, to: u32| {
        for number in from..to {
            let client = &mut clients[number as usize % 2];
            let key = format!("key {number}");
            // Retry during a leadership transfer, or if the outcome is unknown.
            wait_for("a write", || match client.call(&["SET", &key, &value]) {
                Ok(Answer::Simple(_)) => Some(()),
                Ok(Answer::Error(_)) => None,
                other => panic!("{other:?}"),
            });
        }
    };
    write(0, 80);
    let said = |cluster: &mut Cluster, words: &str| {
        wait_for(words, || cluster.servers[1].output().contains(words).then_some(()));
    };
    said(&mut cluster, "storage full");
    assert!(!cluster.servers[1].has_exited(), "it waits for space");
    write(80, 85);
    fs::remove_file(ballast).unwrap();
    said(&mut cluster, "storage has space again");
    write(85, 90);
    cluster.wait_until_equal();
}
