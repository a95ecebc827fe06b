//! Tests of the failures that stop a node and of the reasons it reports.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use paxos::storage::MemoryStorage;
use paxos::{
    Builder, ClientError, CodecError, CommandCodec, Config, Encoded, MemoryNetwork, Node,
    NodeOptions, Postcard, Rejection, StartError, StopReason, Uncertainty,
};

use crate::support::{
    Cluster, Marks, Op, TRAP_NAME, config, id, mark, simulate, soon, storage, until,
};

fn builder(network: &MemoryNetwork, storage: &MemoryStorage) -> Builder<Marks> {
    Node::builder().storage(storage.clone()).transport(network.transport(id(0))).config(config())
}

#[test]
fn a_panic_in_apply_stops_the_nodes_that_apply_it_and_names_the_slot() {
    simulate(async {
        let cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        let client = cluster.node(leader).client();
        assert_eq!(soon("a reply", client.execute(Op::Mark(1))).await, Ok(1));
        let outcome = soon("an answer", client.execute(Op::Trap)).await;
        assert_eq!(outcome, Err(ClientError::Unknown(Uncertainty::Stopped)));
        // The other two recover the command and choose it again. The first to apply it stops, which may
        // leave the last one without a quorum to learn from.
        let stopped = |place: &usize| cluster.node(*place).status().stopped.is_some();
        until("two nodes to stop", || (0..3).filter(stopped).count() >= 2).await;
        let mut slots = Vec::new();
        for place in (0..3).filter(stopped) {
            let reason = soon("the node to stop", cluster.node(place).stopped()).await;
            let StopReason::Apply { slot, what } = &reason else {
                panic!("stopped for another reason: {reason}");
            };
            assert!(what.contains("deliberate panic from Op::Trap"));
            assert!(reason.to_string().contains(&slot.to_string()));
            slots.push(*slot);
        }
        assert!(slots.iter().all(|slot| *slot == slots[0]), "{slots:?}");
    });
}

#[test]
fn replies_that_do_not_match_the_commands_stop_the_node() {
    simulate(async {
        let cluster = Cluster::start(1).await;
        let client = cluster.node(0).client();
        let outcome = soon("an answer", client.execute(Op::Mute)).await;
        assert_eq!(outcome, Err(ClientError::Unknown(Uncertainty::Stopped)));
        let reason = soon("the node to stop", cluster.node(0).stopped()).await;
        assert!(reason.to_string().contains("0 replies to 1 commands"));
    });
}

#[test]
fn a_failed_write_stops_the_node_and_nothing_is_acknowledged() {
    simulate(async {
        let mut cluster = Cluster::start(1).await;
        let client = cluster.node(0).client();
        assert_eq!(soon("a reply", client.execute(Op::Mark(1))).await, Ok(1));
        cluster.storages[0].lose_next(0);
        let outcome = soon("an answer", client.execute(Op::Mark(1))).await;
        // One of the node's own writes may fail before it accepts the command.
        let refused = Err(ClientError::Rejected(Rejection::Stopped));
        assert!(
            outcome == Err(ClientError::Unknown(Uncertainty::Stopped)) || outcome == refused,
            "{outcome:?}"
        );
        let reason = soon("the node to stop", cluster.node(0).stopped()).await;
        assert!(matches!(reason, StopReason::Storage(_)), "{reason}");
        assert!(reason.to_string().starts_with("storage failed: "));
        // After a restart the command is not there.
        cluster.nodes[0] = None;
        cluster.start_node(0, Marks::default()).await;
        assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(2));
    });
}

async fn alone(machine: Marks) -> Node<Marks> {
    builder(&MemoryNetwork::new(), &storage(0, 1)).start(machine).await.unwrap()
}

/// The node must not keep leading after its apply task has died.
#[test]
fn a_panic_outside_apply_stops_the_node_as_well() {
    simulate(async {
        let machine = Marks::default();
        machine.kept.panics_on_skip.store(true, Ordering::SeqCst);
        let node = alone(machine).await;
        let watch = node.watch();
        // The first command opens a session, which the state machine sees as a skipped slot.
        let outcome = soon("an answer", node.client().execute(Op::Mark(1))).await;
        assert!(outcome.is_err(), "{outcome:?}");
        let reason = soon("the node to stop", node.stopped()).await;
        assert!(
            matches!(&reason, StopReason::Panicked(what) if what.contains("no place")),
            "{reason}"
        );
        assert!(!watch.borrow().is_leader, "a stopped node is not the leader");
    });
}

/// Otherwise a client that retried the query would stop one node after another.
#[test]
fn query_panic_is_returned_to_caller_and_node_continues() {
    simulate(async {
        let node = alone(Marks::default()).await;
        let client = node.client();
        let refused = soon("an answer", client.query(TRAP_NAME)).await;
        let Err(ClientError::Rejected(Rejection::Answer(what))) = refused else {
            panic!("{refused:?}")
        };
        assert!(what.contains("no such question"), "{what}");
        assert_eq!(soon("an answer", client.query(1)).await, Ok(0));
        assert_eq!(soon("a reply", client.execute(Op::Mark(1))).await, Ok(1));
    });
}

/// A codec that encodes like postcard but fails to decode.
struct Newer;

impl CommandCodec<Op> for Newer {
    fn encode(&self, command: &Op) -> Result<Bytes, CodecError> {
        match command {
            Op::Trap => Err(CodecError("traps are not for this codec".to_owned())),
            Op::Mark(_) | Op::Place | Op::Weight(_) | Op::Mute | Op::Block(_) | Op::Hold => {
                CommandCodec::<Op>::encode(&Postcard, command)
            }
        }
    }

    fn decode(&self, _: Encoded<'_>) -> Result<Op, CodecError> {
        Err(CodecError("unheard of".to_owned()))
    }

    /// Passes, as it would on the newer release that encoded the command.
    fn check(&self, _: Encoded<'_>) -> Result<(), CodecError> {
        Ok(())
    }
}

#[test]
fn a_command_that_does_not_decode_stops_the_node() {
    simulate(async {
        let network = MemoryNetwork::new();
        let storage = storage(0, 1);
        let builder = builder(&network, &storage).codec(Newer);
        let node = builder.start(Marks::default()).await.unwrap();
        let refused = node.client().execute(Op::Trap).await;
        assert!(matches!(refused, Err(ClientError::Rejected(_))), "{refused:?}");
        let outcome = soon("an answer", node.client().execute(Op::Mark(1))).await;
        assert_eq!(outcome, Err(ClientError::Unknown(Uncertainty::Stopped)));
        let reason = soon("the node to stop", node.stopped()).await;
        assert!(matches!(reason, StopReason::Undecodable { .. }), "{reason}");
        assert!(reason.to_string().contains("unheard of"));
    });
}

#[test]
fn wiped_directory_is_refused_by_peers() {
    simulate(async {
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        let place = (leader + 1) % 3;
        let client = cluster.node(leader).client();
        assert_eq!(soon("a reply", client.execute(Op::Mark(1))).await, Ok(1));
        let node = cluster.nodes[place].take().unwrap();
        soon("the node to stop", node.shutdown()).await;
        cluster.storages[place] = storage(place, 3);
        cluster.start_node(place, Marks::default()).await;
        let reason = soon("the node to stop", cluster.node(place).stopped()).await;
        assert!(matches!(reason, StopReason::Halt(_)), "{reason}");
        assert!(reason.to_string().contains("wiped"), "{reason}");
    });
}

#[test]
fn failed_start_reports_reason() {
    simulate(async {
        let network = MemoryNetwork::new();
        let storage = storage(0, 1);
        let start = |builder: Builder<Marks>| async { builder.start(Marks::default()).await };
        let error = start(Node::builder()).await.unwrap_err();
        assert!(matches!(error, StartError::Missing("storage")), "{error}");
        let error = start(Node::builder().storage(storage.clone())).await.unwrap_err();
        assert!(matches!(error, StartError::Missing("transport")), "{error}");
        let options = NodeOptions { requests_max: 0, ..NodeOptions::default() };
        let error = start(builder(&network, &storage).options(options)).await.unwrap_err();
        assert!(matches!(error, StartError::Options("requests_max")), "{error}");
        let hasty = Config::default().election_timeout;
        let unfit = [
            (NodeOptions { request_timeout: hasty, ..NodeOptions::default() }, "request_timeout"),
            (
                NodeOptions { backoff_max: Duration::from_millis(4), ..NodeOptions::default() },
                "backoff_min",
            ),
        ];
        for (options, names) in unfit {
            let error =
                start(builder(&network, &storage).config(Config::default()).options(options));
            let error = error.await.unwrap_err();
            assert!(matches!(error, StartError::Unfit(why) if why.contains(names)), "{error}");
        }
        let config = Config { heartbeat_interval: Duration::from_secs(9), ..Config::default() };
        let error = start(builder(&network, &storage).config(config)).await.unwrap_err();
        assert!(error.to_string().contains("heartbeat_interval"), "{error}");
        let other = Node::builder().storage(storage.clone()).transport(network.transport(id(1)));
        let error = start(other).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "the storage belongs to replica 1 but the transport to replica 2; they must match"
        );
    });
}

/// The committed prefix is normally persisted along with other writes. Without a final write at
/// shutdown, a restarted node would have to ask its peers about slots that it already has.
#[test]
fn clean_shutdown_persists_committed_prefix() {
    simulate(async {
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        for name in 0..5 {
            assert_eq!(mark(&cluster.node(leader).client(), name).await, Ok(1));
        }
        let follower = (leader + 1) % 3;
        let committed = |cluster: &Cluster, place| cluster.node(place).status().replica.committed;
        // The leader's status may be a heartbeat old, and name a slot that a later write has recorded.
        let last = cluster.node(leader).client().execute_at(Op::Mark(5)).await.unwrap().slot;
        until("the follower to know", || committed(&cluster, follower) >= last).await;
        let node = cluster.nodes[follower].take().unwrap();
        assert!(matches!(soon("the node to stop", node.shutdown()).await, StopReason::Shutdown));
        // Restart it with no peers running.
        cluster.nodes.fill_with(|| None);
        cluster.start_node(follower, Marks::default()).await;
        assert!(committed(&cluster, follower) >= last, "without asking");
        until("it to be applied", || cluster.node(follower).status().replica.applied >= last).await;
    });
}
