//! Three member processes, and the faults injected into them.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use etcd_api::client::Client;
use testkit::{Servers, eventually};

use crate::Rng;

const MEMBERS: usize = 3;

/// The member processes, which are killed on drop.
pub(crate) struct Nodes {
    members: Servers,
    faults: usize,
}

fn program() -> Command {
    testkit::command(env!("CARGO_BIN_EXE_consistent-core"))
}

impl Nodes {
    /// Starts the members and waits until they serve requests.
    pub(crate) async fn start() -> Self {
        let members = Servers::new(0..MEMBERS);
        let port = members.client_address(0).port().to_string();
        let core = members.root().join("core");
        let laid = program().arg("init").arg(core).args(["--port", &port]).output();
        assert!(laid.unwrap().status.success());
        let mut nodes = Self { members, faults: 0 };
        nodes.heal().await;
        nodes
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        (0..MEMBERS).map(|at| self.members.client_address(at).to_string()).collect()
    }

    pub(crate) fn faults(&self) -> usize {
        self.faults
    }

    /// Returns a member's resident memory.
    pub(crate) fn memory_mib(&self, at: usize) -> u64 {
        let id = self.members[at].id();
        let output =
            testkit::command("ps").args(["-o", "rss=", "-p", &id.to_string()]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().parse::<u64>().unwrap() / 1024
    }

    fn home(&self, at: usize) -> PathBuf {
        self.members.root().join("core").join((at + 1).to_string())
    }

    fn start_member(&mut self, at: usize) {
        if !self.members.is_started(at) {
            let mut member = program();
            member.arg("serve").arg(self.home(at)).env("CORE_LOG", "error").stdout(Stdio::null());
            self.members.insert(at, member.spawn().unwrap().into());
        }
    }

    /// Injects one fault, followed by a quiet period.
    pub(crate) async fn inject_fault(&mut self, rng: &mut Rng, length: Duration) {
        // Scale the pause to the length of the run, up to ten seconds.
        let longest = (length.as_millis() as u64 / 10).clamp(500, 10_000);
        let at = rng.below(MEMBERS as u64) as usize;
        let time = Duration::from_millis(100 + rng.below(longest));
        if rng.below(2) == 0 {
            self.members.kill(at);
            // Sometimes take down a second member, so that there is no quorum for a while.
            let other = (at + 1) % MEMBERS;
            if rng.below(4) == 0 {
                self.members.kill(other);
            }
            tokio::time::sleep(time / 2).await;
            self.start_member(at);
            self.start_member(other);
        } else {
            self.members[at].signal("STOP");
            tokio::time::sleep(time).await;
            self.members[at].signal("CONT");
        }
        self.faults += 1;
        tokio::time::sleep(Duration::from_millis(500 + rng.below(1_500))).await;
    }

    /// Restarts any stopped members and waits until all serve requests.
    pub(crate) async fn heal(&mut self) {
        (0..MEMBERS).for_each(|at| self.start_member(at));
        for endpoint in self.endpoints() {
            let read = async || Client::connect(&endpoint).await.ok()?.get("anything").await.ok();
            eventually(&format!("a read at {endpoint}"), read).await;
        }
    }
}
