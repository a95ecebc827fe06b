//! The command line, and three brokers in one process.

use tempfile::TempDir;
use testkit::{Process, eventually};
use topics::broker::Address;
use topics::kafka::MetadataRequest;

use crate::client::Client;
use crate::cluster::program;

#[test]
fn only_usable_addresses_are_advertised() {
    for text in ["broker-1.test:9092", "127.0.0.1:1", "[::1]:9092"] {
        assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
    }
    for text in ["0.0.0.0:1", "[::]:1", "::1:1", ":1", "a", "a:0", "a b:1", "PLAINTEXT://a:1"] {
        text.parse::<Address>().unwrap_err();
    }

    // Without --peers, a broker that passed the check would still open no port.
    let root = TempDir::new().unwrap();
    for (flag, code) in [("--clients=0.0.0.0:1", 1), ("--advertise-clients=[::]:1", 2)] {
        let mut process = Process::spawn(program().args(["run", flag, "--dir"]).arg(root.path()));
        assert_eq!(process.wait(), code);
        process.wait_for_output("cannot connect to a wildcard");
    }
    assert_eq!(root.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn one_process_runs_three_brokers_without_settings() {
    let root = TempDir::new().unwrap();
    let base = testkit::free_ports(23) - 1;
    let mut command = testkit::command(env!("CARGO_BIN_EXE_topics"));
    let mut process = Process::spawn(command.current_dir(&root).arg(format!("--base-port={base}")));
    process.wait_for_output("topics: ready");

    let list = async || {
        let mut client = Client::connect(("127.0.0.1", base + 3)).await.unwrap();
        let brokers = client.call(&MetadataRequest::default()).await.ok()?.brokers;
        let mut ports: Vec<_> =
            brokers.iter().map(|broker| broker.port - i32::from(base)).collect();
        ports.sort_unstable();
        (ports == [1, 2, 3]).then_some(())
    };
    eventually("three brokers", list).await;
    assert!(process.terminate().success());
}
