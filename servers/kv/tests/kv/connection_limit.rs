//! Idle clients cannot use up the descriptors that a replica needs.

use testkit::{PATIENCE, Process, wait_for};

use crate::support::client::{Answer, Client};
use crate::support::cluster::{Cluster, binary};

/// Runs `kv` after a shell line that sets its limits.
fn start_after(setup: &str, arguments: &[&str]) -> Process {
    let script = format!("{setup} && exec \"$0\" \"$@\"");
    Process::spawn(testkit::command("sh").args(["-c", &script]).arg(binary()).args(arguments))
}

fn clients_max(cluster: &Cluster, id: u16) -> usize {
    wait_for("INFO", || cluster.info_of("clients", id, "maxclients")).parse().unwrap()
}

fn wait_until_loaded(client: &mut Client) {
    wait_for("the data", || (client.say("PING").unwrap().error_word() != "LOADING").then_some(()));
}

/// Connects more idle clients to each replica than the limit allows, then writes through several
/// log segments and a snapshot.
fn survives_idle_clients(cluster: &Cluster, process: &mut Process, idle_count: usize) {
    let mut writer = cluster.client(cluster.leader());
    wait_until_loaded(&mut writer);
    assert_eq!(writer.say("PING").unwrap().error_word(), "");
    let mut idle = Vec::new();
    for id in cluster.ids() {
        idle.extend((0..idle_count).map(|_| cluster.client(id)));
        let refusal = cluster.client(id).receive().unwrap();
        assert_eq!(refusal, Answer::Error("ERR max number of clients reached".into()));
    }
    let value = "v".repeat(256 << 10);
    for _ in 0..40 {
        wait_for("a write", || {
            (writer.call(&["SET", "k", &value]).unwrap() == Answer::ok()).then_some(())
        });
    }
    drop(idle);
    wait_for("room for a new client", || {
        let mut client = Client::connect(("127.0.0.1", cluster.port(1)), PATIENCE).ok()?;
        (client.say("PING").ok()? == Answer::Simple("PONG".into())).then_some(())
    });
    process.stop();
    let output = process.output();
    assert!(output.contains("max number of clients reached"), "{output}");
    assert!(!output.contains("Too many open files"), "{output}");
}

#[test]
fn surplus_clients_are_refused_and_the_log_keeps_its_descriptors() {
    let cluster = Cluster::laid_out(1);
    let home = cluster.home(1);
    let arguments = ["serve", home.to_str().unwrap(), "--snapshot-mib", "4"];
    let mut kv = start_after("ulimit -n 128", &arguments);
    assert!(clients_max(&cluster, 1) < 128);
    survives_idle_clients(&cluster, &mut kv, 130);
}

#[test]
fn replicas_in_one_process_share_the_limit() {
    let cluster = Cluster::laid_out(3);
    let data = cluster.scratch().join("c");
    let mut kv = start_after("ulimit -n 256", &["--data", data.to_str().unwrap()]);
    assert!(cluster.ids().map(|id| clients_max(&cluster, id)).sum::<usize>() < 256);
    survives_idle_clients(&cluster, &mut kv, 90);
}

#[test]
fn the_soft_limit_is_raised_to_the_hard_limit() {
    let cluster = Cluster::laid_out(1);
    let home = cluster.home(1);
    let _kv = start_after("ulimit -n 1000 && ulimit -Sn 64", &["serve", home.to_str().unwrap()]);
    assert!((700..1000).contains(&clients_max(&cluster, 1)));
    let mut clients: Vec<_> = (0..100).map(|_| cluster.client(1)).collect();
    wait_until_loaded(&mut clients[0]);
    for client in &mut clients {
        assert_eq!(client.say("PING").unwrap(), Answer::Simple("PONG".into()));
    }
}
