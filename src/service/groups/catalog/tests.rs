#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::time::SystemTime;

use paxos_core::ids::Slot;
use paxos_core::membership::{Change, Member};

use super::*;
use crate::types::codec::cbor;

const ONE: GroupId = GroupId::new(1);

fn id(number: u16) -> ReplicaId {
    ReplicaId::new(number)
}

impl Catalog {
    /// Applies a command, and checks the loads.
    fn run(&mut self, command: Command) -> Result<(), GroupError> {
        let reply = self.apply(&Context::new(Slot::FIRST, SystemTime::UNIX_EPOCH), command);
        for (host, load) in &self.loads {
            let named = self.entries().filter(|(_, entry)| entry.target.contains(host));
            assert_eq!(*load, named.count() as u64, "{host}");
        }
        reply
    }

    fn hosts(&mut self, epoch: u32, hosts: &[u16]) {
        let hosts = hosts.iter().copied().map(id).collect();
        self.run(Command::Hosts { epoch: Epoch::new(epoch), hosts }).unwrap();
    }

    fn add(&mut self, group: u64, kind: &str) -> Result<(), GroupError> {
        let group = GroupId::new(group);
        let kind = kind.to_owned();
        self.run(Command::Create { group, kind, replicas: 3, avoid: Vec::new() })
    }

    fn of(hosts: &[u16], groups: u64) -> Self {
        let mut catalog = Self::default();
        catalog.hosts(1, hosts);
        (1..=groups).for_each(|group| catalog.add(group, "a").unwrap());
        catalog
    }

    fn target(&self) -> Vec<u16> {
        self.entry(ONE).unwrap().target.iter().map(|host| host.number()).collect()
    }

    fn shift(&mut self, from: Option<u16>, to: Option<u16>) -> Result<(), GroupError> {
        self.run(Command::Move { group: ONE, from: from.map(id), to: to.map(id) })
    }

    fn load_list(&self) -> Vec<u64> {
        self.loads.values().copied().collect()
    }
}

#[test]
fn create_and_retire_are_idempotent_and_a_retired_id_is_refused() {
    assert!(Catalog::default().add(1, "a").unwrap_err().is_retryable());
    let mut catalog = Catalog::of(&[1, 2, 3], 2);
    catalog.add(1, "a").unwrap();
    assert_eq!(catalog.changes_after(2).count(), 0);
    assert!(catalog.add(1, "b").unwrap_err().to_string().contains("exists with the kind \"a\""));

    for group in [1, 1, 9] {
        catalog.run(Command::Retire(GroupId::new(group))).unwrap();
        assert_eq!(catalog.add(group, "a"), Err(GroupError::Retired(GroupId::new(group))));
    }

    let changes: Vec<_> = catalog.changes_after(0).map(|(at, of)| (at, of.number())).collect();
    assert_eq!(changes, [(2, 2), (3, 1), (4, 9)]);
    for refused in [catalog.add(0, "a"), catalog.run(Command::Retire(GroupId::default()))] {
        assert!(refused.unwrap_err().to_string().contains("holds the catalog"));
    }
}

#[test]
fn groups_go_to_the_least_loaded_hosts_that_are_up() {
    let mut catalog = Catalog::of(&[1, 2, 3, 4, 5], 100);
    assert_eq!(catalog.load_list(), [60; 5]);
    catalog.hosts(2, &[1, 2, 3, 4, 5, 6]);
    (101..=105).for_each(|group| catalog.add(group, "a").unwrap());
    assert_eq!(catalog.load_list(), [62, 62, 62, 62, 62, 5]);

    let group = GroupId::new(200);
    let kind = "a".to_owned();
    catalog
        .run(Command::Create { group, kind, replicas: 3, avoid: [1, 2, 6].map(id).into() })
        .unwrap();
    assert_eq!(catalog.entry(group).unwrap().voters(), [3, 4, 5].map(id));
}

#[test]
fn replacement_takes_over_all_replicas_and_a_removal_spreads_them() {
    let mut catalog = Catalog::of(&[1, 2, 3, 4], 40);
    catalog.hosts(2, &[1, 2, 3, 4, 5]);
    catalog.hosts(4, &[1, 2, 3, 5, 6]);
    assert_eq!(catalog.load_list(), [30, 30, 30, 0, 30]);
    assert_eq!(catalog.changes_after(40).count(), 30);

    catalog.hosts(3, &[1]);
    catalog.hosts(5, &[1, 2, 3, 5]);
    assert_eq!(catalog.load_list(), [30; 4]);

    catalog.hosts(6, &[1, 2]);
    assert_eq!(catalog.load_list(), [40; 2]);
    catalog.hosts(7, &[1, 2, 7]);
    assert_eq!(catalog.load_list(), [40; 3]);
}

#[test]
fn replica_is_obsolete_only_after_a_report_and_its_host_never_returns() {
    let mut catalog = Catalog::of(&[1, 2, 3], 1);
    catalog.hosts(2, &[1, 2, 3, 4]);
    assert!(!catalog.is_obsolete(ONE, id(4), id(4)), "it may have joined since");

    let first = catalog.entry(ONE).unwrap().membership.clone();
    let joined = first.changed(Change::Replace { old: id(3), new: Member::new(id(4)) }).unwrap();
    let promoted = joined.promoted(joined.joining()[0]).unwrap();
    for _ in 0..2 {
        catalog.shift(Some(3), Some(4)).unwrap();
    }

    for (membership, is_done) in [(&joined, false), (&promoted, true), (&joined, true)] {
        catalog.run(Command::Report { group: ONE, membership: membership.clone() }).unwrap();
        assert_eq!(catalog.is_obsolete(ONE, id(3), id(3)), is_done);
        assert_eq!(catalog.entry(ONE).unwrap().placement(ONE).is_moving, !is_done);
        assert!(
            !catalog.is_obsolete(ONE, id(4), id(4))
                && !catalog.is_obsolete(GroupId::new(2), id(3), id(3))
        );
    }

    assert!(catalog.shift(Some(4), Some(3)).unwrap_err().to_string().contains("cannot rejoin"));
    catalog.hosts(3, &[1, 2, 3]);
    assert_eq!(catalog.target(), [1, 2]);
    cbor::encode(&catalog).expect("it decodes as it was");
}

#[test]
fn invalid_move_changes_nothing() {
    let mut catalog = Catalog::of(&[1], 1);
    catalog.hosts(2, &[1, 2, 3]);
    assert_eq!(catalog.target(), [1, 2, 3]);

    catalog.shift(Some(3), None).unwrap();
    catalog.hosts(3, &[1, 2, 3, 4]);
    assert_eq!(catalog.target(), [1, 2]);
    catalog.shift(Some(2), None).unwrap();

    for (from, to, expected) in [
        (Some(1), None, "last voter"),
        (Some(2), Some(3), "not a voter"),
        (Some(1), Some(1), "already a voter"),
        (None, Some(9), "not one of the hosts"),
    ] {
        assert!(catalog.shift(from, to).unwrap_err().to_string().contains(expected), "{expected}");
        assert_eq!(catalog.target(), [1]);
    }
}

#[test]
fn rebalancing_spreads_the_replicas_and_the_preferred_leaders() {
    for (groups, hosts) in [(17, 4), (17, 5), (200, 4), (200, 6)] {
        let mut catalog = Catalog::of(&[1, 2, 3], groups);
        catalog.run(Command::Upgrade).unwrap();
        catalog.hosts(2, &(1..=hosts).collect::<Vec<_>>());
        for host in (1..=hosts).map(id) {
            catalog.change_roster(RosterChange::Register { host, zone: None }).unwrap();
        }
        assert_eq!(catalog.plan_moves(Epoch::new(3), 4), [], "the hosts have changed since");

        for _ in 0..groups {
            for (group, old, new) in catalog.plan_moves(Epoch::new(2), 4) {
                catalog.run(Command::Move { group, from: Some(old), to: Some(new) }).unwrap();
                let change = Change::Replace { old, new: Member::new(new) };
                let joined = catalog.entry(group).unwrap().membership.changed(change).unwrap();
                let membership = joined.promoted(joined.joining()[0]).unwrap();
                catalog.run(Command::Report { group, membership }).unwrap();
            }
        }

        let led_by = |host| {
            let leaders = catalog.entries().map(|(at, of)| plan::preferred_leader(at, &of.target));
            leaders.filter(|leader| *leader == Some(id(host))).count() as u64
        };

        let loads = catalog.load_list();
        let leaders = (1..=hosts).map(led_by).collect::<Vec<_>>();
        // Within a tenth of an equal share, rounded up.
        let is_even = |led: &u64| {
            led.abs_diff(groups / u64::from(hosts)) <= groups.div_ceil(u64::from(hosts) * 10)
        };
        assert!(loads.iter().all(|load| load.abs_diff(loads[0]) <= 1), "{loads:?}");
        assert!(leaders.iter().all(is_even), "{leaders:?}");

        let entries: Vec<_> = catalog.entries().collect();
        for run in entries.as_chunks::<12>().0 {
            assert!(run.iter().any(|(_, entry)| entry.target.contains(&id(hosts))), "{}", run[0].0);
        }
    }
}
