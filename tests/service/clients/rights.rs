//! Remote clients have names and rights, in every group and through every node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use paxos::app::Query;
use paxos::operations::admin;
use paxos::service::RemoteAdmin;
use paxos::service::screen::{Caller, Request};
use paxos::settings::Rights;
use paxos::sim::simulate;
use paxos::{
    App, AppNode, ClientError, Context, Credentials, Group, GroupId, Kinds, Opener, Rejection,
    RequestNumber, SessionId, SessionRequest, SessionToken, Settings, TestCluster,
};
use serde::{Deserialize, Serialize};
use testkit::eventually;
use tokio::sync::mpsc;

use crate::support::counters::{Counter, Total, next, patient_cluster};

const TTL: Duration = Duration::from_secs(600);
const CREATED: GroupId = GroupId::new(1);

#[derive(Deserialize, Serialize)]
struct Plus {
    n: u64,
}

/// [`Plus`] in a later release of the client.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(default, rename = "Plus")]
struct NextPlus {
    n: u64,
    m: u64,
}

impl Query<Counter> for Plus {
    type Answer = u64;

    fn answer(self, counter: &Counter) -> u64 {
        counter.0 + self.n
    }
}

impl Query<Counter> for NextPlus {
    type Answer = u64;

    fn answer(self, _: &Counter) -> u64 {
        unreachable!("no node serves it")
    }
}

/// Returns the settings of a client with this name, or else with the plain client secret.
fn client_settings(cluster: &TestCluster, name: Option<&str>, rights: Rights) -> Settings {
    let mut settings = cluster.settings(0);
    let Some(Credentials::Secret(secret)) = &settings.credentials else { panic!("it has one") };
    let secret = name.map_or_else(
        || secret.for_clients(),
        |name| secret.for_named_client(name, rights).unwrap(),
    );
    settings.credentials = Some(secret.into());
    settings
}

/// Returns the main group and the created one, as a client sees them.
async fn connect(cluster: &TestCluster, name: Option<&str>, rights: Rights) -> [Group<Counter>; 2] {
    let client = paxos::connect_host(client_settings(cluster, name, rights)).await.unwrap();
    [client.group(GroupId::new(0)).await.unwrap(), client.group(CREATED).await.unwrap()]
}

/// Starts three nodes. Only a follower of the main group has a replica of the created one, so the
/// requests of a client, which prefers the leader, are forwarded.
async fn start(
    cluster: &mut TestCluster,
    configure: impl Fn(usize, Opener) -> Opener,
) -> Vec<AppNode<Counter>> {
    cluster.settings_mut().group_replicas = 1;
    let open = |index| {
        let kinds = Kinds::new().app("counter", |_| Counter(0)).feed::<Counter, u64>(Some);
        let kinds = kinds.queries::<Counter, Total>().queries::<Counter, Plus>();
        configure(index, Opener::new(cluster.settings(index)).kinds(kinds)).app(Counter(0))
    };
    let nodes = try_join_all((0..3).map(open)).await.unwrap();
    for node in &nodes {
        node.serve_queries::<Total>();
        node.serve_queries::<Plus>();
        node.serve_feed(Some);
        node.ready().await.unwrap();
    }

    let host = nodes[0].host();
    eventually("a group", async || host.create(CREATED, "counter").await.ok()).await;
    let voter = host.placement(CREATED).unwrap().voters[0];
    let other = nodes.iter().find(|node| node.id() != Some(voter)).unwrap();
    eventually("a transfer", async || {
        drop(other.transfer(other.id()).await);
        nodes.iter().all(|node| node.leader() == other.id()).then_some(())
    })
    .await;
    nodes
}

/// Makes alice's amounts count a hundred times, so that a total shows who has added to it.
fn screen(caller: &Caller, group: GroupId, request: Request<'_>) -> Result<(), String> {
    match (caller.name(), request) {
        (Some("banned"), _) => Err(format!("banned from group {}", group.number())),
        (name, Request::Command(mut command)) => {
            let amount: &mut u64 = command.downcast_mut().ok_or("not an amount")?;
            assert_ne!(*amount, 666, "the function has a bug");
            if *amount == 13 {
                return Err("unlucky".to_owned());
            }
            *amount *= if name == Some("alice") { 100 } else { 1 };
            Ok(())
        }
        (_, Request::Query(query)) if query.downcast_ref().is_some_and(|Plus { n }| *n == 13) => {
            Err("unlucky".to_owned())
        }
        _ => Ok(()),
    }
}

async fn start_screened(cluster: &mut TestCluster) -> Vec<AppNode<Counter>> {
    start(cluster, |_, opener| opener.screen_clients(screen)).await
}

#[track_caller]
fn assert_refused<T>(outcome: Result<T, ClientError>, expected: &str) {
    let error = outcome.err();
    let Some(ClientError::Rejected(Rejection::GroupRefused(reason))) = &error else {
        panic!("{error:?} is no refusal");
    };
    assert!(reason.contains(expected), "{reason}");
}

fn first_in(session: SessionId) -> SessionRequest {
    let request = RequestNumber::new(1);
    SessionRequest { session, request, acknowledged_below: request }
}

/// Tries every call that writes, also in a session that exists.
async fn assert_writes_nothing(group: &Group<Counter>, writer: &Group<Counter>, reason: &str) {
    let session = writer.open_session(TTL).await.unwrap();

    assert_refused(group.execute(1).await, reason);
    assert_refused(group.execute_all(vec![1, 2]).await, reason);
    assert_refused(group.execute_in_session(first_in(session), 1).await, reason);
    assert_refused(group.close_session(session).await, reason);
    // More than a client may open in a minute.
    for _ in 0..5 {
        assert_refused(group.open_session(TTL).await, reason);
    }

    assert_eq!(writer.execute_in_session(first_in(session), 7).await.unwrap().reply, 7);
}

#[test]
fn read_only_client_reads_and_changes_nothing() {
    simulate(async {
        let mut cluster = patient_cluster(3);
        cluster.settings_mut().remote.sessions_per_minute_max = 3;
        let _nodes = start(&mut cluster, |_, opener| opener).await;
        let writers = connect(&cluster, None, Rights::ReadWrite).await;
        let readers = connect(&cluster, Some("edge"), Rights::ReadOnly).await;

        for (reader, writer) in readers.iter().zip(&writers) {
            let mut feed = reader.feed::<u64>().await.unwrap();
            assert_writes_nothing(reader, writer, "read-only").await;
            assert_eq!(reader.query(Total).await, Ok(7));
            assert_eq!(next(&mut reader.query_changes(Total)).await, Ok(7));
            assert_eq!(feed.next().await.unwrap().command, 7);
        }

        let settings = client_settings(&cluster, Some("edge"), Rights::ReadOnly);
        let address = settings.peers[0].clone();
        let admin = RemoteAdmin::new(settings).await.unwrap();
        let error = admin.send(&address, &admin::Request::Snapshot).await.unwrap_err();
        assert!(error.to_string().contains("needs a member's credentials"), "{error}");
    });
}

#[test]
fn refused_client_changes_nothing_and_learns_why() {
    simulate(async {
        let mut cluster = patient_cluster(3);
        cluster.settings_mut().remote.sessions_per_minute_max = 3;
        let _nodes = start_screened(&mut cluster).await;
        let writers = connect(&cluster, None, Rights::ReadWrite).await;
        let banned = connect(&cluster, Some("banned"), Rights::ReadWrite).await;

        for (group, writer) in banned.iter().zip(&writers) {
            let reason = format!("banned from group {}", group.id().number());
            let position = writer.query_with_position(Total).await.unwrap().1;
            assert_writes_nothing(group, writer, &reason).await;

            assert_refused(group.query(Total).await, &reason);
            assert_refused(group.query_with_position(Total).await, &reason);
            assert_refused(next(&mut group.query_changes(Total)).await, &reason);
            assert_refused(group.feed::<u64>().await, &reason);
            let end = group.feed_from::<u64>(position).next().await.unwrap_err();
            assert!(end.to_string().contains(&reason), "{end}");
        }

        let settings = client_settings(&cluster, Some("banned"), Rights::ReadWrite);
        let client = paxos::service::connect_machine::<paxos::app::Replicated<Counter>>(settings);
        let client = client.await.unwrap();
        let name = first_in(client.new_session_id());
        assert_refused(client.execute_all_in_session(name, Vec::new()).await, "banned");
    });
}

#[test]
fn function_changes_or_refuses_each_command_and_query() {
    simulate(async {
        let mut cluster = patient_cluster(3);
        let nodes = start_screened(&mut cluster).await;

        for alice in connect(&cluster, Some("alice"), Rights::ReadWrite).await {
            assert_eq!(alice.execute(1).await, Ok(100));
            assert_eq!(alice.execute_all(vec![2, 3]).await, Ok(vec![300, 600]));
            assert_refused(alice.execute_all(vec![1, 13]).await, "unlucky");
            if cfg!(panic = "unwind") {
                assert_refused(alice.execute(666).await, "panicked");
            }

            assert_eq!(alice.query(Plus { n: 1 }).await, Ok(601));
            assert_refused(alice.query(Plus { n: 13 }).await, "unlucky");
            assert_refused(alice.query_with_position(Plus { n: 13 }).await, "unlucky");
        }
        assert_eq!(nodes[0].execute(13).await, Ok(613), "a node's own handle is not screened");
    });
}

#[test]
fn session_of_one_name_applies_once_and_is_closed_to_others() {
    simulate(async {
        let mut cluster = patient_cluster(3);
        let _nodes = start_screened(&mut cluster).await;
        let alice = connect(&cluster, Some("alice"), Rights::ReadWrite).await;
        let alice_again = connect(&cluster, Some("alice"), Rights::ReadWrite).await;
        let bob = connect(&cluster, Some("bob"), Rights::ReadWrite).await;
        let nameless = connect(&cluster, None, Rights::ReadWrite).await;

        for index in 0..2 {
            let name = first_in(alice[index].open_session(TTL).await.unwrap());
            assert_eq!(alice[index].execute_in_session(name, 1).await.unwrap().reply, 100);

            for other in [&bob[index], &nameless[index]] {
                let unknown = ClientError::Rejected(Rejection::SessionUnknown);
                assert_eq!(other.execute_in_session(name, 1).await.err(), Some(unknown));
                drop(other.close_session(name.session).await);
            }
            let computed = first_in(SessionId::new(0x9d3a_71c6 << 80 | 1));
            assert_refused(nameless[index].execute_in_session(computed, 1).await, "reserved");

            assert_eq!(alice_again[index].execute_in_session(name, 1).await.unwrap().reply, 100);
            assert_eq!(bob[index].query(Total).await, Ok(100));
        }
    });
}

#[test]
fn refused_retry_of_a_command_that_may_be_applied_is_not_rejected() {
    simulate(async {
        let mut cluster = patient_cluster(3);
        let attempts = Arc::new(AtomicU64::new(0));
        let (passed, mut passed_at) = mpsc::unbounded_channel();
        let mut nodes = start(&mut cluster, |index, opener| {
            let attempts = Arc::clone(&attempts);
            let passed = passed.clone();
            opener.screen_clients(move |_, _, request| {
                if !matches!(request, Request::Command(_)) {
                    Ok(())
                } else if attempts.fetch_add(1, Ordering::Relaxed) > 0 {
                    Err("no longer".to_owned())
                } else {
                    passed.send(index).map_err(|error| error.to_string())
                }
            })
        })
        .await;
        let [main, _] = connect(&cluster, Some("alice"), Rights::ReadWrite).await;

        // A node holds its first command of a shape until the members approve it, and can then reject it.
        for node in &nodes {
            node.execute(1).await.unwrap();
        }

        let kill_the_others = async {
            let survivor = nodes.swap_remove(passed_at.recv().await.unwrap());
            nodes.clear();
            survivor
        };
        let (outcome, _survivor) = tokio::join!(main.execute(1), kill_the_others);
        assert!(matches!(outcome, Err(ClientError::Unknown(_))), "{outcome:?}");
        assert_eq!(attempts.load(Ordering::Relaxed), 2);
    });
}

#[test]
fn later_client_is_served_as_without_the_function() {
    simulate(async {
        let mut cluster = patient_cluster(3);
        let _nodes = start_screened(&mut cluster).await;

        for group in connect(&cluster, Some("alice"), Rights::ReadOnly).await {
            let query = NextPlus { n: 2, m: 0 };
            assert_eq!(group.query(query).await, Ok(2));
            assert_eq!(group.query_with_token(&mut SessionToken::default(), query).await, Ok(2));
            assert_eq!(group.query_with_position(query).await.unwrap().0, 2);
            assert_eq!(next(&mut group.query_changes(query)).await, Ok(2));

            assert_refused(group.query(NextPlus { n: 13, m: 0 }).await, "unlucky");
            let error = group.query(NextPlus { n: 13, m: 1 }).await.unwrap_err();
            assert!(matches!(error, ClientError::Rejected(Rejection::Unsupported(_))), "{error}");
        }
    });
}

/// Replies with the author of each note.
#[derive(Deserialize, Serialize)]
struct Notes;

#[derive(Deserialize, Serialize)]
struct Note {
    by: String,
}

/// [`Notes`] in a later release of the client.
#[derive(Deserialize, Serialize)]
struct NextNotes;

#[derive(Deserialize, Serialize)]
struct NextNote {
    by: String,
    #[serde(default)]
    is_urgent: bool,
}

impl App for Notes {
    type Command = Note;
    type Reply = String;

    fn apply(&mut self, _: &Context, note: Note) -> String {
        note.by
    }
}

impl App for NextNotes {
    type Command = NextNote;
    type Reply = String;

    fn apply(&mut self, _: &Context, note: NextNote) -> String {
        note.by
    }
}

#[test]
fn signed_command_has_its_callers_name_and_loses_no_field() {
    simulate(async {
        let cluster = patient_cluster(1);
        let opener = Opener::new(cluster.settings(0)).screen_clients(|caller, _, request| {
            if let Request::Command(mut command) = request {
                let note: &mut Note = command.downcast_mut().ok_or("not a note")?;
                caller.name().ok_or("who are you?")?.clone_into(&mut note.by);
            }
            Ok(())
        });
        let _node = opener.app(Notes).await.unwrap();
        let settings = client_settings(&cluster, Some("bob"), Rights::ReadWrite);
        let bob = paxos::connect::<NextNotes>(settings).await.unwrap();
        let note = |is_urgent| NextNote { by: "alice".to_owned(), is_urgent };

        assert_eq!(bob.execute(note(false)).await.unwrap(), "bob");
        let error = bob.execute(note(true)).await.unwrap_err();
        assert!(error.to_string().contains("`is_urgent` would be lost"), "{error}");
    });
}
