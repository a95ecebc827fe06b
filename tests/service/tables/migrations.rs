//! Migrations that are wrong, corrected, skipped or renamed, in whole clusters.

use std::time::Duration;

use paxos::sim::simulate;
use paxos::tables::{ForEachRow, Migration, MoveRows, Retired, Transaction};
use paxos::{RaiseError, TestCluster};
use testkit::{PATIENCE, eventually, until_within};
use tokio::time::sleep;

use super::cluster::{assert_mentions, cause, restore, wipe};
use super::hotel::{
    AUDIT_TIME, Command, EMILE, FAULTY, FIRST, FIXED, Hotel, HotelNode, INITIALS, MOVED, RELEASE,
    ROOMS, Release, book, found, has_alarm, initial, refusal, restart, roll_out, rows, warning,
};
use super::trial::trial;

/// Longer than a blocked migration waits before it tries again.
const RETRY_TIME: Duration = Duration::from_secs(7);

const FILL: &dyn Migration =
    &ForEachRow::new("fill", 1, ROOMS, |tx, room, guest| fill::<FAULTY>(tx, &room, &guest));
const FIXED_FILL: &dyn Migration =
    &ForEachRow::new("fill", 1, ROOMS, |tx, room, guest| fill::<FIXED>(tx, &room, &guest));
const RETIRED_FILL: &dyn Migration = &Retired::new("fill", 1);
/// Needs the rows of [`FILL`].
const ADD_DOTS: &dyn Migration = &ForEachRow::new("add_dots", 2, INITIALS, |tx, room, letter| {
    tx.insert(INITIALS, &room, &format!("{letter}."));
});

const FILLING: Release = release(1, &[FILL]);
const RETIRING: Release = release(2, &[RETIRED_FILL]);
/// Drops the migration of level 1 without retiring it.
const DROPPING: Release = release(2, &[]);
const DOTTING: Release = release(2, &[RETIRED_FILL, ADD_DOTS]);

const fn release(level: u32, migrations: &'static [&'static dyn Migration]) -> Release {
    Release { level, migrations, ..FIRST }
}

fn fill<const IS_FIXED: bool>(tx: &mut Transaction, room: &str, guest: &str) {
    tx.insert(INITIALS, room, &initial::<IS_FIXED>(guest));
}

/// Returns the reason if the migrations forbid the raise.
async fn raise(node: &HotelNode<FAULTY>, level: u32) -> Result<(), String> {
    let attempt = async || match node.node()?.raise_level(level).await {
        Ok(_) => Some(Ok(())),
        Err(RaiseError::Migration(reason)) => Some(Err(reason)),
        Err(_) => None,
    };
    eventually("the raise", attempt).await
}

/// Waits for the end of the release's migrations and of their warnings.
async fn until_ended<const IS_FIXED: bool>(nodes: &[HotelNode<IS_FIXED>], release: Release) {
    const WARNINGS: [&str; 4] =
        ["migrating", "migration_blocked", "migration_waiting", "release_skipped"];

    for node in nodes {
        let has_migrated = async || {
            let read =
                node.read(move |view| release.migrations.iter().all(|one| view.has_migrated(*one)));
            read.await.ok()?.then_some(())
        };
        eventually("the last row", has_migrated).await;
        let is_clean = || WARNINGS.iter().all(|name| cause(node, name).is_none());
        until_within(PATIENCE, "clean health", is_clean).await;
    }

    sleep(AUDIT_TIME).await;
    assert!(!nodes.iter().any(has_alarm));
}

async fn upgrade(cluster: &TestCluster, release: Release) -> Vec<HotelNode<FAULTY>> {
    let nodes = roll_out::<FAULTY>(cluster, release).await;
    raise(&nodes[0], release.level).await.unwrap();
    until_ended(&nodes, release).await;
    nodes
}

/// Runs the release that a refusal has named, and then the refused one. Returns the initials.
async fn follow_remedy(cluster: &TestCluster, refused: Release) -> Vec<String> {
    upgrade(cluster, FILLING).await;
    rows(&upgrade(cluster, refused).await[0], INITIALS).await
}

#[track_caller]
fn assert_names_the_release(reason: &impl ToString) {
    assert_mentions(reason, "run the release that has the function of \"fill\"");
}

/// Lets a migration block, and replaces its release slowly, while Bob books the rooms A0 and A1.
/// Returns what health said of the obstacle, and the nodes after the migration.
async fn block_and_correct(
    cluster: &TestCluster,
    faulty: Release,
    fixed: Release,
) -> (String, Vec<HotelNode<FIXED>>) {
    let old = roll_out::<FAULTY>(cluster, faulty).await;
    raise(&old[0], 1).await.unwrap();
    let obstacle = warning(&old, "migration_blocked").await;
    sleep(AUDIT_TIME).await;

    let mut nodes = Vec::new();
    for index in 0..2 {
        nodes.push(restart::<FIXED>(cluster, index, fixed).await);
        let room = format!("A{index}");
        book(&old[2], &room, "Cy").await;
        book(&nodes[index], &room, "Bob").await;
        sleep(RETRY_TIME).await;

        let has_migrated = nodes[index].read(move |view| view.has_migrated(fixed.migrations[0]));
        assert_eq!(has_migrated.await, Ok(false));
        let remaining = &old[index + 1..];
        let of_old = remaining.iter().find_map(|node| cause(node, "migration_waiting"));
        let of_new = nodes.iter().find_map(|node| cause(node, "migration_waiting"));
        assert_mentions(&of_old.or(of_new).unwrap(), "runs another build");
        assert!(!remaining.iter().any(has_alarm));
    }

    nodes.push(restart(cluster, 2, fixed).await);
    until_ended(&nodes, fixed).await;
    (obstacle, nodes)
}

/// **W6** A move begins again after a pause or a change of the build. Its old table is emptied only
/// after each row was found converted in the new one.
#[test]
#[ignore = "slow"]
fn w6_move_that_is_corrected_to_keep_the_case_begins_again_and_loses_no_row() {
    const LOWERING: Release = release(
        1,
        &[&MoveRows::new("move", 1, ROOMS, MOVED, |room, guest| (room.to_lowercase(), guest))],
    );
    const KEEPING: Release =
        release(1, &[&MoveRows::new("move", 1, ROOMS, MOVED, |room, guest| (room, guest))]);

    simulate(async {
        let (cluster, first) = found::<FAULTY>(3, FIRST).await;
        let rooms = (10..60)
            .map(|number| format!("Room {number}"))
            .chain(["SUITE", "Suite"].map(String::from));
        let bookings = rooms.clone().map(|room| Command::Book(room, "Di".into()));
        first[0].execute_all(bookings.collect()).await.unwrap();

        let (obstacle, nodes) = block_and_correct(&cluster, LOWERING, KEEPING).await;
        assert_mentions(&obstacle, "at the row \"Suite\" of \"rooms\"");
        let mut expected = ["1=Ada", "A0=Bob", "A1=Bob"].map(String::from).to_vec();
        expected.extend(rooms.map(|room| format!("{room}=Di")));
        for node in &nodes {
            assert_eq!(rows(node, MOVED).await, expected);
        }
    });
}

#[test]
#[ignore = "slow"]
fn migration_that_panics_names_its_row_and_passes_it_once_all_nodes_have_the_fix() {
    const MOVING: Release = release(
        1,
        &[&MoveRows::new("move", 1, ROOMS, INITIALS, |room, guest| {
            (room, initial::<FAULTY>(&guest))
        })],
    );
    const FIXED_MOVING: Release = release(
        1,
        &[&MoveRows::new("move", 1, ROOMS, INITIALS, |room, guest| {
            (room, initial::<FIXED>(&guest))
        })],
    );
    const FIXED_FILLING: Release = release(1, &[FIXED_FILL]);

    simulate(async {
        for (faulty, fixed) in [(MOVING, FIXED_MOVING), (FILLING, FIXED_FILLING)] {
            let (cluster, first) = found::<FAULTY>(3, FIRST).await;
            book(&first[0], "2", EMILE).await;

            let (obstacle, nodes) = block_and_correct(&cluster, faulty, fixed).await;
            assert_mentions(&obstacle, "at the row \"2\" of \"rooms\"");
            assert_mentions(&obstacle, "char boundary");
            for node in &nodes {
                assert_eq!(rows(node, INITIALS).await, ["1=A", "2=\u{c9}", "A0=B", "A1=B"]);
            }
        }
    });
}

#[test]
#[ignore = "slow"]
fn migration_whose_row_is_corrected_waits_for_an_absent_member() {
    simulate(async {
        let (cluster, first) = found::<FAULTY>(3, FIRST).await;
        book(&first[0], "2", EMILE).await;
        let mut nodes = roll_out::<FAULTY>(&cluster, FILLING).await;
        raise(&nodes[0], 1).await.unwrap();
        assert_mentions(&warning(&nodes, "command_panicked").await, "hotel.rs:");
        sleep(AUDIT_TIME).await;

        cluster.stop(2).await;
        assert_mentions(&warning(&nodes[..2], "migration_waiting").await, "may return");
        book(&nodes[0], "2", "Emile").await;
        sleep(RETRY_TIME).await;
        assert_eq!(rows(&nodes[0], INITIALS).await, ["1=A"]);

        nodes[2] = restart(&cluster, 2, FILLING).await;
        until_ended(&nodes, FILLING).await;
        assert_eq!(rows(&nodes[2], INITIALS).await, ["1=A", "2=E"]);
    });
}

#[test]
fn release_does_not_start_if_it_retires_or_drops_a_migration_that_has_not_run() {
    simulate(async {
        for (previous, next) in [(FIRST, RETIRING), (FILLING, RETIRING), (FILLING, DROPPING)] {
            let (cluster, _first) = found::<FAULTY>(1, FIRST).await;
            roll_out::<FAULTY>(&cluster, previous).await;
            // A refused start records nothing, so the next is refused too.
            for _ in 0..2 {
                assert_names_the_release(&refusal(&cluster, next).await);
            }
            assert_eq!(follow_remedy(&cluster, RETIRING).await, ["1=A"]);
        }
    });
}

#[test]
#[ignore = "slow"]
fn backup_is_refused_exactly_if_it_lacks_a_retired_migration() {
    simulate(async {
        let (cluster, first) = found::<FAULTY>(3, FIRST).await;
        restore(&cluster, first[0].node().unwrap()).await;
        RELEASE.set(RETIRING);
        assert_names_the_release(&cluster.start_tables::<Hotel<FAULTY>>().await.unwrap_err());

        RELEASE.set(FILLING);
        let nodes = cluster.start_tables::<Hotel<FAULTY>>().await.unwrap();
        raise(&nodes[0], 1).await.unwrap();
        until_ended(&nodes, FILLING).await;

        restore(&cluster, nodes[0].node().unwrap()).await;
        RELEASE.set(RETIRING);
        for node in cluster.start_tables::<Hotel<FAULTY>>().await.unwrap() {
            assert_eq!(rows(&node, INITIALS).await, ["1=A"]);
        }
    });
}

#[test]
fn skipped_release_is_reported_and_a_raise_past_its_retired_migration_is_refused() {
    simulate(async {
        let (mut cluster, _first) = found::<FAULTY>(1, FIRST).await;
        let nodes = roll_out::<FAULTY>(&cluster, DROPPING).await;
        assert_mentions(
            &warning(&nodes, "release_skipped").await,
            "level 2 has found data of level 0",
        );

        // A start knows only the level of the previous release, which is now high enough.
        cluster.settings_mut().auto_raise = true;
        let node = restart::<FAULTY>(&cluster, 0, RETIRING).await;
        for level in [1, 2] {
            assert_names_the_release(&raise(&node, level).await.unwrap_err());
        }
        assert_names_the_release(&trial(&node).await.refusal.unwrap());
        assert_names_the_release(&warning(&[node], "raise_refused").await);
        assert_eq!(follow_remedy(&cluster, RETIRING).await, ["1=A"]);
    });
}

#[test]
fn levels_with_gaps_are_raised_without_an_operator() {
    const TENTH: &dyn Migration =
        &ForEachRow::new("fill", 10, ROOMS, |tx, room, guest| fill::<FAULTY>(tx, &room, &guest));
    const RELEASES: [Release; 2] =
        [release(10, &[TENTH]), release(20, &[&Retired::new("fill", 10)])];

    simulate(async {
        let (mut cluster, _first) = found::<FAULTY>(1, FIRST).await;
        cluster.settings_mut().auto_raise = true;
        for release in RELEASES {
            let nodes = roll_out::<FAULTY>(&cluster, release).await;
            until_within(PATIENCE, "the raise", || nodes[0].host().level() == release.level).await;
            until_ended(&nodes, release).await;
            assert_eq!(rows(&nodes[0], INITIALS).await, ["1=A"]);
        }
    });
}

#[test]
fn release_that_keeps_the_migration_of_a_skipped_one_runs_both_in_order() {
    const BOTH: Release = release(2, &[FILL, ADD_DOTS]);

    simulate(async {
        let (cluster, _first) = found::<FAULTY>(1, FIRST).await;
        let node = restart::<FAULTY>(&cluster, 0, BOTH).await;
        assert_eq!(cause(&node, "release_skipped"), None);
        assert_eq!(rows(&upgrade(&cluster, BOTH).await[0], INITIALS).await, ["1=A."]);
    });
}

#[test]
#[ignore = "slow"]
fn cluster_that_was_founded_with_a_retired_migration_never_needs_it() {
    const NEXT: Release = release(3, &[RETIRED_FILL]);

    simulate(async {
        let (cluster, _first) = found::<FAULTY>(3, RETIRING).await;
        let nodes = upgrade(&cluster, NEXT).await;
        wipe(&cluster, 2).await;
        assert_eq!(rows(&restart::<FAULTY>(&cluster, 2, NEXT).await, ROOMS).await, ["1=Ada"]);

        restore(&cluster, nodes[0].node().unwrap()).await;
        for node in cluster.start_tables::<Hotel<FAULTY>>().await.unwrap() {
            assert_eq!(rows(&node, ROOMS).await, ["1=Ada"]);
            assert_eq!(cause(&node, "release_skipped"), None);
        }
    });
}

#[test]
fn release_that_deletes_a_migration_or_its_retired_entry_is_refused() {
    simulate(async {
        let (cluster, _first) = found::<FAULTY>(1, FIRST).await;
        for listing in [FILLING, RETIRING] {
            upgrade(&cluster, listing).await;
            let refusal = refusal(&cluster, release(listing.level, &[])).await;
            assert_mentions(&refusal, r#"put `&Retired::new("fill", 1)` in its place"#);
        }
    });
}

#[test]
fn renamed_migration_and_reused_name_are_refused() {
    const RENAMED: Release = release(1, &[&ForEachRow::new("other", 1, ROOMS, |_, _, _| {})]);
    const REUSING: [Release; 3] = [
        release(2, &[&ForEachRow::new("fill", 2, ROOMS, |_, _, _| {})]),
        release(1, &[&ForEachRow::new("fill", 1, INITIALS, |_, _, _| {})]),
        release(2, &[&Retired::new("fill", 2)]),
    ];

    simulate(async {
        let (cluster, _first) = found::<FAULTY>(1, FIRST).await;
        upgrade(&cluster, FILLING).await;

        assert_mentions(&refusal(&cluster, RENAMED).await, "restore its name");
        for reusing in REUSING {
            assert_mentions(
                &refusal(&cluster, reusing).await,
                "has had a migration \"fill\" at level 1",
            );
        }
        assert_eq!(follow_remedy(&cluster, DOTTING).await, ["1=A."]);
    });
}
