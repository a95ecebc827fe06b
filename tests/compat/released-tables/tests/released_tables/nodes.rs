//! Tokens, waiting and remote clients, in a new cluster of three.

use testkit::Process;

use crate::cluster::{Cluster, Node};

#[test]
fn other_nodes_see_a_write_with_its_token_and_by_waiting() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::new(3);
    let nodes = [0, 1, 2].map(|index| cluster.start(index, &root.path().join(index.to_string())));
    let [mut writer, mut watcher, mut waiter] = nodes.each_ref().map(Node::connect);

    assert_eq!(watcher.ask("WATCH color"), "+OK");
    assert_eq!(watcher.ask("NEXT"), "$-1");
    waiter.send("UNTIL color red");
    assert_eq!(writer.ask("SET color red"), "+OK");
    assert_eq!(watcher.ask("NEXT"), "red");
    assert_eq!(waiter.reply(), "+OK");

    assert_eq!(writer.ask("INCRBY count -1"), "-REFUSED OutOfRange");
    assert_eq!(writer.ask("INCR count"), ":1");
    assert_eq!(waiter.ask(&format!("RESUME {}", &writer.ask("TOKEN")[1..])), "+OK");
    assert_eq!(waiter.ask("PEEK count"), "1");
    assert_eq!(waiter.ask("HISTORY count"), "+1");

    let mut client = Process::spawn(cluster.program().args(["client", "color", "blue"]));
    assert_eq!(client.wait(), 0, "{}", client.output());
    client.wait_for_output("\n");
    assert_eq!(waiter.ask(&format!("RESUME {}", client.output().trim_end())), "+OK");
    assert_eq!(waiter.ask("PEEK color"), "blue");

    let metrics = nodes[0].page("/metrics");
    assert!(metrics.contains("\npaxos_port_connections{port=\"clients\"} 1\n"), "{metrics}");
    nodes.into_iter().for_each(Node::stop);
}
