//! Group handles on hosts without a replica, and on remote clients.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use futures::future::join_all;
use paxos_core::ids::{ReplicaId, RequestNumber};

use super::support::groups::{Counter, create, group, kinds, settled};
use super::*;
use crate::app::{Query, Read, Replicated};
use crate::low_level::remote::client::routed::Route as _;
use crate::low_level::remote::wire::Operation;
use crate::runtime::pipeline::timeline::Timeline;
use crate::runtime::switch::CALL_BYTES_MAX;
use crate::runtime::wire::payload::Payload;
use crate::service::routing::connector::{self, Wanted};
use crate::service::{
    Group, GroupError, HostService, Kinds, Machine, Opener, connect, connect_host,
};
use crate::types::codec::Postcard;
use crate::types::error::{ClientError, Rejection};
use crate::types::request::{Consistency, SessionRequest};

/// Asks for the sum, and this many bytes of padding.
#[derive(Deserialize, Serialize)]
struct Total(usize);

impl Query<Counter> for Total {
    type Answer = (u64, String);

    fn answer(self, sum: &Counter) -> Self::Answer {
        (sum.0, " ".repeat(self.0))
    }
}

fn routed_kinds() -> Kinds {
    kinds().queries::<Counter, Total>().app("private", |_| Counter(0)).internal("private").custom(
        "own-codec",
        |_, builder| async {
            Ok(builder.codec(Postcard).start(Replicated::new(Counter(0))).await?)
        },
    )
}

async fn sum_on(host: &HostService, number: u64) -> Group<Counter> {
    settled(async || host.group(group(number)).await).await.unwrap().with_timeout(PATIENCE)
}

/// Returns the index of a host that is a voter of the group, or of one that is not.
fn host_where(hosts: &[HostService], number: u64, is_voter: bool) -> usize {
    let voters = hosts[0].placement(group(number)).unwrap().voters;
    hosts.iter().position(|host| voters.contains(&host.id().unwrap()) == is_voter).unwrap()
}

async fn move_replica(host: &HostService, from: ReplicaId, to: ReplicaId) {
    eventually("the catalog", async || host.move_replica(group(1), from, to).await.ok()).await;
    eventually("the move", async || host.placement(group(1)).filter(|it| !it.is_moving)).await;
}

#[track_caller]
fn assert_fails<T>(outcome: Result<T, impl ToString>, expected: &str) {
    let error = outcome.err().expect("an error").to_string();
    assert!(error.contains(expected), "{error}");
}

impl Site {
    /// Starts three nodes whose created groups have one replica each.
    async fn sparse_nodes(&self) -> Vec<AppNode<Words>> {
        let start = async |index| {
            let mut settings = Settings { group_replicas: 1, ..self.settings(index) };
            settings.remote.sessions_per_minute_max = 10;
            let node =
                Opener::new(settings).kinds(routed_kinds()).app(Words::default()).await.unwrap();
            ready(&node).await;
            node
        };
        join_all((0..3).map(start)).await
    }

    async fn serving_host(&self, index: usize) -> HostService {
        let settings = self.listing(index, &[0, 1, 2, 3, 4]);
        // A killed host takes a moment to release its directory and its port.
        let open = async || Opener::new(settings.clone()).kinds(routed_kinds()).host().await.ok();
        let host = eventually("the directory", open).await;
        host.serve_clients();
        timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
        host
    }
}

/// **T2** A host passes an attempt to a further host only if it certainly had no effect on the
/// earlier ones. A host that receives it from another host executes it or rejects it.
#[test]
#[ignore = "slow"]
fn increments_through_a_host_without_a_replica_apply_once_during_moves_and_kills() {
    simulate(async {
        let site = Site::new().await;
        let mut hosts = join_all((0..5).map(|index| site.serving_host(index))).await;
        create(&hosts[0], [1], "sum").await;
        let ids: Vec<_> = hosts.iter().map(|host| host.id().unwrap()).collect();
        let voters = hosts[0].placement(group(1)).unwrap().voters;
        let gateway = hosts[host_where(&hosts, 1, false)].clone();
        let spare =
            ids.iter().find(|id| !voters.contains(id) && Some(**id) != gateway.id()).unwrap();

        let routed = sum_on(&gateway, 1).await;
        let client = connect_host(site.settings(0)).await.unwrap();
        let remote =
            settled(async || client.group(group(1)).await).await.unwrap().with_timeout(PATIENCE);
        assert_fails(client.group::<Counter>(group(0)).await, "has no main group");
        assert_fails(gateway.group::<Counter>(group(0)).await, "has no main group");
        assert_fails(connect::<Words>(site.settings(0)).await, "has no main group");

        let load = Load::start(&[routed.clone(), remote.clone()]);
        for round in 0..4 {
            load.progress().await;
            // The remote client is linked to the leader of group 0.
            let victim = if round == 0 {
                gateway.parts.state.view().unwrap().leader
            } else {
                routed.leader()
            };
            let victim = victim.filter(|id| Some(*id) != gateway.id()).unwrap_or(voters[0]);
            let index = ids.iter().position(|id| *id == victim).unwrap();

            let moving = async {
                if round == 2 {
                    let from = voters.iter().find(|id| **id != victim).unwrap();
                    move_replica(&gateway, *from, *spare).await;
                }
            };
            let killing = async {
                drop(hosts.remove(index));
                load.progress().await;
                hosts.insert(index, site.serving_host(index).await);
            };
            futures::join!(moving, killing);
        }

        let total = load.finish().await;
        assert!(routed.node().is_none());
        assert_eq!(routed.query(Total(0)).await.unwrap().0, total);
        assert_eq!(remote.query(Total(0)).await.unwrap().0, total);
    });
}

/// Tasks that increment group 1, and whose every command must succeed.
struct Load {
    replies: Arc<Mutex<Vec<u64>>>,
    is_done: Arc<AtomicBool>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    fn start(handles: &[Group<Counter>]) -> Self {
        let mut load = Self { replies: Arc::default(), is_done: Arc::default(), tasks: Vec::new() };
        for sum in handles.iter().cycle().take(12) {
            let sum = sum.clone();
            let replies = Arc::clone(&load.replies);
            let is_done = Arc::clone(&load.is_done);
            load.tasks.push(tokio::spawn(async move {
                while !is_done.load(Ordering::Relaxed) {
                    let reply = sum.execute(1).await.unwrap();
                    replies.lock().unwrap().push(reply);
                }
            }));
        }
        load
    }

    async fn progress(&self) {
        let count = || self.replies.lock().unwrap().len();
        let wanted = count() + 50;
        eventually("replies", async || (count() >= wanted).then_some(())).await;
    }

    /// Checks that the replies have no gap and no repetition, and returns the last.
    async fn finish(self) -> u64 {
        self.is_done.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }

        let mut replies = self.replies.lock().unwrap();
        replies.sort_unstable();
        let fault = replies.iter().zip(2..).find(|(reply, expected)| *reply != expected);
        assert_eq!(fault, None, "an increment was lost or applied twice");
        *replies.last().unwrap()
    }
}

#[test]
fn handles_and_leader_tasks_follow_a_replica_from_host_to_host() {
    simulate(async {
        let site = Site::new().await;
        let mut hosts: Vec<_> = site.sparse_nodes().await.iter().map(|node| node.host()).collect();
        create(&hosts[0], [1], "sum").await;
        let first = host_where(&hosts, 1, true);
        hosts.rotate_left(first);

        let handles = join_all(hosts.iter().map(|host| sum_on(host, 1))).await;
        let (sender, mut leaders) = tokio::sync::mpsc::unbounded_channel();
        for (index, sum) in handles.iter().enumerate() {
            let sender = sender.clone();
            let report = move |_| {
                sender.send(index).unwrap();
                core::future::pending()
            };
            sum.while_leading(report).unwrap();
        }
        drop(sender);

        let load = Load::start(&handles);
        for index in 0..3 {
            while timeout(PATIENCE, leaders.recv()).await.unwrap().unwrap() != index {}
            load.progress().await;
            if let Some(next) = hosts.get(index + 1) {
                move_replica(&hosts[0], hosts[index].id().unwrap(), next.id().unwrap()).await;
            }
        }
        let total = load.finish().await;
        assert_eq!(handles[2].read(|sum| sum.0).await, Ok(total));
        assert_eq!(
            handles[0].read(|sum| sum.0).await,
            Err(ClientError::Rejected(Rejection::NotLocal))
        );

        let machine = hosts[2].group::<Machine<Replicated<Counter>>>(group(1)).await.unwrap();
        let answer =
            machine.query_local(Consistency::Linearizable, Read::new(|sum: &Counter| sum.0)).await;
        assert_eq!(answer.unwrap().decode::<u64>().unwrap(), total);

        settled(async || hosts[0].retire(group(1)).await).await.unwrap();
        while timeout(PATIENCE, leaders.recv()).await.expect("the tasks are dropped").is_some() {}
        for sum in &handles {
            assert_eq!(sum.execute(1).await, Err(ClientError::Rejected(Rejection::RetiredGroup)));
        }
    });
}

#[test]
fn one_connection_reaches_all_groups_also_while_one_is_down() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.sparse_nodes().await;
        let hosts: Vec<_> = nodes.iter().map(|node| node.host()).collect();
        let client = connect_host(site.settings(0)).await.unwrap();
        let remote = async |number| {
            let sum = settled(async || client.group::<Counter>(group(number)).await).await;
            sum.unwrap().with_timeout(PATIENCE)
        };

        let main = client.group::<Words>(group(0)).await.unwrap();
        let on_host = hosts[1].group(group(0)).await.unwrap();
        for (main, count) in [main, on_host, nodes[2].group()].into_iter().zip(1..) {
            assert_eq!(main.with_timeout(PATIENCE).execute("word".to_owned()).await, Ok(count));
        }

        // Both the groups and the handles of group 1 outnumber the sessions allowed per minute.
        create(&hosts[0], 1..=12, "sum").await;
        for number in 1..=12 {
            assert_eq!(
                remote(number).await.execute_all(vec![0, 1]).await,
                Ok(vec![number, number + 1])
            );
            assert_eq!(remote(1).await.execute(0).await, Ok(2));
        }

        let sum = remote(2).await;
        let session = sum.open_session(PATIENCE).await.unwrap();
        let first = RequestNumber::new(1);
        let request = SessionRequest { session, request: first, acknowledged_below: first };
        assert_eq!(sum.execute_in_session(request, 10).await.unwrap().reply, 13);
        for host in &hosts {
            let sum = sum_on(host, 2).await;
            assert_eq!(sum.execute_in_session(request, 10).await.unwrap().reply, 13);
            assert_eq!(sum.query(Total(0)).await.unwrap().0, 13);
        }
        sum.close_session(session).await.unwrap();
        assert_fails(sum.execute_in_session(request, 10).await, "session is unknown");
        assert_fails(sum.read(|sum| sum.0).await, "has no replica");
        assert_fails(sum.while_leading(|_| async {}), "never leads");

        let down = host_where(&hosts, 2, true);
        let other =
            remote((3..=12).find(|number| host_where(&hosts, *number, true) != down).unwrap())
                .await;
        hosts[down].shutdown().await.unwrap();
        tokio::select! {
            biased;
            _ = join_all((0..200).map(|_| sum.execute(1))) => panic!("the group is down"),
            outcome = other.execute(1) => assert!(outcome.is_ok(), "{outcome:?}"),
        }
    });
}

/// **T3** A replica executes a routed request only for the group that it names, and a remote
/// client's only if the group is not internal. No routed request reaches the catalog.
#[test]
fn internal_groups_wrong_types_and_excessive_sizes_are_refused() {
    simulate(async {
        let site = Site::new().await;
        let hosts: Vec<_> = site.sparse_nodes().await.iter().map(|node| node.host()).collect();
        for (number, kind) in (1..).zip(["sum", "private", "own-codec", "words"]) {
            create(&hosts[0], [number], kind).await;
        }
        let without = |number| &hosts[host_where(&hosts, number, false)];
        let client = connect_host(site.settings(0)).await.unwrap();
        let remote =
            async |number| settled(async || client.group::<Counter>(group(number)).await).await;

        assert_fails(remote(0).await, "runs Words, not Counter");
        assert_fails(remote(4).await, "runs Words, not Counter");
        assert_fails(hosts[0].group::<Counter>(group(0)).await, "the main group does not run");
        assert_fails(without(4).group::<Counter>(group(4)).await, "has the kind \"words\"");
        assert_fails(
            client.group_of_kind::<Counter>(group(4), "sum").await,
            "\"words\", not \"sum\"",
        );
        client.group_of_kind::<Words>(group(4), "words").await.unwrap();
        assert_eq!(remote(9).await.unwrap_err(), GroupError::Unknown(group(9)));

        // The refusal does not depend on the client's lookup.
        assert_fails(remote(2).await, "is internal");
        let (connection, _) = connector::open(site.settings(0), Wanted::AnyGroup).await.unwrap();
        let command = |cbor: u8| Operation::Command(None, Payload::one(vec![cbor].into()));
        assert_fails(
            connection.attempt(group(2), command(5), PATIENCE, None, &Timeline::default()).await,
            "is internal",
        );
        assert_eq!(sum_on(without(2), 2).await.execute(1).await, Ok(1));

        assert_fails(sum_on(without(3), 3).await.execute(1).await, "has its own codec");
        assert_eq!(sum_on(&hosts[host_where(&hosts, 3, true)], 3).await.execute(1).await, Ok(1));

        let sum = sum_on(without(1), 1).await;
        assert_fails(sum.query(Total(CALL_BYTES_MAX)).await, "between hosts");
        assert_fails(
            connection.attempt(group(1), command(0xff), PATIENCE, None, &Timeline::default()).await,
            "data was refused",
        );
        assert_eq!(sum.execute(1).await, Ok(2));

        let words = without(4).group::<Words>(group(4)).await.unwrap().with_timeout(PATIENCE);
        let outcome = words.execute("a".repeat(CALL_BYTES_MAX)).await;
        assert!(matches!(outcome, Err(ClientError::Rejected(Rejection::TooLarge { .. }))));
    });
}
