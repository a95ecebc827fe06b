//! A panic in a command costs only that command, and a faulty index only its own reads.

use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::try_join_all;
use paxos::sim::simulate;
use paxos::tables::{Index, Tables};
use paxos::{ClientError, Rejection, RequestNumber, ServiceError, SessionRequest, Uncertainty};
use testkit::PATIENCE;
use tokio::time::{sleep, timeout};

use super::cluster::{assert_mentions, cause, restore, wipe};
use super::hotel::{
    AUDIT_TIME, BY_ASCII_NAME, Command, EMILE, FAULTY, FIRST, FIXED, Hotel, HotelNode, ROOMS,
    Release, book, copies, found, has_alarm, initial, refusal, restart, roll_out, rows,
};
use super::replays::kill;

pub(super) type GuestIndex = Index<String, String, String>;

const BY_NAME: GuestIndex = Index::new("by_guest", ROOMS, String::clone);
const BY_INITIAL: GuestIndex = Index::new("by_guest", ROOMS, |guest| initial::<FAULTY>(guest));
const BY_CALL: GuestIndex = Index::new("by_guest", ROOMS, |_| {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    CALLS.fetch_add(1, Ordering::Relaxed).to_string()
});

pub(super) const WITHOUT_EMILE: [&str; 1] = ["1=Ada"];
pub(super) const WITH_EMILE: [&str; 2] = ["1=Ada", "2=\u{c9}mile"];

pub(super) fn check_in(room: &str, guest: &str) -> Command {
    Command::CheckIn(room.into(), guest.into())
}

/// Returns the place and the message.
#[track_caller]
pub(super) fn expect_panic(outcome: Result<Result<(), ()>, ClientError>) -> String {
    let Err(ClientError::Rejected(Rejection::Panicked(text))) = outcome else {
        panic!("{outcome:?}")
    };
    text
}

#[track_caller]
fn assert_names_the_slicing(text: &str) {
    assert!(text.contains("hotel.rs:") && text.contains("char boundary"), "{text}");
}

pub(super) async fn assert_rooms<const IS_FIXED: bool>(
    nodes: &[HotelNode<IS_FIXED>],
    expected: &[&str],
) {
    for node in nodes {
        assert_eq!(rows(node, ROOMS).await, expected);
    }
}

#[test]
#[ignore = "slow"]
fn panic_in_apply_costs_its_command_also_on_one_node_and_with_a_voter_down() {
    simulate(async {
        for (size, running) in [(3, 3), (1, 1), (3, 2)] {
            let (cluster, mut nodes) = found::<FAULTY>(size, FIRST).await;
            nodes.truncate(running);
            if running < size {
                cluster.stop(running).await;
            }
            assert_eq!(cause(&nodes[0], "command_panicked"), None);

            for node in &nodes {
                assert_names_the_slicing(&expect_panic(node.execute(check_in("2", EMILE)).await));
            }
            book(&nodes[0], "3", "Bob").await;
            if running < size {
                nodes.push(restart(&cluster, running, FIRST).await);
            }

            assert_rooms(&nodes, &["1=Ada", "3=Bob"]).await;
            for node in &nodes[..running] {
                let warning = cause(node, "command_panicked").unwrap();
                assert_mentions(&warning, &format!("were undone: {running};"));
                assert_names_the_slicing(&warning);
            }
            assert!(nodes.iter().all(|node| node.health().is_ready() && !has_alarm(node)));
        }
    });
}

#[test]
#[ignore = "slow"]
fn rest_of_the_batch_is_applied_and_the_stream_marks_the_panic_as_an_error() {
    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        let mut stream = nodes[1].commands().await.unwrap();
        let client = paxos::connect::<Tables<Hotel<FAULTY>>>(cluster.settings(0)).await.unwrap();

        let batch = vec![check_in("2", "Bob"), check_in("2", EMILE), check_in("3", "Cy")];
        let outcome = client.execute_all(batch).await;
        let Err(ClientError::PartlyApplied { refused }) = outcome else { panic!("{outcome:?}") };
        let [(1, reason)] = &*refused else { panic!("{refused:?}") };
        assert_names_the_slicing(reason);
        assert_names_the_slicing(&expect_panic(client.execute(check_in("4", EMILE)).await));

        assert_rooms(&nodes, &["1=Ada", "2=Bob", "3=Cy"]).await;
        for is_error in [false, true, false, true] {
            let applied = timeout(PATIENCE, stream.next()).await.unwrap().unwrap();
            assert_eq!(applied.is_error, Some(is_error));
        }
    });
}

#[test]
fn panic_in_an_index_and_an_unlisted_table_cost_their_commands() {
    const INDEXED: Release = Release { indexes: &[&BY_INITIAL], ..FIRST };

    simulate(async {
        let (_cluster, nodes) = found::<FAULTY>(3, INDEXED).await;
        let outcome = nodes[1].execute(Command::Book("1".into(), EMILE.into())).await;
        assert_names_the_slicing(&expect_panic(outcome));
        let outcome = nodes[2].execute(Command::Bill("1".into(), "Bob".into())).await;
        assert_mentions(&expect_panic(outcome), "lists no table \"unlisted\"");

        assert_rooms(&nodes, &WITHOUT_EMILE).await;
        for node in &nodes {
            let entries = node.read(|view| view.index(BY_INITIAL).range(..).collect::<Vec<_>>());
            assert_eq!(entries.await, Ok(vec![(("A".into(), "1".into()), "Ada".into())]));
            assert_mentions(&cause(node, "command_panicked").unwrap(), "were undone: 2;");
        }
    });
}

#[test]
fn replica_that_panics_alone_is_rebuilt_and_tells_nobody_that_the_command_failed() {
    simulate(async {
        let (cluster, nodes) = found::<FIXED>(3, FIRST).await;
        let lone = restart::<FAULTY>(&cluster, 2, FIRST).await;
        let mut stream = lone.commands().await.unwrap();

        let (outcome, streamed) =
            tokio::join!(lone.execute(check_in("2", EMILE)), timeout(PATIENCE, stream.next()));
        assert!(!matches!(outcome, Err(ClientError::Rejected(_))), "{outcome:?}");
        assert_ne!(streamed.unwrap().ok().and_then(|applied| applied.is_error), Some(true));

        assert_eq!(rows(&lone, ROOMS).await, WITH_EMILE);
        assert_rooms(&nodes[..2], &WITH_EMILE).await;
        assert_eq!(copies(&lone), 1);
        assert_names_the_slicing(&cause(&lone, "command_panicked").unwrap());
        assert!(!nodes[..2].iter().any(has_alarm));
    });
}

#[test]
#[ignore = "slow"]
fn two_replicas_that_panic_give_way_to_one_that_has_acknowledged_the_command() {
    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        let fixed = restart::<FIXED>(&cluster, 2, FIRST).await;
        sleep(AUDIT_TIME).await;

        assert_eq!(fixed.execute(check_in("2", EMILE)).await, Ok(Ok(())));
        assert_rooms(&nodes[..2], &WITH_EMILE).await;
        assert_eq!(rows(&fixed, ROOMS).await, WITH_EMILE);
        assert!(nodes[..2].iter().all(|node| copies(node) == 1));
        assert!(!has_alarm(&fixed));
    });
}

#[test]
#[ignore = "slow"]
fn fixed_release_does_not_apply_the_command_after_kills_a_wipe_or_a_restore() {
    simulate(async {
        let (cluster, faulty) = found::<FAULTY>(3, FIRST).await;
        expect_panic(faulty[0].execute(check_in("2", EMILE)).await);

        kill(&cluster, &[0, 1, 2]).await;
        let nodes = cluster.start_tables::<Hotel<FIXED>>().await.unwrap();
        assert_rooms(&nodes, &WITHOUT_EMILE).await;

        wipe(&cluster, 2).await;
        let joined = cluster.open_tables::<Hotel<FIXED>>(2).await.unwrap();
        assert_eq!(rows(&joined, ROOMS).await, WITHOUT_EMILE);

        restore(&cluster, nodes[0].node().unwrap()).await;
        let nodes = cluster.start_tables::<Hotel<FIXED>>().await.unwrap();
        assert_rooms(&nodes, &WITHOUT_EMILE).await;

        assert_eq!(nodes[0].execute(check_in("2", EMILE)).await, Ok(Ok(())));
        assert_rooms(&nodes, &WITH_EMILE).await;
    });
}

#[test]
#[ignore = "slow"]
fn replay_that_newly_panics_is_refused_and_the_previous_release_has_the_row() {
    simulate(async {
        for indexes in [&[0][..], &[0, 1, 2]] {
            let (cluster, nodes) = found::<FIXED>(indexes.len(), FIRST).await;
            assert_eq!(nodes[0].execute(check_in("2", EMILE)).await, Ok(Ok(())));
            // The only node is killed before it has recorded the command, or even its commit.
            if indexes.len() > 1 {
                sleep(AUDIT_TIME).await;
            }
            kill(&cluster, indexes).await;

            let opening = indexes.iter().map(|index| cluster.open_tables::<Hotel<FAULTY>>(*index));
            for node in try_join_all(opening).await.unwrap() {
                let error = timeout(PATIENCE, node.ready()).await.unwrap().unwrap_err();
                assert!(matches!(error, ServiceError::ChangedReplay(_)), "{error}");
                node.read(|view| view.len(ROOMS)).await.unwrap_err();
            }

            let nodes = cluster.start_tables::<Hotel<FIXED>>().await.unwrap();
            assert_rooms(&nodes, &WITH_EMILE).await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn index_that_is_not_deterministic_answers_nothing_until_it_is_corrected() {
    const ERRATIC: Release = Release { indexes: &[&BY_CALL], ..FIRST };
    const CORRECTED: Release = Release { indexes: &[&BY_NAME], ..FIRST };

    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, ERRATIC).await;
        book(&nodes[0], "1", "Bob").await;
        assert_rooms(&nodes, &["1=Bob"]).await;
        for node in &nodes {
            assert_mentions(
                &cause(node, "index_unusable").unwrap(),
                "two results for the row \"1\"",
            );
            let count = node.read(|view| view.index(BY_CALL).range(..).count()).await;
            assert_mentions(&count.unwrap_err(), "`index_unusable`");
        }

        for node in roll_out::<FIXED>(&cluster, CORRECTED).await {
            book(&node, "1", "Cy").await;
            assert_eq!(node.read(|view| view.index(BY_NAME).range(..).count()).await, Ok(1));
            assert_eq!(cause(&node, "index_unusable"), None);
            assert!(!has_alarm(&node));
        }
    });
}

#[test]
fn changed_function_of_a_unique_index_is_refused_and_the_same_one_is_not() {
    const UNIQUE: Release = Release { indexes: &[&BY_NAME.unique()], ..FIRST };
    const CHANGED: Release = Release { indexes: &[&BY_INITIAL.unique()], ..FIRST };

    simulate(async {
        let (cluster, _nodes) = found::<FAULTY>(1, UNIQUE).await;
        // A refused start records nothing, so the next is refused too.
        for _ in 0..2 {
            assert_mentions(
                &refusal(&cluster, CHANGED).await,
                "changes the function of the unique index \"by_guest\"",
            );
        }

        let node = restart::<FIXED>(&cluster, 0, UNIQUE).await;
        book(&node, "2", "Alan").await;
        assert_mentions(&node.execute(check_in("3", "Ada")).await.unwrap_err(), "by_guest");
    });
}

#[test]
fn drop_fields_lets_a_changed_unique_function_start_and_is_needed_only_once() {
    const UNIQUE: Release = Release { indexes: &[&BY_NAME.unique()], ..FIRST };
    const CHANGED: Release = Release { indexes: &[&BY_INITIAL.unique()], ..FIRST };

    simulate(async {
        let (mut cluster, _nodes) = found::<FAULTY>(1, UNIQUE).await;
        assert_mentions(&refusal(&cluster, CHANGED).await, "`drop_fields`");

        for names in [vec!["by_guest".to_owned()], Vec::new()] {
            cluster.settings_mut().drop_fields = names;
            let node = restart::<FAULTY>(&cluster, 0, CHANGED).await;
            let error = node.execute(check_in("2", "Alan")).await.unwrap_err();
            assert_mentions(&error, "another row has the key \"A\"");
        }
    });
}

#[test]
fn unusable_unique_index_rejects_inserts() {
    const ERRATIC: Release = Release { indexes: &[&BY_CALL.unique()], ..FIRST };

    simulate(async {
        let (_cluster, nodes) = found::<FAULTY>(1, ERRATIC).await;
        let outcome = nodes[0].execute(check_in("2", "Ada")).await;
        assert_mentions(&expect_panic(outcome), "`index_unusable`");
        assert_rooms(&nodes, &["1=Ada"]).await;
    });
}

#[test]
fn retry_of_a_command_that_panicked_is_unknown_after_a_restart() {
    simulate(async {
        let (cluster, _nodes) = found::<FAULTY>(1, FIRST).await;
        let client = paxos::connect::<Tables<Hotel<FAULTY>>>(cluster.settings(0)).await.unwrap();
        let session = client.open_session(PATIENCE).await.unwrap();
        let number = RequestNumber::new(1);
        let request = SessionRequest { session, request: number, acknowledged_below: number };
        let outcome = client.execute_in_session(request, check_in("2", EMILE)).await;
        expect_panic(outcome.map(|applied| applied.reply));

        kill(&cluster, &[0]).await;
        let node = restart::<FIXED>(&cluster, 0, FIRST).await;
        let outcome = client.execute_in_session(request, check_in("2", EMILE)).await;
        assert_eq!(outcome, Err(ClientError::Unknown(Uncertainty::SessionLost)));
        assert_eq!(rows(&node, ROOMS).await, WITHOUT_EMILE);
    });
}

#[test]
fn index_key_that_cannot_be_read_fails_only_the_command_that_scans_it() {
    const INDEXED: Release = Release { indexes: &[&BY_ASCII_NAME], ..FIRST };

    simulate(async {
        let (cluster, nodes) = found::<FIXED>(1, INDEXED).await;
        book(&nodes[0], "2", EMILE).await;
        let node = restart::<FIXED>(&cluster, 0, INDEXED).await;

        assert_mentions(&expect_panic(node.execute(Command::ListGuests).await), "not ASCII");
        book(&node, "2", "Emile").await;
        assert_eq!(node.execute(Command::ListGuests).await, Ok(Ok(())));
        assert_eq!(rows(&node, ROOMS).await, ["1=Ada", "2=Emile"]);
    });
}
