//! Tests of remote clients against the rules of docs/formats/client.md, over in-memory pipes.

mod headway;
mod raw;

use std::time::Duration;

use futures::future::join_all;
use paxos::core::port::ClientLink;
use paxos::{
    Bytes, ClientError, ClusterId, CodecError, CommandCodec, Config, ConnectError, Consistency,
    Delivery, Encoded, MemoryNetwork, Node, NodeOptions, Postcard, Rejection, RemoteClient,
    RemoteOptions, ServeOptions, Serving, Slot, Uncertainty,
};

use self::raw::{Hand, framed, hello, linearizable, request};
use crate::support::remote_link::Pipes;
use crate::support::{
    Cluster, Marks, Op, PATIENCE, config, id, mark, marked, simulate, soon, until,
};

const SOON: Duration = Duration::from_secs(1);

/// A cluster whose nodes serve remote clients over pipes.
struct Served {
    cluster: Cluster,
    pipes: Pipes,
    serving: Vec<Serving>,
}

impl Served {
    async fn start(replicas: usize, options: ServeOptions) -> Self {
        Self::by(Cluster::with(replicas, NodeOptions::default()).await, &options)
    }

    fn by(cluster: Cluster, options: &ServeOptions) -> Self {
        let replicas = cluster.nodes.len();
        let mut served = Self { cluster, pipes: Pipes::default(), serving: Vec::new() };
        for place in 0..replicas {
            let serving = served.serve(place, options.clone());
            served.serving.push(serving);
        }
        served
    }

    fn serve(&self, place: usize, options: ServeOptions) -> Serving {
        let listener = self.pipes.listener(id(place));
        self.cluster.node(place).serve(listener, options).unwrap()
    }

    async fn client(&self) -> RemoteClient<Marks> {
        self.client_with(options()).await
    }

    async fn client_with(&self, options: RemoteOptions) -> RemoteClient<Marks> {
        let connecting = RemoteClient::connect(self.pipes.clone(), options);
        soon("a link", connecting).await.unwrap()
    }

    fn network(&self) -> &MemoryNetwork {
        &self.cluster.network
    }
}

/// The codec of an older release that cannot decode `Op::Weight`.
struct Weightless;

impl CommandCodec<Op> for Weightless {
    fn encode(&self, command: &Op) -> Result<Bytes, CodecError> {
        Postcard.encode(command)
    }

    fn decode(&self, encoded: Encoded<'_>) -> Result<Op, CodecError> {
        let command: Op = Postcard.decode(encoded)?;
        if matches!(command, Op::Weight(_)) {
            Err(CodecError("unheard of".to_owned()))
        } else {
            Ok(command)
        }
    }
}

fn options() -> RemoteOptions {
    RemoteOptions::new(ClusterId::new(7))
}

/// Marks a name, retrying during leader changes.
async fn remote_mark(client: &RemoteClient<Marks>, name: u64) -> Result<u64, ClientError> {
    soon("a reply", async {
        loop {
            let outcome = client.execute(Op::Mark(name)).await;
            let gone = ClientError::Rejected(Rejection::Superseded);
            let none = ClientError::Rejected(Rejection::NoLeader);
            if outcome != Err(gone) && outcome != Err(none) {
                return outcome;
            }
        }
    })
    .await
}

#[test]
fn remote_client_executes_and_reads_like_local_client() {
    simulate(async {
        let served = Served::start(3, ServeOptions::default()).await;
        let client = served.client().await;
        for count in 1..=20 {
            assert_eq!(remote_mark(&client, 1).await, Ok(count));
            let local = served.cluster.node(count as usize % 3).client();
            assert_eq!(marked(&local, 1).await, count);
            assert_eq!(soon("an answer", client.query(1)).await, Ok(count));
        }
        let applied = served.cluster.node(0).status().replica.applied;
        let levels = [
            (Consistency::AtLeast(applied), 20),
            (Consistency::Stale { lag_max: Duration::from_secs(3600) }, 20),
            (Consistency::Stale { lag_max: Duration::ZERO }, 20),
        ];
        for (consistency, count) in levels {
            let answer = soon("an answer", client.read(consistency, 1)).await;
            assert_eq!(answer, Ok(count), "{consistency:?}");
        }
        // Concurrent requests on one link each get their own reply.
        let marks = (100..400).map(|name| remote_mark(&client, name));
        assert!(join_all(marks).await.into_iter().all(|reply| reply == Ok(1)));
        assert_eq!(served.serving.iter().map(|serving| serving.status().links).sum::<u64>(), 1);
        // The node's errors are passed through.
        let hasty = client.clone().with_timeout(SOON);
        let far = hasty.read(Consistency::AtLeast(Slot::new(1 << 40)), 1);
        assert_eq!(soon("an outcome", far).await, Err(ClientError::Rejected(Rejection::TimedOut)));
        let large = client.execute(Op::Weight(vec![1; 1 << 20]));
        let outcome = soon("an outcome", large).await;
        assert!(
            matches!(outcome, Err(ClientError::Rejected(Rejection::TooLarge { .. }))),
            "{outcome:?}"
        );
        // Subtract the batch header, command header, session fields and length prefix.
        let len = (1 << 20) - 12 - 32 - 24 - 4;
        let largest = client.execute(Op::Weight(vec![1; len]));
        assert_eq!(soon("a reply", largest).await, Ok(len as u64));
    });
}

#[test]
fn client_follows_leader_unless_told_to_stay() {
    simulate(async {
        let served = Served::start(3, ServeOptions::default()).await;
        let leader = served.cluster.leader().await;
        let (other, last) = (id((leader + 1) % 3), id((leader + 2) % 3));
        served.pipes.set_order(&[other, last, id(leader)]);
        let client = served.client().await;
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
        assert_eq!(served.pipes.laid(), [other, id(leader)]);
        let mut stays = options();
        stays.follow_leader = false;
        let client = served.client_with(stays).await;
        assert_eq!(remote_mark(&client, 1).await, Ok(2));
        assert_eq!(served.pipes.laid(), [other, id(leader), other]);
    });
}

/// The other nodes keep naming the leader, but the client must not keep returning to it while it is
/// at its link limit.
#[test]
fn client_refused_by_leader_uses_another_node() {
    simulate(async {
        let served =
            Served::start(3, ServeOptions { links_max: 1, ..ServeOptions::default() }).await;
        let leader = id(served.cluster.leader().await);
        let _seat = Hand::greeted(&served.pipes, leader, 1).await;
        let mut patient = options();
        patient.request_timeout = PATIENCE;
        let client = served.client_with(patient).await;
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
    });
}

#[test]
fn c3_retries_only_session_commands_and_reads() {
    simulate(async {
        let served = Served::start(3, ServeOptions::default()).await;
        let leader = served.cluster.leader().await;
        let client = served.client().await;
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
        // The leader proposes without reaching a quorum, and then the client's link is cut.
        served.network().isolate(id(leader));
        let requests = || served.serving[leader].status().requests;
        let before = requests();
        let send = |name, delivery| {
            let client = client.clone().with_timeout(PATIENCE);
            tokio::spawn(async move { client.execute_with(delivery, Op::Mark(name)).await })
        };
        let plain = send(2, Delivery::AtMostOnce);
        let once = send(4, Delivery::ExactlyOnce);
        let asker = client.clone().with_timeout(PATIENCE);
        let read = tokio::spawn(async move { asker.query(1).await });
        until("all are taken", || requests() >= before + 3).await;
        served.pipes.cut();
        let outcome = soon("an outcome", plain).await.unwrap();
        assert_eq!(outcome, Err(ClientError::Unknown(Uncertainty::LinkLost)));
        served.network().heal();
        assert_eq!(soon("an answer", read).await.unwrap(), Ok(1));
        let applied = soon("a reply", once).await.unwrap().unwrap();
        assert_eq!(applied.reply, 1);
        // The at-most-once command may or may not be applied. The session command is visible on any
        // node.
        let seen = client.read(Consistency::AtLeast(applied.slot), 4);
        assert_eq!(soon("an answer", seen).await, Ok(1));
        assert!(soon("an answer", client.query(2)).await.unwrap() <= 1);
    });
}

#[test]
fn c4_unservable_command_is_rejected_and_never_applied() {
    simulate(async {
        let served = Served::start(3, ServeOptions::default()).await;
        let leader = served.cluster.leader().await;
        let client = served.client().await.with_timeout(SOON);
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
        // The client's node has no leader, so the client tries others until its timeout.
        served.network().isolate(id(leader));
        until("a leader that gave up", || !served.cluster.node(leader).watch().borrow().is_leader)
            .await;
        let patient = client.clone().with_timeout(Duration::from_secs(20));
        assert_eq!(soon("an answer", patient.query(1)).await, Ok(1));
        served.network().heal();
        // With no node reachable, a command that was never sent is never applied.
        let doors: Vec<_> = (0..3).map(|place| served.pipes.listener(id(place))).collect();
        drop(doors);
        served.pipes.cut();
        let lost = soon("an outcome", client.execute(Op::Mark(5))).await;
        let known = [
            Err(ClientError::Rejected(Rejection::Unreachable)),
            // It was sent before the client saw the cut.
            Err(ClientError::Unknown(Uncertainty::Timeout)),
        ];
        assert!(known.contains(&lost), "{lost:?}");
        let outcome = soon("an outcome", client.execute(Op::Mark(6))).await;
        assert_eq!(outcome, Err(ClientError::Rejected(Rejection::Unreachable)));
        let again: Vec<_> =
            (0..3).map(|place| served.serve(place, ServeOptions::default())).collect();
        let patient = client.clone().with_timeout(Duration::from_secs(20));
        assert_eq!(soon("an answer", patient.query(6)).await, Ok(0));
        // The client may have tried other nodes first; those links are closed.
        until("one link", || again.iter().map(|serving| serving.status().links).sum::<u64>() == 1)
            .await;
    });
}

#[test]
fn c4_possibly_proposed_command_is_not_reported_rejected_on_retry() {
    simulate(async {
        // With two nodes, neither can commit without the other, and the client stays on the one it
        // reaches.
        let patient = Config { election_timeout: 3 * SOON, ..config() };
        let cluster = Cluster::tuned(2, patient, NodeOptions::default()).await;
        let mut served = Served::by(cluster, &ServeOptions::default());
        let leader = served.cluster.leader().await;
        let other = 1 - leader;
        drop(served.pipes.listener(id(other)));
        let client = served.client().await.with_timeout(PATIENCE);
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
        served.network().isolate(id(leader));
        let before = served.serving[leader].status().requests;
        let sent = tokio::spawn(async move { client.execute(Op::Weight(Vec::new())).await });
        until("it is taken", || served.serving[leader].status().requests > before).await;
        drop(served.pipes.listener(id(leader)));
        served.pipes.cut();
        // The only reachable node from now on cannot decode that command.
        served.cluster.nodes[other].take().unwrap().shutdown().await;
        let builder = Node::builder().storage(served.cluster.storages[other].clone());
        let builder = builder.transport(served.network().transport(id(other))).codec(Weightless);
        served.cluster.nodes[other] = Some(builder.start(Marks::default()).await.unwrap());
        let serving = served.serve(other, ServeOptions::default());
        let outcome = soon("an outcome", sent).await.unwrap();
        assert!(serving.status().requests > 0, "it was sent again");
        assert!(matches!(outcome, Err(ClientError::Unknown(_))), "{outcome:?}");
    });
}

#[test]
fn no_client_is_given_the_reply_of_another() {
    simulate(async {
        let served = Served::start(1, ServeOptions::default()).await;
        let mut clients = Vec::new();
        for count in 1..=3 {
            let client = served.client().await;
            assert_eq!(
                remote_mark(&client, 1).await,
                Ok(count),
                "each is the first of its session"
            );
            clients.push(client);
        }
    });
}

#[test]
fn a_client_changes_nodes_as_they_stop() {
    simulate(async {
        let mut served = Served::start(3, ServeOptions::default()).await;
        let leader = served.cluster.leader().await;
        let other = (leader + 1) % 3;
        served.pipes.set_order(&[id(other), id((leader + 2) % 3), id(leader)]);
        let mut stays = options();
        stays.follow_leader = false;
        let client = served.client_with(stays).await.with_timeout(Duration::from_secs(20));
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
        let marks = join_all((0..200).map(|_| client.execute(Op::Mark(1))));
        let node = served.cluster.nodes[other].take().unwrap();
        let (outcomes, _) = futures::join!(marks, node.shutdown());
        // The node finished the requests it had accepted. The rest were applied once through other
        // nodes.
        let mut replies: Vec<_> = outcomes.into_iter().map(Result::unwrap).collect();
        replies.sort_unstable();
        assert_eq!(replies, (2..=201).collect::<Vec<_>>());
        until("no link", || served.serving[other].status().links == 0).await;
    });
}

#[test]
fn connect_error_gives_reason_for_each_node() {
    simulate(async {
        let served = Served::start(3, ServeOptions::default()).await;
        let pipes = Pipes::default();
        let connect =
            |pipes: &Pipes, options| RemoteClient::<Marks>::connect(pipes.clone(), options);
        let error = soon("an outcome", connect(&pipes, options())).await.unwrap_err();
        assert_eq!(error, ConnectError::NoNodes);
        pipes.set_order(&[id(0), id(2)]);
        let error = soon("an outcome", connect(&pipes, options())).await.unwrap_err();
        let ConnectError::Unreachable(tried) = &error else { panic!("{error}") };
        assert_eq!(tried.iter().map(|(replica, _)| *replica).collect::<Vec<_>>(), [id(0), id(2)]);
        let mut none = options();
        none.requests_max = 0;
        let error = soon("an outcome", connect(&served.pipes, none)).await.unwrap_err();
        assert!(matches!(error, ConnectError::Options(_)), "{error}");
        let mut strangers = options();
        strangers.cluster = ClusterId::new(8);
        let error = soon("an outcome", connect(&served.pipes, strangers)).await.unwrap_err();
        assert!(matches!(error, ConnectError::Unreachable(_)), "{error}");
        let cut: u64 = served.serving.iter().map(|serving| serving.status().links_cut).sum();
        assert_eq!(cut, 3, "each node said that it is of another cluster");
    });
}

/// Total and concurrent commands sent while leaders are killed and links are cut.
const MARKS: u64 = 600;
const AT_ONCE: u64 = 12;

/// C3: without a session, retrying a command that was applied before its link failed would apply it
/// twice.
#[test]
#[ignore = "slow"]
fn c3_every_command_is_applied_once_while_leaders_are_killed_and_links_cut() {
    simulate(async {
        let mut served = Served::start(3, ServeOptions::default()).await;
        let client = served.client().await.with_timeout(PATIENCE * 2);
        let senders: Vec<_> = (0..AT_ONCE)
            .map(|_| {
                let client = client.clone();
                tokio::spawn(async move {
                    let mut replies = Vec::new();
                    for _ in 0..MARKS / AT_ONCE {
                        replies.push(client.execute(Op::Mark(1)).await);
                        tokio::time::sleep(Duration::from_millis(30)).await;
                    }
                    replies
                })
            })
            .collect();
        let mut kills = 0;
        while !senders.iter().all(tokio::task::JoinHandle::is_finished) {
            for _ in 0..4 {
                tokio::time::sleep(Duration::from_millis(60)).await;
                served.pipes.cut();
            }
            if kills < 4 {
                let leader = served.cluster.leader().await;
                drop(served.cluster.nodes[leader].take());
                served.cluster.start_node(leader, Marks::default()).await;
                served.serving[leader] = served.serve(leader, ServeOptions::default());
                kills += 1;
            }
        }
        let mut replies = Vec::new();
        for sender in senders {
            replies.extend(sender.await.unwrap().into_iter().map(Result::unwrap));
        }
        // Each count is the reply to exactly one command.
        replies.sort_unstable();
        assert_eq!(replies, (1..=MARKS).collect::<Vec<_>>());
        assert_eq!(soon("an answer", client.query(1)).await, Ok(MARKS));
        let links = served.pipes.laid().len();
        assert!(kills == 4 && links > 20, "{kills} kills, {links} links");
        let again: u64 =
            (0..3).map(|place| served.cluster.node(place).metrics().commands_repeated).sum();
        assert!(again > 0, "no command was retried, so the test is vacuous");
    });
}

// Tests that send raw bytes.

/// C2: an undecodable command would be chosen and stop every node at its slot.
#[test]
fn c2_undecodable_command_is_not_proposed() {
    simulate(async {
        let served = Served::start(3, ServeOptions::default()).await;
        let client = served.client().await;
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
        let mut hand = Hand::greeted(&served.pipes, id(0), 1).await;
        // An unknown variant, a missing field, trailing bytes and an invalid query.
        let wrong: [(u8, &[u8]); 4] =
            [(3, &[9]), (3, &[0]), (3, &[0, 1, 0]), (4, &[0, 0, 0, 0, 0, 0, 0, 0, 1, 1])];
        for (number, (kind, payload)) in (1..).zip(wrong) {
            hand.say(&request(kind, number, payload)).await;
            let answer = hand.frame().await;
            assert_eq!(answer[..2], [6, 8], "rejected by the codec: {answer:?}");
            assert_eq!(answer[8..16], number.to_le_bytes());
        }
        // A group whose first command is valid and whose second is not.
        let mut group = request(3, 5, &[2, 0, 0, 0, 0, 1, 1, 0, 0, 0, 9]);
        group[4 + 2] = 1;
        hand.say(&group).await;
        assert_eq!(hand.frame().await[..2], [6, 8], "rejected by the codec");
        // The link and all nodes keep working.
        hand.say(&request(3, 9, &[0, 1])).await;
        let answer = hand.frame().await;
        assert_eq!(
            (answer[0], &answer[8..16], &answer[24..]),
            (5, &9_u64.to_le_bytes()[..], &[2][..])
        );
        for place in 0..3 {
            assert_eq!(marked(&served.cluster.node(place).client(), 1).await, 2);
        }
    });
}

/// C1: a remote client could guess the id of the node's own session.
#[test]
fn c1_remote_client_cannot_use_node_session() {
    simulate(async {
        let served = Served::start(1, ServeOptions::default()).await;
        let local = served.cluster.node(0).client();
        assert_eq!(mark(&local, 1).await, Ok(1));
        let life = served.cluster.node(0).status().replica.incarnation;
        let own = 1_u64 << 48 | u64::from(life.nonce()) << 16 | u64::from(life.boot());
        let mut hand = Hand::greeted(&served.pipes, id(0), 1).await;
        // Forge the node's next request before the node sends it.
        let session = u128::from(own) << 64 | 1;
        let name =
            [&session.to_le_bytes()[..], &[2, 0, 0, 0, 0, 0, 0, 0], &[0; 8], &[0, 9]].concat();
        let mut body = vec![3, 1, 0, 0];
        body.extend_from_slice(&5000_u32.to_le_bytes());
        body.extend_from_slice(&7_u64.to_le_bytes());
        body.extend_from_slice(&name);
        hand.say(&framed(&body)).await;
        assert_eq!(hand.frame().await[..2], [6, 11], "no such session is known of clients");
        assert_eq!(mark(&local, 1).await, Ok(2));
        assert_eq!(marked(&local, 9).await, 0);
    });
}

/// C5: opening many unused sessions would evict other clients' sessions.
#[test]
fn c5_sessions_are_bounded_for_each_key() {
    simulate(async {
        let options = ServeOptions { sessions_per_minute_max: 3, ..ServeOptions::default() };
        let served = Served::start(1, options).await;
        let open = |number: u64, session: u128| {
            let mut body = vec![3, 2, 0, 0];
            body.extend_from_slice(&5000_u32.to_le_bytes());
            body.extend_from_slice(&number.to_le_bytes());
            body.extend_from_slice(&session.to_le_bytes());
            body.extend_from_slice(&60_000_u64.to_le_bytes());
            framed(&body)
        };
        for round in 0..2 {
            // A second link shares the limit.
            let mut hand = Hand::greeted(&served.pipes, id(0), 1).await;
            for number in 0..2 {
                hand.say(&open(number, 100 + u128::from(round * 2 + number))).await;
                let answer = hand.frame().await;
                let last = round * 2 + number == 3;
                assert_eq!(answer[..2], if last { [6, 2] } else { [5, 0] }, "{round} {number}");
            }
            drop(hand);
            until("no link", || served.serving[0].status().links == 0).await;
        }
        let mut other = Hand::greeted(&served.pipes, id(0), 2).await;
        other.say(&open(1, 999)).await;
        assert_eq!(other.frame().await[..2], [5, 0]);
    });
}

#[test]
fn c6_invalid_bytes_close_only_their_link_with_a_reason() {
    simulate(async {
        let served = Served::start(1, ServeOptions::default()).await;
        let client = served.client().await;
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
        let version = [&[40, 0, 0, 0][..], b"\x01PXC\x09\0", &[0; 34]].concat();
        let before: [(Vec<u8>, &str); 6] = [
            (vec![0xff; 64], "claims 4294967295 bytes"),
            ([1025_u32.to_le_bytes().as_slice(), &[0; 9]].concat(), "claims 1025 bytes"),
            (b"\x10\0\0\0GET / HTTP/1.1\r\n".to_vec(), "malformed frame"),
            (version, "version 9 is incompatible with version 3"),
            (hello(8), "another cluster"),
            (request(3, 1, &[0, 1]), "unexpected kind of frame"),
        ];
        for (bytes, words) in &before {
            let mut hand = Hand::new(&served.pipes, id(0), 1);
            hand.say(bytes).await;
            let reason = hand.ended().await;
            assert!(reason.contains(words), "{reason}, not {words}");
        }
        let after: [(Vec<u8>, &str); 6] = [
            (hello(7), "unexpected kind of frame"),
            ((2_u32 << 20).to_le_bytes().to_vec(), "claims 2097152 bytes"),
            (framed(&[]), "malformed frame"),
            (request(8, 1, &[]), "malformed frame"),
            (request(5, 1, &[]), "malformed frame"),
            (
                [request(3, 4, &[0, 1]), request(3, 4, &[0, 1])].concat(),
                "unexpected request number 4",
            ),
        ];
        for (bytes, words) in &after {
            let mut hand = Hand::greeted(&served.pipes, id(0), 1).await;
            hand.say(bytes).await;
            let reason = hand.ended().await;
            assert!(reason.contains(words), "{reason}, not {words}");
        }
        let status = served.serving[0].status();
        assert_eq!(status.links_cut, (before.len() + after.len()) as u64);
        until("the links to close", || served.serving[0].status().links == 1).await;
        assert!(remote_mark(&client, 1).await.is_ok());
    });
}

#[test]
fn c5_non_reading_client_is_throttled_then_disconnected() {
    simulate(async {
        let options = ServeOptions {
            requests_max: 8,
            answer_bytes_max: 256,
            stall_timeout: SOON,
            ..ServeOptions::default()
        };
        let served = Served::start(1, options).await;
        let client = served.client().await;
        assert_eq!(remote_mark(&client, 1).await, Ok(1));
        let before = served.serving[0].status().requests;
        let mut hand = Hand::greeted(&served.pipes, id(0), 1).await;
        // Send as much as the pipes and the node accept, without reading any reply.
        let flood: Vec<u8> = (0..20_000).flat_map(|number| linearizable(number, 1)).collect();
        let flooding = tokio::spawn(async move {
            let mut rest = &flood[..];
            while !rest.is_empty() {
                let write = std::future::poll_fn(|cx| hand.link.poll_write(cx, rest));
                match write.await {
                    Ok(count) => rest = &rest[count..],
                    Err(_) => break,
                }
            }
            hand
        });
        for count in 2..=20 {
            assert_eq!(remote_mark(&client, 1).await, Ok(count));
        }
        let mut hand = soon("the end of the flood", flooding).await.unwrap();
        assert_eq!(hand.ended().await, "the client is not reading its answers");
        let taken = served.serving[0].status().requests - before;
        // Limited by the return pipe's capacity and the node's limits.
        assert!(taken < 1000, "{taken} requests were taken");
        assert_eq!(served.cluster.node(0).metrics().requests_busy, 0);
    });
}

#[test]
fn c5_unanswered_requests_are_bounded_by_number_and_by_bytes() {
    simulate(async {
        let bounds = [
            ServeOptions { requests_max: 3, ..ServeOptions::default() },
            ServeOptions { request_bytes_max: 2001, ..ServeOptions::default() },
        ];
        for options in bounds {
            let mut served = Served::start(2, options).await;
            served.cluster.leader().await;
            // With one node down there is no quorum, so requests stay pending.
            drop(served.cluster.nodes[1].take());
            let alone = served.cluster.node(0);
            until("loneliness", || alone.watch().borrow().leader.is_none()).await;
            let mut hand = Hand::greeted(&served.pipes, id(0), 1).await;
            let weight = [&[1, 0xe5, 7][..], &[0; 997]].concat();
            for number in 0..6 {
                hand.say(&request(3, number, &weight)).await;
            }
            until("three are taken", || alone.metrics().requests_pending == 3).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert_eq!(served.serving[0].status().requests, 3, "and no more");
            assert_eq!(alone.metrics().requests_pending, 3);
        }
    });
}

/// Each remote client has its own share of a node's request limit.
#[test]
fn c5_flooding_client_leaves_capacity_for_others() {
    simulate(async {
        let few = NodeOptions { requests_max: 18, ..NodeOptions::default() };
        let mut served = Served::by(Cluster::with(2, few).await, &ServeOptions::default());
        served.cluster.leader().await;
        // With one node down there is no quorum, so requests stay pending.
        drop(served.cluster.nodes[1].take());
        let alone = served.cluster.node(0);
        until("loneliness", || alone.watch().borrow().leader.is_none()).await;
        let mut greedy = Hand::greeted(&served.pipes, id(0), 1).await;
        let mark = [0, 5];
        for number in 0..20 {
            greedy.say(&request(3, number, &mark)).await;
        }
        // One client gets at most eight ninths of the limit.
        until("its share", || served.serving[0].status().requests == 20).await;
        until("its share", || alone.metrics().requests_pending == 16).await;
        let mut modest = Hand::greeted(&served.pipes, id(0), 2).await;
        modest.say(&request(3, 1, &mark)).await;
        until("the other client's request", || alone.metrics().requests_pending == 17).await;
    });
}

#[test]
fn c5_links_are_limited_in_total_and_per_key() {
    simulate(async {
        let options =
            ServeOptions { links_max: 3, links_per_key_max: 2, ..ServeOptions::default() };
        let served = Served::start(1, options).await;
        let one = Hand::greeted(&served.pipes, id(0), 1).await;
        let _two = Hand::greeted(&served.pipes, id(0), 1).await;
        let mut more = Hand::new(&served.pipes, id(0), 1);
        assert!(more.ended().await.contains("too many links"));
        let _other = Hand::greeted(&served.pipes, id(0), 2).await;
        let mut another = Hand::new(&served.pipes, id(0), 3);
        assert!(another.ended().await.contains("too many links"));
        let status = served.serving[0].status();
        assert_eq!((status.links, status.links_refused), (3, 2));
        // Closing a link makes room for another.
        drop(one);
        until("the link to close", || served.serving[0].status().links == 2).await;
        Hand::greeted(&served.pipes, id(0), 3).await;
    });
}

#[test]
fn handshake_times_out_but_idle_link_stays_open() {
    simulate(async {
        let options = ServeOptions { greeting_timeout: 2 * SOON, ..ServeOptions::default() };
        let served = Served::start(1, options).await;
        let mut idle = Hand::greeted(&served.pipes, id(0), 1).await;
        let mut silent = Hand::new(&served.pipes, id(0), 1);
        silent.say(&hello(7)[..20]).await;
        assert_eq!(silent.ended().await, "timed out waiting for the greeting");
        idle.say(&linearizable(1, 3)).await;
        assert_eq!(idle.frame().await[0], 5);
    });
}

#[test]
fn serving_ends_with_the_node_and_when_it_is_dropped() {
    simulate(async {
        let mut served = Served::start(1, ServeOptions::default()).await;
        let mut hand = Hand::greeted(&served.pipes, id(0), 1).await;
        drop(served.serving.pop());
        let mut buffer = [0; 64];
        assert_eq!(hand.read(&mut buffer).await, 0);
        // The server closes its links first, and its listener afterwards.
        until("the listener to close", || served.pipes.lay(id(0), None).is_err()).await;
        let serving = served.serve(0, ServeOptions::default());
        let mut hand = Hand::greeted(&served.pipes, id(0), 1).await;
        assert_eq!(mark(&served.cluster.node(0).client(), 1).await, Ok(1));
        let node = served.cluster.nodes[0].take().unwrap();
        soon("the node to stop", node.shutdown()).await;
        assert_eq!(hand.ended().await, "the node has stopped");
        until("no link", || serving.status().links == 0).await;
        let nobody = ServeOptions { links_max: 0, ..ServeOptions::default() };
        let served = Served::start(1, ServeOptions::default()).await;
        let refused = served.cluster.node(0).serve(served.pipes.listener(id(0)), nobody);
        assert_eq!(refused.unwrap_err().to_string(), "option links_max must be above zero");
    });
}

/// The rules, verbatim. They are tested in this file, in the QUIC transport's `clients` tests and
/// in the unit tests of `src/low_level/remote`. The last two are tested in `tests/service/clients/rights.rs`.
const RULES: [&str; 8] = [
    "**C1** A remote client can request only what a client in the node's process can, and only in \
     its own sessions. Its key gives no access to a replica link, and a client port serves no \
     replicas.",
    "**C2** A node proposes a remote client's command only after its codec has decoded it.",
    "**C3** A remote client retries a command that may have been proposed only in the same \
     session and with the same number. It may freely retry reads, and commands that certainly \
     were not proposed.",
    "**C4** A remote client reports a command as rejected only if no attempt can have been \
     proposed: the command was never sent, or every node that it was sent to rejected it.",
    "**C5** The number of links is limited, in total and per key. So are a link's unanswered \
     requests, in number and in bytes, the responses that its client has not read, and the \
     sessions that a key opens per minute. A link that is over its limits is not read; other \
     links still are.",
    "**C6** Bytes that this page does not allow close their link, with a reason, and affect \
     nothing else.",
    "**C7** The node that has a client's link checks each request against the client's \
     [rights](../security.md#names-and-rights) before it executes or routes it, and refuses what it \
     cannot decode.",
    "**C8** A node with a screening function replaces a named client's session ids:",
];

#[test]
fn quoted_rules_match_document() {
    let document = include_str!("../../../docs/formats/client.md");
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let document = words(document);
    for (number, rule) in (1..).zip(RULES) {
        assert!(document.contains(&words(rule)), "{rule}");
        assert!(rule.starts_with(&format!("**C{number}**")), "{rule}");
    }
    assert!(!document.contains("**C9**"), "every rule is listed");
}
