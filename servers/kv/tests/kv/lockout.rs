//! Operator mistakes that must not lock a cluster out: wrong pins, retired ids, stale addresses.

use testkit::wait_for;

use crate::support::client::Answer;
use crate::support::cluster::{Cluster, edit, free_base_port, paxosctl_binary, setting};

/// Runs `paxosctl` until the leader accepts the change, or refuses it for a reason that lasts.
fn change(cluster: &Cluster, order: &str) -> Result<(), String> {
    wait_for(order, || {
        let mut command = testkit::command(paxosctl_binary());
        command.args(order.split_whitespace()).arg(cluster.scratch().join("c"));
        let output = command.output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        if output.status.success() {
            return Some(Ok(()));
        }
        let lasting = ["key in use", "cannot be used again"];
        lasting.iter().any(|reason| errors.contains(reason)).then_some(Err(errors))
    })
}

fn write(cluster: &Cluster, id: u16) {
    wait_for("a write", || {
        matches!(cluster.client(id).say("INCR n"), Ok(Answer::Integer(_))).then_some(())
    });
}

fn pin(cluster: &Cluster, id: u16) -> String {
    setting(&cluster.home(id), "pin", usize::from(id) - 1)
}

#[test]
fn wrong_pin_is_refused_for_every_voter_that_the_quorum_needs() {
    let wrong = "ab".repeat(32);
    for voters in [1, 2] {
        let cluster = Cluster::served(voters);
        write(&cluster, 1);
        for id in cluster.ids() {
            let refusal = change(&cluster, &format!("move --replica {id} --key {wrong}"));
            let refusal = refusal.unwrap_err();
            assert!(refusal.contains(&format!("in use by replica {id}")), "{refusal}");
            assert!(refusal.contains("pin both the old and the new"), "{refusal}");
        }
        let both = format!("move --replica 1 --key {} --key {wrong}", pin(&cluster, 1));
        change(&cluster, &both).unwrap();
        write(&cluster, 1);
    }
}

#[test]
fn wrong_pin_for_a_minority_can_be_undone_and_a_second_one_is_refused() {
    let cluster = Cluster::served(3);
    write(&cluster, 1);
    let leader = cluster.leader();
    let others: Vec<_> = cluster.ids().filter(|id| *id != leader).collect();
    let repin = |id: u16, key: &str| change(&cluster, &format!("move --replica {id} --key {key}"));
    // A voter that has not connected yet would not count.
    cluster.ids().for_each(|id| write(&cluster, id));
    repin(others[0], &"ab".repeat(32)).unwrap();
    repin(others[1], &"cd".repeat(32)).unwrap_err();
    repin(others[0], &pin(&cluster, others[0])).unwrap();
    write(&cluster, others[0]);
}

#[test]
fn removed_id_cannot_be_added_again() {
    let mut cluster = Cluster::served(1);
    let place = format!("--address 127.0.0.1:{} --key {}", cluster.port(102), "ab".repeat(32));
    change(&cluster, &format!("observe --replica 2 {place}")).unwrap();
    change(&cluster, "remove --replica 2").unwrap();
    write(&cluster, 1);
    cluster.servers[1].kill();
    cluster.start(1);
    write(&cluster, 1);
    for verb in ["add", "observe", "replace --old 1"] {
        let refusal = change(&cluster, &format!("{verb} --replica 2 {place}")).unwrap_err();
        assert!(refusal.contains("under a new id"), "{refusal}");
    }
    change(&cluster, &format!("observe --replica 3 {place}")).unwrap();
}

#[test]
fn addresses_edited_after_a_membership_change_are_dialled() {
    let mut cluster = Cluster::served(3);
    change(&cluster, "quorums --quorums accepting:2").unwrap();
    cluster.ids().for_each(|id| write(&cluster, id));
    let base = free_base_port();
    for id in cluster.ids() {
        cluster.servers[id].kill();
        for peer in cluster.ids() {
            let old = cluster.port(100 + peer);
            let new = base + 100 + peer;
            edit(&cluster.home(id).join("config.toml"), &format!(":{old}\""), &format!(":{new}\""));
        }
    }
    for id in cluster.ids() {
        cluster.start(id);
    }
    cluster.ids().for_each(|id| write(&cluster, id));
}
