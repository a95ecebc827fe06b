//! Runs the short checks of `acceptance/`, which drive real brokers with real clients.

use std::process::Command;

#[test]
#[ignore = "external: needs kcat, Node.js and Python"]
fn topics_serves_five_clients_and_passes_ten_public_reports() {
    // Some calls of the clients have no time limit. `timeout` stops the brokers too.
    let mut command = Command::new("timeout");
    command.args(["--kill-after=10", "600"]);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/acceptance/run"));
    command.args(["check", env!("CARGO_BIN_EXE_topics")]);
    command.arg(format!("--port={}", testkit::free_ports(27)));
    assert!(command.status().unwrap().success());
}
