//! A replica's directory is rolled back while the only other witness of some writes is down.

use std::fs;

use testkit::wait_for;

use crate::paxosctl::{ask, done, text};
use crate::support::client::Answer;
use crate::support::cluster::{Cluster, copy_dir};

fn set(cluster: &Cluster, id: u16, value: u32) {
    wait_for("a write", || {
        (cluster.client(id).say(&format!("SET stock {value}")).ok()? == Answer::ok()).then_some(())
    });
}

/// The lost writes are inside a snapshot, so the digest must have been stored with it.
#[test]
fn replica_that_kept_the_lost_writes_stops_and_the_others_raise_an_alarm() {
    let mut cluster = Cluster::started(3);
    (1..=3).for_each(|id| set(&cluster, id, 100));
    let data = cluster.home(3).join("replica/data");
    let image = cluster.scratch().join("image");
    cluster.servers[2].kill();
    cluster.servers[3].signal("STOP");
    copy_dir(&data, &image);
    cluster.servers[3].signal("CONT");
    (80..100).rev().for_each(|value| set(&cluster, 1, value));
    done("snapshot", &cluster.home(1), &[]);
    cluster.servers[1].kill();
    cluster.servers[3].kill();

    fs::remove_dir_all(&data).unwrap();
    fs::rename(&image, &data).unwrap();
    cluster.start(2);
    cluster.start(3);
    (101..=160).for_each(|value| set(&cluster, 2, value));

    cluster.start(1);
    assert_ne!(cluster.servers[1].wait(), 0);
    let output = cluster.servers[1].output();
    assert!(output.contains("history diverged") && output.contains("keep it"), "{output}");
    wait_for("an alarm", || {
        let status = |id| text(&ask("status", &cluster.home(id), &[]));
        (status(2) + &status(3)).contains("committed different values").then_some(())
    });
    set(&cluster, 3, 161);

    cluster.start(1);
    assert_ne!(cluster.servers[1].wait(), 0, "its directory still holds the other history");
}
