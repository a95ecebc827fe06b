//! Wall clocks that are wrong, in real processes: a preloaded library shifts one process's clock.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use serde_json::Value;
use testkit::wait_for;

use crate::support::client::Answer;
use crate::support::cluster::{Cluster, binary, paxosctl_binary};

const DECADE_MILLIS: u64 = 315_360_000_000;

/// Puts the wall clock ten years ahead while the file named by `AHEAD_WHILE` exists.
const SHIM: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *time) {
    int failed = syscall(SYS_clock_gettime, id, time);
    if (!failed && id == CLOCK_REALTIME && access(getenv("AHEAD_WHILE"), F_OK) == 0)
        time->tv_sec += 315360000;
    return failed;
}
"#;

/// Three replicas whose wall clocks can be shifted.
struct Shifted {
    cluster: Cluster,
}

impl Shifted {
    fn start() -> Self {
        let mut shifted = Self { cluster: Cluster::laid_out(3) };
        let source = shifted.file("shim.c", 0);
        let library = shifted.file("shim.so", 0);
        fs::write(&source, SHIM).unwrap();
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o"]).arg(library).arg(source);
        assert!(compiler.status().unwrap().success());
        (1..=3).for_each(|id| shifted.restart(id));
        (1..=3).for_each(|id| shifted.write(id));
        shifted
    }

    fn file(&self, name: &str, id: u16) -> PathBuf {
        self.cluster.scratch().join(format!("{id}-{name}"))
    }

    fn restart(&mut self, id: u16) {
        self.cluster.servers.kill(id);
        let mut command = testkit::command(binary());
        command.arg("serve").arg(self.cluster.home(id));
        command.arg("--trace-out").arg(self.file("trace", id));
        command.env("LD_PRELOAD", self.file("shim.so", 0));
        command.env("AHEAD_WHILE", self.file("ahead", id));
        command.stdout(Stdio::null());
        command.stderr(File::create(self.file("log", id)).unwrap());
        self.cluster.servers.insert(id, command.spawn().unwrap().into());
    }

    fn set_ahead(&self, id: u16, ahead: bool) {
        let flag = self.file("ahead", id);
        if ahead { fs::write(flag, "") } else { fs::remove_file(flag) }.unwrap();
    }

    fn write(&self, id: u16) {
        wait_for("a write", || {
            matches!(self.cluster.client(id).say("INCR n"), Ok(Answer::Integer(_))).then_some(())
        });
    }

    fn paxosctl(&self, arguments: &[&str], id: u16) -> String {
        let mut command = testkit::command(paxosctl_binary());
        let output = command.args(arguments).arg(self.cluster.home(id)).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns a field of the clock report of one replica.
    fn reported(&self, id: u16, field: &str) -> Option<i64> {
        let status: Value = serde_json::from_str(&self.paxosctl(&["status", "--json"], id)).ok()?;
        status["nodes"][0]["status"]["clock"][field].as_i64()
    }

    /// Returns the `apply` events that a replica has traced since it started.
    fn applied(&self, id: u16) -> Vec<Value> {
        let trace = fs::read_to_string(self.file("trace", id)).unwrap();
        let events = trace.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        events.filter(|event| event["event"] == "apply").collect()
    }

    /// Writes through a replica, and returns the highest stamp once the write is traced.
    fn stamp(&self, id: u16) -> u64 {
        self.write(id);
        let slot: u64 = self.cluster.info(id, "applied").unwrap().parse().unwrap();
        let events = wait_for("the write in the trace", || {
            Some(self.applied(id))
                .filter(|events| events.iter().any(|event| event["slot"].as_u64() >= Some(slot)))
        });
        events.iter().filter_map(|event| event["value"]["clock"].as_u64()).max().unwrap()
    }

    fn warnings(&self, id: u16, text: &str) -> usize {
        fs::read_to_string(self.file("log", id)).unwrap().matches(text).count()
    }
}

fn true_millis() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

#[test]
fn leader_whose_clock_jumps_ahead_of_its_peers_does_not_stamp_it() {
    let shifted = Shifted::start();
    let leader = shifted.cluster.leader();
    shifted.set_ahead(leader, true);
    assert!(shifted.stamp(leader) < true_millis() + 60_000);
    wait_for("the skew in the status", || {
        shifted.reported(leader, "skew_ms").filter(|skew| skew.unsigned_abs() > DECADE_MILLIS / 2)
    });
    let status = shifted.paxosctl(&["status"], leader);
    assert!(status.contains(&format!("! replica {leader}: the wall clock is 36")), "{status}");
    let metrics = shifted.paxosctl(&["metrics"], leader);
    let gauge = format!("paxos_clock_skew_seconds{{replica=\"{leader}\"}} 315");
    assert!(metrics.contains(&gauge), "{metrics}");
    wait_for("a warning", || (shifted.warnings(leader, "days ahead of that") > 0).then_some(()));
    shifted.set_ahead(leader, false);
    wait_for("the all-clear", || (shifted.warnings(leader, "agree again") > 0).then_some(()));
    assert_eq!(shifted.warnings(leader, "days ahead of that"), 1);
}

#[test]
fn log_time_ahead_of_every_clock_runs_on_through_idleness_and_restarts() {
    let mut shifted = Shifted::start();
    (1..=3).for_each(|id| shifted.set_ahead(id, true));
    wait_for("the jump", || (shifted.stamp(1) > true_millis() + DECADE_MILLIS / 2).then_some(()));
    (1..=3).for_each(|id| shifted.set_ahead(id, false));

    // No batch records this idle time, and each replica forgets it in turn.
    let begin = Instant::now();
    let first = shifted.stamp(1);
    let idle = Instant::now();
    thread::sleep(Duration::from_secs(3));
    let offset = shifted.reported(1, "log_ahead_ms").unwrap();
    for id in 1..=3 {
        shifted.restart(id);
        wait_for("the offset to be learned from peers", || {
            shifted.reported(id, "log_ahead_ms").filter(|learned| *learned > offset - 1500)
        });
    }
    let least = idle.elapsed().as_millis() as u64;
    let advanced = shifted.stamp(1) - first;
    let most = begin.elapsed().as_millis() as u64;
    assert!((least - 2000..=most).contains(&advanced), "{advanced} ms of {least} to {most}");

    // After a restart of everything, only a snapshot and the log tell the time.
    (1..=3).for_each(|id| drop(shifted.paxosctl(&["snapshot"], id)));
    shifted.cluster.servers.kill_all();
    (1..=3).for_each(|id| shifted.restart(id));
    let restarted = shifted.stamp(1);
    assert!(restarted >= first + advanced);
    thread::sleep(Duration::from_secs(2));
    assert!(shifted.stamp(1) - restarted > 1000);
    assert!(shifted.paxosctl(&["status"], 1).contains("days ahead of the wall clock"));
    assert_eq!(shifted.warnings(1, "days ahead of the wall clock"), 1);
}
