//! Real Redis clients against `kv`, recorded and live.

use std::process::Command;

use testkit::recordings::{IOREDIS, NODE_REDIS, REDIS_PY, Recording};
use testkit::{free_ports, wait_for};

use crate::support::cluster::{Cluster, binary};

fn replay(recording: &Recording) {
    let cluster = Cluster::started(1);
    let mut client = cluster.client(1);
    wait_for("a write", || (!client.say("DEL a").unwrap().is_transient()).then_some(()));
    recording.replay(client);
}

#[test]
fn redis_py_gets_the_replies_of_redis() {
    replay(&REDIS_PY);
}

#[test]
fn node_redis_gets_the_replies_of_redis() {
    replay(&NODE_REDIS);
}

#[test]
fn ioredis_gets_the_replies_of_redis() {
    replay(&IOREDIS);
}

#[test]
#[ignore = "external: needs redis-server, openssl and Python"]
fn kv_agrees_with_redis_and_serves_client_libraries() {
    let mut command =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../resp-server/acceptance/run"));
    command.arg(binary()).arg(free_ports(8).to_string());
    assert!(command.status().unwrap().success());
}
