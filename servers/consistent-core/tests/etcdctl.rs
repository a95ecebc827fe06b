//! End-to-end tests with etcd's `etcdctl`, found through `ETCDCTL` or the path.
//!
//! They are ignored by default, and `./gate full external` runs them.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stderr, reason = "reports the totals of a long run")]

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use testkit::{PATIENCE, Process, Servers, find_program, free_ports, wait_for, wait_for_within};

const MEMBERS: u16 = 3;

fn etcdctl() -> Command {
    let program = find_program("ETCDCTL", &["etcdctl"]);
    let mut command = testkit::command(program);
    command.env("ETCDCTL_API", "3");
    command
}

struct Cluster {
    members: Servers<u16>,
}

impl Cluster {
    fn start() -> Self {
        let members = Servers::new(0..MEMBERS);
        let port = members.client_address(0).port().to_string();
        let core = members.root().join("core");
        let laid = Self::program().arg("init").arg(core).args(["--port", &port]).output();
        assert!(laid.unwrap().status.success());
        let mut cluster = Self { members };
        (0..MEMBERS).for_each(|at| cluster.raise(at));
        cluster.await_leader();
        cluster
    }

    fn program() -> Command {
        testkit::command(env!("CARGO_BIN_EXE_consistent-core"))
    }

    fn home(&self, at: u16) -> PathBuf {
        self.members.root().join("core").join((at + 1).to_string())
    }

    fn raise(&mut self, at: u16) {
        let mut member = Self::program();
        member.arg("serve").arg(self.home(at)).env("CORE_LOG", "error");
        self.members.start(at, &mut member);
    }

    fn endpoint(&self, at: u16) -> String {
        self.members.client_address(at).to_string()
    }

    fn endpoints(&self) -> String {
        (0..MEMBERS).map(|at| self.endpoint(at)).collect::<Vec<_>>().join(",")
    }

    /// Returns an `etcdctl` command with all endpoints.
    fn ctl(&self) -> Command {
        let mut command = etcdctl();
        command.args(["--endpoints", &self.endpoints()]);
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.ctl().args(arguments).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its output.
    fn say(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        text
    }

    fn await_leader(&self) -> u16 {
        wait_for("a leader", || {
            for at in self.members.started() {
                let mut command = etcdctl();
                command.args([
                    "--endpoints",
                    &self.endpoint(at),
                    "endpoint",
                    "status",
                    "-w",
                    "fields",
                ]);
                let output = command.output().unwrap();
                let text = String::from_utf8_lossy(&output.stdout).into_owned();
                let number = |name: &str| {
                    let line = text.lines().find_map(|line| line.strip_prefix(name));
                    line.and_then(|line| line.trim_start_matches([' ', ':']).parse::<u16>().ok())
                };
                let (member, leader) = (number("\"MemberID\""), number("\"Leader\""));
                if member.is_some() && member == leader {
                    return Some(at);
                }
            }
            None
        })
    }
}

/// Reads `count` lines of a process's output.
fn lines(child: &mut Process, count: usize) -> Vec<String> {
    let reader = BufReader::new(child.stdout());
    reader.lines().take(count).map(Result::unwrap).collect()
}

/// A watch continues through two leader changes with no missing or repeated event.
#[test]
#[ignore = "external: needs etcdctl"]
fn a_watch_survives_two_leaders_without_gap_or_duplicate() {
    const PUTS: usize = 600;
    let mut cluster = Cluster::start();
    let mut watch = cluster.ctl();
    watch.args(["watch", "--prefix", "k", "--rev=1"]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut watch = Process::from(watch.spawn().unwrap());
    let mut put = 0;
    for number in 0..PUTS {
        if number == PUTS / 3 || number == 2 * PUTS / 3 {
            let leader = cluster.await_leader();
            cluster.members.kill(leader);
            cluster.await_leader();
            cluster.raise(leader);
        }
        // Retry a put whose outcome is unknown. The watch may then see both.
        wait_for("a put", || {
            cluster.run(&["put", "k", &number.to_string()]).status.success().then_some(())
        });
        put += 1;
    }
    assert_eq!(put, PUTS);
    // Each version of the key is one event, printed as kind, key and value.
    let entry = cluster.say(&["get", "k", "-w", "json"]);
    let (_, version) = entry.split_once("\"version\":").unwrap();
    let version: usize = version.split([',', '}']).next().unwrap().parse().unwrap();
    let told = lines(&mut watch, 3 * version);
    let values: Vec<usize> = told.chunks(3).map(|event| event[2].parse().unwrap()).collect();
    assert!(told.chunks(3).all(|event| event[0] == "PUT" && event[1] == "k"));
    assert!(values.is_sorted(), "an event came late or twice");
    let mut distinct = values.clone();
    distinct.dedup();
    assert_eq!(distinct, (0..PUTS).collect::<Vec<_>>(), "an event is missing");
}

/// When a lock's holder is killed, the next waiter gets the lock after the lease expires, never
/// before.
#[test]
#[ignore = "external: needs etcdctl"]
fn lock_passes_to_the_next_waiter_when_its_holder_is_killed() {
    let cluster = Cluster::start();
    let lock = || {
        let mut command = cluster.ctl();
        command.args(["lock", "--ttl=3", "m"]).stdout(Stdio::piped()).stderr(Stdio::null());
        Process::from(command.spawn().unwrap())
    };
    let mut first = lock();
    let held = lines(&mut first, 1);
    let mut second = lock();
    thread::sleep(Duration::from_millis(500));
    let killed = Instant::now();
    drop(first);
    let next = lines(&mut second, 1);
    let waited = killed.elapsed();
    assert!(next != held && next[0].starts_with("m/"), "{held:?} {next:?}");
    assert!(waited > Duration::from_millis(1500), "within the time of the lease: {waited:?}");
}

/// Of two candidates, the second is elected once the first is killed and its lease expires, and an
/// observer sees both. `etcdctl elect` uses one-minute leases.
#[test]
#[ignore = "external: needs etcdctl"]
fn second_candidate_is_elected_when_the_first_is_killed() {
    let cluster = Cluster::start();
    let elect = |arguments: &[&str]| {
        let mut command = cluster.ctl();
        command.arg("elect").args(arguments).stdout(Stdio::piped()).stderr(Stdio::null());
        Process::from(command.spawn().unwrap())
    };
    let mut listening = elect(&["-l", "chief"]);
    let mut first = elect(&["chief", "first"]);
    assert_eq!(lines(&mut first, 2)[1], "first");
    let mut second = elect(&["chief", "second"]);
    assert_eq!(lines(&mut listening, 2)[1], "first");
    drop(first);
    assert_eq!(lines(&mut second, 2)[1], "second");
    assert_eq!(lines(&mut listening, 2)[1], "second");
}

/// A service that renews its lease stays registered well beyond the TTL, and disappears soon after
/// it is killed. A client that reads the registry and then watches it sees the deletion.
#[test]
#[ignore = "external: needs etcdctl"]
fn service_stays_registered_until_it_is_killed() {
    let cluster = Cluster::start();
    let grant = cluster.say(&["lease", "grant", "2"]);
    let lease = grant.split(' ').nth(1).unwrap().to_owned();
    let mut service = cluster.ctl();
    service.args(["lease", "keep-alive", &lease]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut service = Process::from(service.spawn().unwrap());
    cluster.say(&["put", "services/web/1", "10.0.0.7:8080", &format!("--lease={lease}")]);
    let registry = cluster.say(&["get", "--prefix", "services/web/", "-w", "json"]);
    let (_, revision) = registry.split_once("\"revision\":").unwrap();
    let revision: u64 = revision.split([',', '}']).next().unwrap().parse().unwrap();
    // Each line is a renewal.
    assert_eq!(lines(&mut service, 8).len(), 8);
    assert!(cluster.say(&["get", "services/web/1"]).contains("10.0.0.7"));
    drop(service);
    let from = format!("--rev={}", revision + 1);
    let mut watch = cluster.ctl();
    watch.args(["watch", "--prefix", "services/web/", &from]).stdout(Stdio::piped());
    let mut watch = Process::from(watch.spawn().unwrap());
    assert_eq!(lines(&mut watch, 2), ["DELETE", "services/web/1"]);
}

/// The leader is killed halfway through a lease. The next leader grants the full TTL again, and all
/// members report the expiry at the same revision.
#[test]
#[ignore = "external: needs etcdctl"]
fn killing_the_leader_does_not_shorten_a_lease() {
    let mut cluster = Cluster::start();
    let ttl = Duration::from_secs(6);
    let grant = cluster.say(&["lease", "grant", &ttl.as_secs().to_string()]);
    let granted = Instant::now();
    let lease = grant.split(' ').nth(1).unwrap();
    cluster.say(&["put", "k", "v", &format!("--lease={lease}")]);
    thread::sleep((ttl / 2).saturating_sub(granted.elapsed()));
    let leader = cluster.await_leader();
    // Timed from the kill: on a busy machine the test sees the next leader long after it is elected.
    let killed = Instant::now();
    cluster.members.kill(leader);
    cluster.await_leader();
    cluster.raise(leader);
    wait_for_within(ttl + PATIENCE, "the expiry", || {
        cluster.say(&["get", "k"]).is_empty().then_some(())
    });
    assert!(killed.elapsed() >= ttl, "early: {:?}", killed.elapsed());
    let mut ends = Vec::new();
    for at in 0..MEMBERS {
        let mut watch = etcdctl();
        watch.args(["--endpoints", &cluster.endpoint(at), "watch", "k", "--rev=3", "-w", "json"]);
        let mut watch = Process::from(watch.stdout(Stdio::piped()).spawn().unwrap());
        let line = lines(&mut watch, 1).remove(0);
        let (_, event) = line.split_once("\"Events\":").unwrap();
        ends.push(event.to_owned());
    }
    ends.dedup();
    assert_eq!(ends.len(), 1, "{ends:?}");
}

/// Without a quorum, a put fails with etcd's message before `etcdctl` times out, and a serializable
/// read succeeds.
#[test]
#[ignore = "external: needs etcdctl"]
fn minority_fails_writes_and_serves_serializable_reads() {
    let mut cluster = Cluster::start();
    cluster.say(&["put", "k", "v"]);
    wait_for("the write at the first member", || {
        let entry =
            cluster.say(&["--endpoints", &cluster.endpoint(0), "get", "k", "--consistency=s"]);
        (!entry.is_empty()).then_some(())
    });
    cluster.members.kill(1);
    cluster.members.kill(2);
    let at_first = cluster.endpoint(0);
    let put = cluster.run(&["--endpoints", &at_first, "put", "k", "w"]);
    let words = String::from_utf8_lossy(&put.stderr).into_owned();
    assert!(!put.status.success() && words.contains("etcdserver: "), "{words}");
    let stale = cluster.say(&["--endpoints", &at_first, "get", "k", "--consistency=s"]);
    assert_eq!(stale, "k\nv\n");
    cluster.raise(1);
    cluster.raise(2);
    cluster.await_leader();
    assert!(cluster.say(&["get", "k"]).starts_with("k\n"));
}

/// Both stores give the same output for every command in `commands.txt`.
#[test]
#[ignore = "external: needs etcd and etcdctl"]
fn etcdctl_output_matches_etcd() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut compare = testkit::command(here.join("compare"));
    compare.arg(env!("CARGO_BIN_EXE_consistent-core"));
    compare.env("PORT", free_ports(10 + MEMBERS).to_string());
    compare.env("ETCD", find_program("ETCD", &["etcd"]));
    compare.env("ETCDCTL", etcdctl().get_program());

    let output = compare.output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

/// Several clients take one lock repeatedly while members are killed and paused. The critical
/// section fails if two clients are in it at once.
#[test]
#[ignore = "long: takes some minutes, and needs etcdctl"]
fn lock_is_exclusive_under_faults() {
    const CONTENDERS: usize = 4;
    const EACH: usize = 50;
    // A client that a fault interrupts can leave its key behind until its lease expires. Each leader
    // change restarts the lease's timer, so the other clients wait until the faults end.
    const FAULTS_MAX: usize = 20;
    let mut cluster = Cluster::start();
    let held = cluster.members.root().join("held");
    let alone = cluster.members.root().join("alone");
    let steps = format!("mkdir {0} && sleep 0.05 && rmdir {0}", held.display());
    std::fs::write(&alone, steps).unwrap();
    let lock = || {
        let mut command = cluster.ctl();
        command.args(["lock", "--ttl=10", "m", "sh"]).arg(&alone);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    };
    let contenders: Vec<_> = (0..CONTENDERS)
        .map(|_| {
            let mut commands: Vec<_> = (0..EACH).map(|_| lock()).collect();
            thread::spawn(move || {
                let mut held = 0;
                for command in &mut commands {
                    let output = command.output().unwrap();
                    let said = String::from_utf8_lossy(&output.stderr).into_owned();
                    // A client that did not get the lock did nothing. An overlap shows up as this
                    // error.
                    assert!(!said.contains("File exists"), "two clients held the lock: {said}");
                    held += usize::from(output.status.success());
                }
                held
            })
        })
        .collect();
    let mut faults = 0;
    while faults < FAULTS_MAX && !contenders.iter().all(thread::JoinHandle::is_finished) {
        let leader = cluster.await_leader();
        if faults % 2 == 0 {
            cluster.members.kill(leader);
            cluster.await_leader();
            cluster.raise(leader);
        } else {
            let member = &cluster.members[leader];
            member.signal("STOP");
            thread::sleep(Duration::from_secs(2));
            member.signal("CONT");
        }
        faults += 1;
        thread::sleep(Duration::from_secs(3));
    }
    let held: usize = contenders.into_iter().map(|contender| contender.join().unwrap()).sum();
    eprintln!("the lock was held {held} times, with {faults} faults of leaders");
    assert!(held > CONTENDERS * EACH / 2, "{held} locks, {faults} faults");
}
