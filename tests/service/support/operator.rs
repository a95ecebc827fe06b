//! Runs `paxosctl` and checks its output, or sends its requests in a simulated test.

use std::path::Path;

use paxos::operations::admin::{Answer, LostGroupReport, RecoveryRequest, Request};
use paxos::sim::ask_node;
use paxos::{GroupId, HostService};
use serde_json::Value;
use testkit::{PATIENCE, eventually};
use tokio::process::Command;
use tokio::time::timeout;

/// Runs `paxosctl` in a directory of hosts.
pub(crate) struct Operator<'a>(pub(crate) &'a Path);

impl Operator<'_> {
    /// Returns the exit code and all output.
    pub(crate) async fn run(&self, line: &str) -> (i32, String) {
        let mut command = Command::from(testkit::command(env!("CARGO_BIN_EXE_paxosctl")));
        let output = command.args(line.split(' ')).current_dir(self.0).output().await.unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    }

    /// Repeats a command until it succeeds and prints `expected`.
    pub(crate) async fn prints(&self, line: &str, expected: &str) -> String {
        let run = async || {
            let (code, text) = self.run(line).await;
            (code == 0 && text.contains(expected)).then_some(text)
        };
        eventually(&format!("`{line}` to print {expected:?}"), run).await
    }

    pub(crate) async fn json(&self, line: &str) -> Value {
        let text = self.prints(&format!("{line} --json"), "{").await;
        // Lines of progress may follow.
        serde_json::Deserializer::from_str(&text).into_iter().next().unwrap().unwrap()
    }

    pub(crate) async fn refuses(&self, line: &str, expected: &str) {
        let (code, text) = self.run(line).await;
        assert!(code != 0 && text.contains(expected), "{line}: {code}, {text}");
    }
}

/// Orders the recovery of a group. Returns `None` if it does not count as lost.
pub(crate) async fn recover_group(host: &HostService, group: GroupId) -> Option<LostGroupReport> {
    let mut request = RecoveryRequest::default();
    request.confirmed = true;
    request.only = Some(group);

    let answer = timeout(PATIENCE, ask_node(host.probes(), &Request::RecoverGroups(request))).await;
    let Ok(Ok(Answer::LostGroups(mut reports))) = answer else { panic!("{answer:?}") };
    reports.pop()
}
