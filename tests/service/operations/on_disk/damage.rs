//! Damaged states that a whole image replaces, while their replicas vote.

use std::io::{self, ErrorKind};
use std::time::Duration;

use paxos::operations::backup::Progress;
use paxos::service::Survivors;
use paxos::sim::simulate;
use paxos::{Change, GroupId, Scrubbed, StateDir, StateFiles};
use paxos_env::fs;
use testkit::{PATIENCE, eventually, until_within};
use tokio::time::sleep;

use super::{CREATED, DiskSum, FILE, MAIN, Node, Site, add, has_problem, open, read};
use crate::operations::scrub::{REPAIRED, reaches};
use crate::support::hosts::create_empty;
use crate::support::operator::recover_group;

/// While a file of this name exists, the state beside it cannot be read.
const BAD_SECTOR: &str = "bad-sector";

pub(super) fn check_sectors(dir: &StateDir) -> io::Result<()> {
    if fs::is_present(dir.join(BAD_SECTOR)) { Err(ErrorKind::InvalidData.into()) } else { Ok(()) }
}

pub(super) struct SumFiles(pub(super) StateDir);

impl StateFiles for SumFiles {
    fn scrub(&self, _: &[u8]) -> io::Result<Scrubbed> {
        DiskSum::open(&self.0).map(|_| Scrubbed::default())
    }
}

async fn has_repaired(node: &Node, count: u64) {
    reaches(node, REPAIRED, count).await;
}

#[test]
#[ignore = "slow"]
fn two_of_three_states_that_fail_in_apply_are_replaced_in_place() {
    simulate(async {
        let site = Site::new(&[MAIN, CREATED]).await;
        for (count, group) in (1..).zip([MAIN, CREATED]) {
            let dirs = [site.dir(0, group).await, site.dir(1, group).await];
            dirs.iter().try_for_each(|dir| fs::write(dir.join(BAD_SECTOR), "")).unwrap();
            add(&site.nodes[2], group, 0).await;

            for (node, dir) in site.nodes.iter().zip(dirs) {
                has_repaired(node, count).await;
                assert_eq!(*read(node, group).await.1, *dir);
            }
        }
        site.check().await;
    });
}

#[test]
fn damage_that_a_start_or_the_scrub_finds_in_an_idle_group_is_replaced() {
    simulate(async {
        let mut site = Site::new(&[CREATED]).await;
        site.cluster.settings_mut().scrub_interval = Some(Duration::from_millis(100));
        let file = site.dir(2, CREATED).await.join(FILE);
        site.cluster.stop(2).await;
        fs::write(&file, "garbage").unwrap();
        site.restart(2).await;
        has_repaired(&site.nodes[2], 1).await;

        sleep(Duration::from_secs(3)).await;
        fs::write(&file, "garbage").unwrap();
        has_repaired(&site.nodes[2], 2).await;
        site.check().await;
    });
}

/// **X6** A replica whose whole state is damaged records that durably. It then applies, serves and
/// copies nothing from that state, and votes as before.
///
/// **X7** It deletes that state only after a peer has read back a whole state of a later slot.
#[test]
#[ignore = "slow"]
fn x6_x7_damaged_replica_votes_and_keeps_its_files_without_an_intact_source() {
    simulate(async {
        let mut site = Site::new(&[MAIN]).await;
        let unreadable = site.dir(1, MAIN).await;
        let dir = site.dir(2, MAIN).await;
        site.cluster.stop(0).await;
        fs::write(unreadable.join(BAD_SECTOR), "").unwrap();
        let stored = fs::read(dir.join(FILE)).unwrap();
        dir.report(&ErrorKind::InvalidData.into());

        for _ in 0..2 {
            has_problem(&site.nodes[2], "state_damaged").await;
            sleep(Duration::from_secs(3)).await;
            assert_eq!(read(&site.nodes[1], MAIN).await.0, 42);
            site.nodes[2].node().unwrap().client().query(()).await.unwrap_err();
            assert_eq!(fs::read(dir.join(FILE)).unwrap(), stored);
            site.nodes[2] = site.cluster.open_with(2, open).await.unwrap();
        }

        // The operator finds that the report was wrong.
        fs::remove_file(dir.join("paxos-damaged")).unwrap();
        site.restart(2).await;
        assert_eq!(read(&site.nodes[2], MAIN).await.0, 42);
    });
}

#[test]
fn last_complete_state_is_not_removed() {
    simulate(async {
        let site = Site::new(&[MAIN]).await;
        // This keeps it from being a source, so the others stay damaged.
        fs::write(site.dir(2, MAIN).await.join(BAD_SECTOR), "").unwrap();
        for dir in [site.dir(0, MAIN).await, site.dir(1, MAIN).await] {
            dir.report(&ErrorKind::InvalidData.into());
        }

        let last = &site.nodes[2];
        until_within(PATIENCE, "a handover", || last.leader() == last.id()).await;
        sleep(Duration::from_secs(2)).await;
        let removal = last.node().unwrap().reconfigure(Change::Remove(last.id().unwrap())).await;
        assert!(removal.unwrap_err().to_string().contains("an intact state"));
    });
}

/// Lets the last node miss a write, and damages the others' states before it returns.
async fn damage_beside_laggard(groups: &'static [GroupId], trims: bool) -> Site {
    let mut site = Site::new(groups).await;
    let dirs = [site.dir(0, groups[0]).await, site.dir(1, groups[0]).await];
    site.cluster.stop(2).await;
    site.nodes.pop();
    add(&site.nodes[0], groups[0], 100).await;
    if trims {
        site.trim(groups[0]).await;
    }

    for dir in dirs {
        dir.report(&ErrorKind::InvalidData.into());
    }
    site.nodes.push(site.cluster.open_with(2, open).await.unwrap());
    site
}

#[test]
#[ignore = "slow"]
fn group_whose_only_intact_state_is_behind_the_trimmed_log_is_recovered() {
    simulate(async {
        let site = damage_beside_laggard(&[CREATED], true).await;
        has_problem(&site.nodes[2], "behind").await;
        has_problem(&site.nodes[2], "replicas_blocked").await;

        let report = recover_group(&site.nodes[0].host(), CREATED).await.unwrap();
        assert_eq!((report.survivor, report.error), (site.nodes[2].id(), None));
        site.check().await;
    });
}

#[test]
#[ignore = "slow"]
fn group_whose_only_intact_state_can_catch_up_is_not_replaced() {
    simulate(async {
        let site = damage_beside_laggard(&[CREATED], false).await;
        // Until this is removed, it cannot repair the others.
        let bad_sector = site.dir(2, CREATED).await.join(BAD_SECTOR);
        fs::write(&bad_sector, "").unwrap();

        assert_eq!(recover_group(&site.nodes[0].host(), CREATED).await, None);
        fs::remove_file(bad_sector).unwrap();
        assert_eq!(read(&site.nodes[0], CREATED).await.0, 142);
    });
}

#[test]
#[ignore = "slow"]
fn main_group_whose_only_intact_state_is_behind_the_trimmed_log_is_recovered() {
    simulate(async {
        let mut site = damage_beside_laggard(&[MAIN], true).await;
        has_problem(&site.nodes[2], "behind").await;
        let problems = site.nodes[0].probes().report().problems;
        assert!(problems.iter().any(|problem| problem.remedy.contains("`paxosctl recover`")));

        site.stop_all().await;
        let progress = Progress::default();
        let others = [site.cluster.dir(1), site.cluster.dir(2)];
        let survivors = Survivors::inspect(&site.cluster.dir(0), &others, &progress).unwrap();
        survivors.recover(site.cluster.settings(0).wal, false, &progress).unwrap();
        site.regrow().await;
    });
}

#[test]
#[ignore = "slow"]
fn voter_that_never_had_a_state_does_not_replace_damaged_ones() {
    simulate(async {
        let mut site = Site::new(&[MAIN]).await;
        site.cluster.stop(2).await;
        site.nodes.pop();
        create_empty(&site.nodes[0].host(), CREATED, "sum").await;
        add(&site.nodes[0], CREATED, 1).await;
        site.trim(CREATED).await;
        for dir in [site.dir(0, CREATED).await, site.dir(1, CREATED).await] {
            dir.report(&ErrorKind::InvalidData.into());
        }
        let empty = site.cluster.open_with(2, open).await.unwrap();
        has_problem(&empty, "behind").await;

        let report = recover_group(&site.nodes[0].host(), CREATED).await.unwrap();
        assert!(report.error.unwrap().contains("--allow-empty"));
    });
}

#[test]
#[ignore = "slow"]
fn group_whose_only_state_is_damaged_beside_an_empty_joiner_counts_as_lost() {
    simulate(async {
        let mut site = Site::new(&[MAIN]).await;
        site.cluster.settings_mut().group_replicas = 1;
        site.restart(0).await;
        create_empty(&site.nodes[0].host(), CREATED, "sum").await;
        let from = site.nodes[0].host().placement(CREATED).unwrap().voters[0];
        let voter = site.nodes.iter().position(|node| node.id() == Some(from)).unwrap();
        let host = site.nodes[voter].host();

        add(&site.nodes[voter], CREATED, 1).await;
        let dir = site.dir(voter, CREATED).await;
        let replica = host.node::<DiskSum>(CREATED).await.unwrap();
        replica.snapshot().await.unwrap();
        replica.trim(None).await.unwrap();

        let joiner = (voter + 1) % 3;
        let to = site.nodes[joiner].id().unwrap();
        site.cluster.stop(joiner).await;
        eventually("the move", async || host.move_replica(CREATED, from, to).await.ok()).await;
        until_within(PATIENCE, "a joiner", || !replica.membership().joining().is_empty()).await;
        // The catalog learns of the joiner meanwhile.
        sleep(Duration::from_secs(3)).await;
        dir.report(&ErrorKind::InvalidData.into());

        let returned = site.cluster.open_with(joiner, open).await.unwrap().host();
        let leader = async || returned.node::<DiskSum>(CREATED).await.ok()?.status().replica.leader;
        eventually("the joiner to follow the damaged voter", leader).await;
        // The hosts take calls once they have exchanged heartbeats.
        sleep(Duration::from_secs(1)).await;

        let report = recover_group(&host, CREATED).await.unwrap();
        assert_eq!(report.damaged, [from]);
        assert_eq!(report.survivor, None);
    });
}
