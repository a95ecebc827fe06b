#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::ids::{Epoch, GroupId};
use paxos_core::membership::{Member, Membership, WINDOW_DEFAULT};
use paxos_core::quorum::QuorumRule;
use testkit::Rng;

use super::*;
use crate::service::groups::catalog::{Command, RosterChange};
use crate::types::codec::cbor;

fn ids<T: FromIterator<ReplicaId>>(numbers: impl IntoIterator<Item = u16>) -> T {
    numbers.into_iter().map(ReplicaId::new).collect()
}

fn creation(group: GroupId, replicas: usize, avoid: Vec<ReplicaId>) -> Command {
    Command::Create { group, kind: "a".to_owned(), replicas, avoid }
}

/// Returns the report with which a group's move ends.
fn arrival(catalog: &Catalog, group: GroupId) -> Option<Command> {
    let entry = catalog.entry(group).ok()?;
    let epoch = entry.membership.epoch().next();
    let voters = entry.target.iter().copied().map(Member::new).collect();
    let membership =
        Membership::new(epoch, voters, Vec::new(), QuorumRule::Majority, WINDOW_DEFAULT).ok()?;
    Some(Command::Report { group, membership })
}

/// Runs random commands, and returns an FNV-1a hash of every state and plan on the way.
fn digest_of_a_random_run() -> u64 {
    let mut rng = Rng::new(1, 0);
    let mut catalog = Catalog::default();
    let mut digest = 0xcbf2_9ce4_8422_2325_u64;
    for step in 1..=400 {
        let group = GroupId::new(1 + rng.below(30));
        let hosts = rng.shuffled(&ids::<Vec<_>>(1..=8));
        let command = match rng.below(8) {
            0 => {
                let hosts = hosts.into_iter().skip(rng.below(6) as usize).collect();
                Some(Command::Hosts { epoch: Epoch::new(step), hosts })
            }
            1 | 2 => Some(creation(group, rng.pick(&[1, 3, 5]), hosts[..2].to_vec())),
            3 => Some(Command::Move { group, from: Some(hosts[0]), to: Some(hosts[1]) }),
            _ => arrival(&catalog, group),
        };
        let is_applied = command.is_some_and(|command| catalog.execute(command).is_ok());

        let plan = catalog.hosts_epoch.map(|epoch| catalog.plan_moves(epoch, 30));
        for byte in serde_json::to_vec(&(is_applied, &catalog, plan)).unwrap() {
            digest = (digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    digest
}

/// **G3** The catalog changes its rules only when it applies `Upgrade`, which a node proposes only
/// after it has applied the slot that raised the log to library level 1.
#[test]
fn g3_catalog_places_and_serializes_as_released_until_its_upgrade() {
    // Computed with the catalog of release 0.1.2.
    assert_eq!(digest_of_a_random_run(), 17_930_461_490_358_602_213);
}

/// Lists one host for each letter, which is its zone. `-` stands for none.
fn set_zones(catalog: &mut Catalog, zones: &str) {
    let epoch = Epoch::new(zones.len() as u32);
    catalog.execute(Command::Hosts { epoch, hosts: ids(1..=zones.len() as u16) }).unwrap();
    for (letter, host) in zones.chars().zip((1..).map(ReplicaId::new)) {
        let zone = (letter != '-').then(|| letter.to_string());
        catalog.change_roster(RosterChange::Register { host, zone }).unwrap();
    }
}

fn catalog_with(zones: &str, groups: u64) -> Catalog {
    let mut catalog = Catalog::default();
    catalog.execute(Command::Upgrade).unwrap();
    set_zones(&mut catalog, zones);
    for group in (1..=groups).map(GroupId::new) {
        catalog.execute(creation(group, 3, Vec::new())).unwrap();
    }
    catalog
}

fn kill(catalog: &mut Catalog, hosts: &[u16]) -> Vec<ReplicaId> {
    let hosts: Vec<_> = ids(hosts.iter().copied());
    for &host in &hosts {
        catalog.change_roster(RosterChange::Dead { host, is_dead: true }).unwrap();
    }
    hosts
}

fn start(catalog: &mut Catalog, moves: &[Move]) {
    for &(group, from, to) in moves {
        catalog.execute(Command::Move { group, from: Some(from), to: Some(to) }).unwrap();
    }
}

/// Carries out plans until there is none, and returns the hosts' loads.
fn settle(catalog: &mut Catalog, plan: impl Fn(&Catalog) -> Vec<Move>) -> Vec<u64> {
    for _ in 0..50 {
        let moves = plan(catalog);
        start(catalog, &moves);
        for (group, ..) in moves {
            catalog.execute(arrival(catalog, group).unwrap()).unwrap();
        }
    }
    assert_eq!(plan(catalog), []);
    catalog.loads.values().copied().collect()
}

fn rebalancing(catalog: &Catalog) -> Vec<Move> {
    catalog.plan_moves(catalog.hosts_epoch.unwrap(), 4)
}

#[test]
fn zones_come_before_load_in_creation_rebalancing_and_repair() {
    let mut catalog = catalog_with("aaabc", 24);
    assert_eq!(settle(&mut catalog, rebalancing), [8, 8, 8, 24, 24]);

    set_zones(&mut catalog, "aaabcc");
    assert_eq!(settle(&mut catalog, rebalancing), [8, 8, 8, 24, 12, 12]);

    let down = kill(&mut catalog, &[5]);
    assert_eq!(catalog.plan_repairs(&down).len(), INCOMING_MAX);
    assert_eq!(settle(&mut catalog, |catalog| catalog.plan_repairs(&down)), [8, 8, 8, 24, 0, 24]);
    cbor::encode(&catalog).expect("it decodes as it was");
}

#[test]
fn groups_are_spread_once_their_hosts_declare_zones() {
    let mut catalog = catalog_with("------", 24);
    set_zones(&mut catalog, "aabbcc");
    let dependent = |catalog: &Catalog| {
        let memberships = catalog.entries().map(|(_, entry)| &entry.membership);
        memberships.filter_map(|voters| catalog.roster().critical_zone(voters)).count()
    };
    assert!(dependent(&catalog) > 0);

    settle(&mut catalog, |catalog| catalog.plan_repairs(&[]));
    assert_eq!(dependent(&catalog), 0);
}

/// **G5** A dead host stays a member. It leaves a group's target only in exchange for a live host,
/// and not while over a third of the hosts are down.
#[test]
fn g5_dead_host_is_replaced_only_by_a_live_spare_and_not_in_a_large_outage() {
    let mut catalog = catalog_with("---", 10);
    let down = kill(&mut catalog, &[3]);
    assert_eq!(catalog.plan_repairs(&down), []);

    set_zones(&mut catalog, "----");
    let moves = catalog.plan_repairs(&down);
    start(&mut catalog, &moves);
    assert_eq!(moves.len(), INCOMING_MAX);
    assert_eq!(catalog.plan_repairs(&down), []);

    // The destination dies too, before it votes.
    set_zones(&mut catalog, "-----");
    let down = kill(&mut catalog, &[3, 4]);
    assert!(catalog.is_repair_paused(&down));
    assert_eq!(catalog.plan_repairs(&down), []);

    set_zones(&mut catalog, "------");
    assert_eq!(settle(&mut catalog, |catalog| catalog.plan_repairs(&down)), [10, 10, 0, 0, 5, 5]);
    assert_eq!(settle(&mut catalog, rebalancing), [8, 8, 0, 0, 7, 7]);
    assert!(!catalog.is_repair_paused(&ids::<Vec<_>>(3..=5)));
}

#[test]
fn leaving_host_needs_room_for_its_replicas_and_gets_no_new_ones() {
    let mut catalog = catalog_with("----", 8);
    catalog.change_roster(RosterChange::Leave(ids([4]))).unwrap();
    let refusal = catalog.change_roster(RosterChange::Leave(ids([3]))).unwrap_err();
    assert!(refusal.to_string().contains("needs 3, and would have 2"), "{refusal}");
    assert_eq!(settle(&mut catalog, |catalog| catalog.plan_repairs(&[])), [8, 8, 8, 0]);

    let group = GroupId::new(9);
    catalog.execute(creation(group, 3, Vec::new())).unwrap();
    assert_eq!(settle(&mut catalog, rebalancing), [9, 9, 9, 0]);

    let addition = Command::Move { group, from: None, to: Some(ReplicaId::new(4)) };
    catalog.execute(addition.clone()).unwrap_err();
    catalog.change_roster(RosterChange::Stay(ids([4]))).unwrap();
    catalog.execute(addition).unwrap();
}
