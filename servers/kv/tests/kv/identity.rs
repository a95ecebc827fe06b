//! A directory that may have lost votes, or belongs to another replica, is rejected with advice
//! while the other replicas keep running.
//!
//! To guarantee that a replica has voted without sleeping, these tests stop one of the three: every
//! acknowledged write then has the votes of both others.

use std::fs;
use std::path::Path;

use testkit::wait_for;

use crate::support::client::Answer;
use crate::support::cluster::{Cluster, copy_dir, edit, free_base_port, run, setting, start_kv};

/// The remedies that a rejection must mention.
const REMEDIES: [&str; 2] =
    ["restore this replica's newest data directory", "replace this replica"];

fn follower_of(cluster: &Cluster, leader: u16) -> u16 {
    cluster.ids().find(|id| *id != leader).unwrap()
}

/// Writes through a replica until the command is acknowledged.
fn write(cluster: &Cluster, through: u16) {
    wait_for("an acknowledged command", || {
        let answer = cluster.client(through).say("INCR n").ok()?;
        matches!(answer, Answer::Integer(_)).then_some(())
    });
}

/// Asserts that the replica stops with this reason, and that its directory cannot be started again.
fn assert_rejected_permanently(cluster: &mut Cluster, id: u16, why: &str) {
    assert_ne!(cluster.servers[id].wait(), 0);
    let output = cluster.servers[id].output();
    assert!(output.contains("stopped by itself"), "{output}");
    for words in [why].into_iter().chain(REMEDIES) {
        assert!(output.contains(words), "{words} in {output}");
    }
    assert_never_starts(&cluster.home(id));
}

fn assert_never_starts(home: &Path) {
    let again = run(&["serve".as_ref(), home.as_os_str()]);
    assert!(!again.status.success());
    let line = String::from_utf8(again.stderr).unwrap();
    for words in ["refused this directory"].into_iter().chain(REMEDIES) {
        assert!(line.contains(words), "{words} in {line}");
    }
}

/// Starts three replicas. Returns the cluster, the leader, a follower and the third replica.
fn three_and_roles() -> (Cluster, u16, u16, u16) {
    let cluster = Cluster::served(3);
    let leader = cluster.leader();
    let follower = follower_of(&cluster, leader);
    let third = cluster.ids().find(|id| ![leader, follower].contains(id)).unwrap();
    write(&cluster, leader);
    (cluster, leader, follower, third)
}

/// A disk fails and is restored from a backup. The replica has not restarted since the backup, so
/// its incarnation is the one that its peers expect.
#[test]
fn restored_directory_of_the_same_incarnation_is_rejected() {
    let (mut cluster, leader, victim, third) = three_and_roles();
    let backup = cluster.scratch().join("backup");
    cluster.servers[victim].signal("STOP");
    copy_dir(&cluster.home(victim).join("data"), &backup);
    cluster.servers[victim].signal("CONT");
    cluster.servers[third].kill();
    for _ in 0..3 {
        write(&cluster, leader);
    }
    cluster.servers[victim].kill();
    fs::remove_dir_all(cluster.home(victim).join("data")).unwrap();
    fs::rename(&backup, cluster.home(victim).join("data")).unwrap();
    cluster.start(victim);
    assert_rejected_permanently(&mut cluster, victim, "it is a backup or an old copy");
    cluster.start(third);
    write(&cluster, leader);
}

/// As above, but the replica restarted after the backup, so the incarnation reveals the rollback.
#[test]
fn restored_directory_of_an_earlier_incarnation_is_rejected() {
    let (mut cluster, leader, victim, _) = three_and_roles();
    cluster.servers[victim].kill();
    let backup = cluster.scratch().join("backup");
    copy_dir(&cluster.home(victim).join("data"), &backup);
    for _ in 0..2 {
        cluster.start(victim);
        wait_for("both peers", || (cluster.info(victim, "connected_peers")? == "2").then_some(()));
        cluster.servers[victim].kill();
    }
    fs::remove_dir_all(cluster.home(victim).join("data")).unwrap();
    fs::rename(&backup, cluster.home(victim).join("data")).unwrap();
    cluster.start(victim);
    assert_rejected_permanently(&mut cluster, victim, "is an old copy");
    write(&cluster, leader);
}

/// A copy of a running replica's directory is started with the same id and key.
#[test]
fn copy_of_a_running_replica_is_rejected() {
    let (mut cluster, leader, original, third) = three_and_roles();
    let copy = cluster.scratch().join("copy");
    cluster.servers[original].signal("STOP");
    copy_dir(&cluster.home(original), &copy);
    cluster.servers[original].signal("CONT");
    cluster.servers[third].kill();
    for _ in 0..3 {
        write(&cluster, leader);
    }
    let mut second = start_kv(&["serve".as_ref(), elsewhere(&copy).as_os_str()]);
    assert_ne!(second.wait(), 0);
    let output = second.output();
    assert!(output.contains("stopped by itself"), "{output}");
    assert!(output.contains("may have forgotten votes"), "{output}");
    assert_never_starts(&copy);
    // The original still votes: with the third replica down, no write succeeds without it.
    write(&cluster, leader);
}

/// Gives a copied directory different ports.
fn elsewhere(home: &Path) -> &Path {
    let base = free_base_port();
    let config = home.join("config.toml");
    for (key, port) in [("clients", base + 1), ("listen", base + 101)] {
        let was = format!("{key} = \"{}\"", setting(home, key, 0));
        edit(&config, &was, &format!("{key} = \"127.0.0.1:{port}\""));
    }
    home
}

/// Two copies of a stopped replica's directory start at once, both in the next incarnation.
#[test]
fn one_of_two_concurrent_copies_is_rejected() {
    let (mut cluster, leader, victim, _) = three_and_roles();
    cluster.servers[victim].signal("INT");
    assert_eq!(cluster.servers[victim].wait(), 0);
    let copy = cluster.scratch().join("copy");
    copy_dir(&cluster.home(victim), &copy);
    cluster.start(victim);
    let mut second = start_kv(&["serve".as_ref(), elsewhere(&copy).as_os_str()]);
    // The leader accepts one. The other is rejected, by the leader or by the transport.
    let refused = |output: &str| {
        output.contains("runs in two processes") || output.contains("a second process on a copy")
    };
    wait_for("one that is refused", || {
        let outputs = [cluster.servers[victim].output(), second.output()];
        outputs.iter().any(|output| refused(output)).then_some(())
    });
    second.kill();
    write(&cluster, leader);
}

/// An operator recreates a lost replica with `kv init`, which makes a new cluster with new keys.
#[test]
fn reinitialized_replica_is_rejected() {
    let (mut cluster, leader, victim, _) = three_and_roles();
    cluster.servers[victim].kill();
    let anew = Cluster::laid_out(3);
    let home = cluster.home(victim);
    let config = fs::read_to_string(home.join("config.toml")).unwrap();
    fs::remove_dir_all(&home).unwrap();
    copy_dir(&anew.home(victim), &home);
    // The old config with the new key and log: the log belongs to another cluster.
    let new_config = fs::read_to_string(home.join("config.toml")).unwrap();
    fs::write(home.join("config.toml"), &config).unwrap();
    let output = run(&["serve".as_ref(), home.as_os_str()]);
    assert!(!output.status.success());
    let line = String::from_utf8(output.stderr).unwrap();
    assert!(line.contains("cluster"), "{line}");
    // Everything new, at the old addresses: the peers do not know the key.
    fs::write(home.join("config.toml"), new_config).unwrap();
    let path = home.join("config.toml");
    let mut text = fs::read_to_string(&path).unwrap();
    for id in 1..=3 {
        for above in [0, 100] {
            let [from, to] = [&anew, &cluster].map(|of| format!(":{}\"", of.port(id) + above));
            text = text.replace(&from, &to);
        }
    }
    fs::write(&path, text).unwrap();
    cluster.start(victim);
    wait_for("a refusal", || {
        let output = cluster.servers[victim].output();
        output.lines().any(|line| line.contains("refused") && line.contains("wrong")).then_some(())
    });
    assert_eq!(cluster.info(victim, "connected_peers").as_deref(), Some("0"));
    write(&cluster, leader);
}

/// An empty data directory is rejected as unformatted, and is not formatted automatically.
#[test]
fn emptied_data_directory_is_rejected() {
    let (mut cluster, leader, victim, _) = three_and_roles();
    cluster.servers[victim].kill();
    let data = cluster.home(victim).join("data");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    // The second start must not be fooled by anything that the first one left behind.
    for _ in 0..2 {
        let output = run(&["serve".as_ref(), cluster.home(victim).as_os_str()]);
        assert!(!output.status.success());
        let line = String::from_utf8(output.stderr).unwrap();
        for words in ["was never formatted"].into_iter().chain(REMEDIES) {
            assert!(line.contains(words), "{words} in {line}");
        }
    }
    write(&cluster, leader);
}
