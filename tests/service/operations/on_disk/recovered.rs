//! A recovered node whose state turns out to be damaged at its first start.

use std::io::{self, ErrorKind};
use std::time::Duration;

use paxos::operations::backup::Progress;
use paxos::service::{Opener, Survivors};
use paxos::sim::simulate;
use paxos::{ServiceError, StateDir, StopReason};
use paxos_env::fs;
use testkit::PATIENCE;
use tokio::time::timeout;

use super::{CREATED, DiskSum, FILE, MAIN, Site, kinds};

type OpenMain = fn(&StateDir) -> io::Result<DiskSum>;

/// Recovers the first node and starts it. Returns why it stops before its replica is available.
async fn failure_after_a_recovery(site: &Site, open_main: OpenMain) -> ServiceError {
    site.stop_all().await;
    let progress = Progress::default();
    let dir = site.cluster.dir(0);
    let others = [site.cluster.dir(1), site.cluster.dir(2)];
    let survivors = Survivors::inspect_async(&dir, &others, &progress).await.unwrap();
    let mut settings = site.cluster.settings(0);
    survivors.recover(settings.wal.clone(), false, &progress).unwrap();

    // Opening then returns before the node's wait for the old members is over.
    settings.network.handshake_timeout = Duration::from_millis(500);
    let node = Opener::new(settings).kinds(kinds()).on_disk(open_main).await.unwrap();
    let error = timeout(PATIENCE, node.stopped()).await.unwrap();
    assert!(node.node().is_none(), "{error}");
    error
}

fn open_unreadable(dir: &StateDir) -> io::Result<DiskSum> {
    // The library also opens empty directories, to tell damage from a faulty program.
    if fs::is_present(dir.join(FILE)) {
        fs::write(dir.join(FILE), "garbage")?;
    }
    DiskSum::open(dir)
}

fn open_and_report_damage(dir: &StateDir) -> io::Result<DiskSum> {
    dir.report(&ErrorKind::InvalidData.into());
    DiskSum::open(dir)
}

#[test]
#[ignore = "slow"]
fn recovered_node_that_waited_names_the_remedy_for_its_damaged_state() {
    simulate(async {
        let site = Site::new(&[MAIN, CREATED]).await;
        let error = failure_after_a_recovery(&site, open_unreadable).await.to_string();
        assert!(error.contains("The files are kept; restart this node"), "{error}");
    });
}

#[test]
#[ignore = "slow"]
fn recovered_node_names_the_damage_that_stops_it_before_its_groups_are_restored() {
    simulate(async {
        let site = Site::new(&[MAIN, CREATED]).await;
        let error = failure_after_a_recovery(&site, open_and_report_damage).await;
        let ServiceError::Stopped(reason) = &error else { panic!("{error}") };
        assert!(matches!(reason, StopReason::StateFiles { is_damaged: true, .. }), "{error}");
    });
}
