//! A host under a memory limit.

use testkit::Process;

use crate::process::{Cluster, READY, shown, wait_for};

#[test]
fn full_host_refuses_to_grow_restarts_and_recovers_by_deletions() {
    let cluster = Cluster::new(1);
    let host = cluster.command(1);
    let mut limited = testkit::command("sh");
    limited.args(["-c", "ulimit -v 800000 && exec \"$@\"", "sh"]);
    limited.arg(host.get_program()).args(host.get_args());
    limited.envs(host.get_envs().filter_map(|(name, value)| Some((name, value?))));
    // The limit counts each thread's stack.
    limited.env("TOKIO_WORKER_THREADS", "2");

    let value = "v".repeat(400_000);
    let set = |key: u32| cluster.client(1).call(&["SET", &key.to_string(), &value]).unwrap();
    let is_refused = |key: &u32| format!("{:?}", set(*key)).contains("BUSY memory is low");
    let mut process = Process::spawn(&mut limited);
    process.wait_until_ready(READY);
    let stored = (0..500).find(is_refused).expect("a refusal before a quarter of the limit");
    assert!(stored > 100, "refused after {stored} values");

    process.kill();
    let mut process = Process::spawn(&mut limited);
    process.wait_until_ready(READY);
    assert!((stored..500).any(|key| is_refused(&key)));

    let mut client = cluster.client(1);
    for key in 0..30 {
        let mut delete = || client.say(&format!("DEL {key}")).unwrap();
        wait_for("a deletion", || delete().error_word().is_empty().then_some(()));
    }
    wait_for("room for a value", || (shown(&set(0)) == "OK").then_some(()));
}
