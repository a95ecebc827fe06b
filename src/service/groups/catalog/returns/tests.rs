#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::ids::Epoch;

use super::*;
use crate::service::groups::moves::next_change;
use crate::service::groups::{Command, GroupError};

const ONE: GroupId = GroupId::new(1);
const TWO: GroupId = GroupId::new(2);

fn id(number: u16) -> ReplicaId {
    ReplicaId::new(number)
}

/// Returns a catalog with two groups on hosts 1 to 3, and a `spare` host.
fn catalog_with(spare: u16) -> Catalog {
    let mut catalog = Catalog::default();
    let hosts = [1, 2, 3, spare].map(id).into();
    catalog.execute(Command::Hosts { epoch: Epoch::FIRST, hosts }).unwrap();
    for group in [ONE, TWO] {
        let avoid = vec![id(spare)];
        catalog.execute(Command::Create { group, kind: "a".into(), replicas: 3, avoid }).unwrap();
    }
    catalog
}

/// Carries out a move as the group's leader would, and returns the id of the new replica.
fn shift(catalog: &mut Catalog, group: GroupId, from: u16, to: u16) -> Result<u16, GroupError> {
    catalog.execute(Command::Move { group, from: Some(id(from)), to: Some(id(to)) })?;
    let entry = catalog.entry(group)?;
    let change = entry.with_replica_ids(next_change(&entry.membership, &entry.target).unwrap());
    let joined = entry.chosen_membership().changed(change.unwrap()).unwrap();
    let promoted = joined.promoted(joined.joining()[0]).unwrap();

    for membership in [joined, promoted] {
        assert!(catalog.entry(group)?.is_moving());
        catalog.execute(Command::Report { group, membership })?;
    }
    let entry = catalog.entry(group)?;
    assert!(!entry.is_moving() && entry.replica_on(id(from)).is_none());
    Ok(entry.replica_on(id(to)).unwrap().number())
}

/// **Z10** A group's first replica on a host has the host's id. Once the catalog lists a replica's
/// departure, it gives the group a higher id for that host, which no other host ever gets. A leader
/// adds a host only under that id, and only from the listed membership.
#[test]
fn every_return_gets_a_higher_id_that_names_one_host_in_all_groups() {
    let mut catalog = catalog_with(4);
    catalog.execute(Command::Upgrade).unwrap();

    for group in [ONE, TWO] {
        let moves = [(3, 4), (4, 3), (3, 4), (4, 3)];
        let ids = moves.map(|(from, to)| shift(&mut catalog, group, from, to).unwrap());
        assert_eq!(ids, [4, 32_768, 32_769, 32_770]);
        assert_eq!(ids.map(|number| catalog.host_of(id(number)).number()), [4, 3, 4, 3]);
        assert_eq!(catalog.entry(group).unwrap().voters(), [1, 2, 3].map(id));
    }
}

/// **Z11** A host deletes a replica only if its catalog lists the group's retirement, or the
/// departure of that id or of a higher one on the host. It creates the next replica only
/// afterwards, and only from a listed membership.
#[test]
fn old_copy_of_the_catalog_never_condemns_a_later_replica() {
    let mut catalog = catalog_with(4);
    let obsolete =
        |catalog: &Catalog| [3, 32_768, 32_770].map(|own| catalog.is_obsolete(ONE, id(3), id(own)));

    shift(&mut catalog, ONE, 3, 4).unwrap();
    assert_eq!(obsolete(&catalog), [true, false, false]);
    assert!(shift(&mut catalog, ONE, 4, 3).is_err(), "an earlier release may still run");
    assert!(catalog.id_owners.is_empty() && catalog.entry(ONE).unwrap().ids.is_empty());

    catalog.execute(Command::Upgrade).unwrap();
    assert_eq!(shift(&mut catalog, ONE, 4, 3), Ok(32_768));
    assert_eq!(obsolete(&catalog), [true, false, false]);
    shift(&mut catalog, ONE, 3, 4).unwrap();
    assert_eq!(obsolete(&catalog), [true, true, false]);
}

#[test]
fn return_is_refused_if_ids_are_used_up_or_could_collide_with_a_host() {
    for (spare, used) in [(4, 32_768), (32_768, 0)] {
        let mut catalog = catalog_with(spare);
        catalog.execute(Command::Upgrade).unwrap();
        catalog.id_owners.0 = vec![id(1); used];

        assert_eq!(shift(&mut catalog, ONE, 3, spare), Ok(spare));
        let refusal = shift(&mut catalog, ONE, spare, 3).unwrap_err();
        assert!(refusal.to_string().contains("cannot rejoin"), "{refusal}");
    }
}
