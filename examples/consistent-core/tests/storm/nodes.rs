//! Three member processes, and the faults injected into them.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use etcd_api::client::Client;
use testkit::{Process, eventually, free_ports};

use crate::Rng;

const MEMBERS: u16 = 3;

/// The member processes, which are killed on drop.
pub(crate) struct Nodes {
    running: Vec<Option<Process>>,
    dir: tempfile::TempDir,
    port: u16,
    faults: usize,
}

fn program() -> Command {
    testkit::command(env!("CARGO_BIN_EXE_consistent-core"))
}

impl Nodes {
    /// Starts the members and waits until they serve requests.
    pub(crate) async fn start() -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(MEMBERS));
        let home = dir.path().join("core");
        let laid = program().arg("init").arg(&home).args(["--port", &port.to_string()]).output();
        assert!(laid.unwrap().status.success());
        let running = (0..MEMBERS).map(|_| None).collect();
        let mut nodes = Self { running, dir, port, faults: 0 };
        nodes.heal().await;
        nodes
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        (0..MEMBERS).map(|at| format!("127.0.0.1:{}", self.port + at)).collect()
    }

    pub(crate) fn faults(&self) -> usize {
        self.faults
    }

    /// Returns a member's resident memory.
    pub(crate) fn memory_mib(&self, at: usize) -> u64 {
        let id = self.running[at].as_ref().expect("it runs").id();
        let output =
            testkit::command("ps").args(["-o", "rss=", "-p", &id.to_string()]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().parse::<u64>().unwrap() / 1024
    }

    fn home(&self, at: usize) -> PathBuf {
        self.dir.path().join("core").join((at + 1).to_string())
    }

    fn start_member(&mut self, at: usize) {
        if self.running[at].is_none() {
            let mut member = program();
            member.arg("serve").arg(self.home(at)).env("CORE_LOG", "error").stdout(Stdio::null());
            self.running[at] = Some(member.spawn().unwrap().into());
        }
    }

    fn kill(&mut self, at: usize) {
        self.running[at] = None;
    }

    fn signal(&self, at: usize, name: &str) {
        self.running[at].as_ref().expect("it runs").signal(name);
    }

    /// Injects one fault, followed by a quiet period.
    pub(crate) async fn inject_fault(&mut self, rng: &mut Rng, length: Duration) {
        // Scale the pause to the length of the run, up to ten seconds.
        let longest = (length.as_millis() as u64 / 10).clamp(500, 10_000);
        let at = rng.below(u64::from(MEMBERS)) as usize;
        let time = Duration::from_millis(100 + rng.below(longest));
        if rng.below(2) == 0 {
            self.kill(at);
            // Sometimes take down a second member, so that there is no quorum for a while.
            let other = (at + 1) % usize::from(MEMBERS);
            if rng.below(4) == 0 {
                self.kill(other);
            }
            tokio::time::sleep(time / 2).await;
            self.start_member(at);
            self.start_member(other);
        } else {
            self.signal(at, "STOP");
            tokio::time::sleep(time).await;
            self.signal(at, "CONT");
        }
        self.faults += 1;
        tokio::time::sleep(Duration::from_millis(500 + rng.below(1_500))).await;
    }

    /// Restarts any stopped members and waits until all serve requests.
    pub(crate) async fn heal(&mut self) {
        (0..self.running.len()).for_each(|at| self.start_member(at));
        for endpoint in self.endpoints() {
            let read = async || Client::connect(&endpoint).await.ok()?.get("anything").await.ok();
            eventually(&format!("a read at {endpoint}"), read).await;
        }
    }
}
