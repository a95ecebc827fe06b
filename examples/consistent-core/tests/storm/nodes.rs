//! Three member processes, and the faults injected into them.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::Rng;
use crate::client::Client;
use crate::ports::free_ports;

const MEMBERS: u16 = 3;
const PATIENCE: Duration = Duration::from_secs(60);

/// The member processes, which are killed on drop.
pub(crate) struct Nodes {
    dir: tempfile::TempDir,
    port: u16,
    running: Vec<Option<Child>>,
    faults: usize,
}

fn program() -> Command {
    Command::new(env!("CARGO_BIN_EXE_consistent-core"))
}

impl Nodes {
    /// Starts the members and waits until they serve requests.
    pub(crate) async fn start() -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(MEMBERS));
        let home = dir.path().join("core");
        let laid = program().arg("init").arg(&home).args(["--port", &port.to_string()]).output();
        assert!(laid.unwrap().status.success());
        let running = (0..MEMBERS).map(|_| None).collect();
        let mut nodes = Self { dir, port, running, faults: 0 };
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
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
    }

    fn home(&self, at: usize) -> PathBuf {
        self.dir.path().join("core").join((at + 1).to_string())
    }

    fn start_member(&mut self, at: usize) {
        if self.running[at].is_none() {
            let mut member = program();
            member.arg("serve").arg(self.home(at)).env("CORE_LOG", "error").stdout(Stdio::null());
            self.running[at] = Some(member.spawn().unwrap());
        }
    }

    fn kill(&mut self, at: usize) {
        if let Some(mut member) = self.running[at].take() {
            member.kill().unwrap();
            member.wait().unwrap();
        }
    }

    fn signal(&self, at: usize, name: &str) {
        let member = self.running[at].as_ref().expect("it runs");
        let sent = Command::new("kill").args([name, &member.id().to_string()]).status().unwrap();
        assert!(sent.success());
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
            self.signal(at, "-STOP");
            tokio::time::sleep(time).await;
            self.signal(at, "-CONT");
        }
        self.faults += 1;
        tokio::time::sleep(Duration::from_millis(500 + rng.below(1_500))).await;
    }

    /// Restarts any stopped members and waits until all serve requests.
    pub(crate) async fn heal(&mut self) {
        (0..self.running.len()).for_each(|at| self.start_member(at));
        let begin = Instant::now();
        for endpoint in self.endpoints() {
            loop {
                if let Ok(client) = Client::connect(&endpoint).await
                    && client.get("anything").await.is_ok()
                {
                    break;
                }
                assert!(begin.elapsed() < PATIENCE, "{endpoint} does not serve");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        (0..self.running.len()).for_each(|at| self.kill(at));
    }
}
