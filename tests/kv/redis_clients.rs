//! Replays the recorded sessions of real Redis clients against `kv`.

use testkit::recordings::{IOREDIS, NODE_REDIS, REDIS_PY, Recording};
use testkit::wait_for;

use crate::cluster::Cluster;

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
