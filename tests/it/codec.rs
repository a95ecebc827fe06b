//! Commands, replies, queries and answers arrive as sent or are refused, on whole nodes.

use paxos::storage::MemoryStorage;
use paxos::{
    Batch, Bytes, ClientError, ClusterId, CodecError, CommandCodec, Encoded, MemoryNetwork, Node,
    Postcard, Rejection, RemoteClient, RemoteOptions, RequestNumber, ServeOptions, Serving,
    SessionId, SessionRequest, Slot, StateMachine, async_trait,
};
use serde::{Deserialize, Serialize};

use crate::support::remote_link::Pipes;
use crate::support::{PATIENCE, config, id, simulate, soon, storage};

#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
struct Put {
    #[serde(skip_serializing_if = "Option::is_none")]
    expect: Option<u64>,
    flags: u32,
    value: Vec<u8>,
}

/// Without `expect`, postcard decodes this as `(Some(4), 9, "hi")`.
fn put(expect: Option<u64>) -> Op {
    Op::Put(Put { expect, flags: 1, value: vec![9, 2, b'h', b'i'] })
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum Op {
    Count(u64),
    Not(Box<Op>),
    Put(Put),
    /// Is answered with `put(None)`.
    Fetch,
    /// Is answered with a value of this depth.
    Nest(u64),
}

fn nested(depth: u64) -> Op {
    (0..depth).fold(Op::Count(0), |inner, _| Op::Not(inner.into()))
}

/// Recurses as an interpreter would, with frames large enough to overflow 2 MiB at 12,000 levels.
fn depth(op: &Op) -> u64 {
    let frame = std::hint::black_box([0_u64; 32]);
    if let Op::Not(inner) = op { 1 + depth(inner) + std::hint::black_box(&frame)[0] } else { 0 }
}

/// Echoes commands and queries, and sums the depths of the commands.
#[derive(Default)]
struct Echo(u64);

fn respond(op: Op, total: u64) -> Op {
    match op {
        Op::Count(_) | Op::Not(_) => Op::Count(total),
        Op::Put(_) => op,
        Op::Fetch => put(None),
        Op::Nest(depth) => nested(depth),
    }
}

#[async_trait]
impl StateMachine for Echo {
    type Command = Op;
    type Reply = Op;
    type Query = Op;
    type Answer = Op;

    async fn apply(&mut self, batch: Batch<Op>) -> Vec<Op> {
        let apply = |op| {
            self.0 += depth(&op);
            respond(op, self.0)
        };
        batch.commands.into_iter().map(apply).collect()
    }

    async fn query(&self, query: Op) -> Op {
        respond(query, self.0)
    }
}

/// Encodes `Count(n)` as a command of depth `n`, unchecked, as a client without a limit would.
struct Unchecked;

impl CommandCodec<Op> for Unchecked {
    fn encode(&self, command: &Op) -> Result<Bytes, CodecError> {
        let Op::Count(depth) = command else { return Postcard.encode(command) };
        Ok([vec![1; *depth as usize], vec![0, 0]].concat().into())
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<Op, CodecError> {
        Postcard.decode(bytes)
    }

    fn check(&self, _: Encoded<'_>) -> Result<(), CodecError> {
        Ok(())
    }
}

async fn start(disk: MemoryStorage, codec: impl CommandCodec<Op>) -> Node<Echo> {
    let transport = MemoryNetwork::new().transport(id(0));
    let builder = Node::builder().storage(disk).transport(transport).config(config());
    builder.codec(codec).start(Echo::default()).await.unwrap()
}

async fn connect(node: &Node<Echo>, codec: impl CommandCodec<Op>) -> (RemoteClient<Echo>, Serving) {
    let pipes = Pipes::default();
    let serving = node.serve(pipes.listener(id(0)), ServeOptions::default()).unwrap();
    let client = RemoteClient::connect_with(pipes, RemoteOptions::new(ClusterId::new(7)), codec);
    (soon("a link", client).await.unwrap().with_timeout(PATIENCE), serving)
}

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(outcome: Result<T, ClientError>, cause: &str) {
    match outcome {
        Err(ClientError::Rejected(Rejection::Codec(why) | Rejection::Answer(why))) => {
            assert!(why.contains(cause), "{why}");
        }
        other => panic!("not rejected by the codec: {other:?}"),
    }
}

#[test]
fn a_value_with_an_omitted_field_is_never_delivered_as_another() {
    simulate(async {
        let node = start(storage(0, 1), Postcard).await;
        let local = node.client().with_timeout(PATIENCE);
        let (remote, _serving) = connect(&node, Postcard).await;
        assert_rejected(local.execute(put(None)).await, "`expect`");
        assert_rejected(local.execute_all(vec![put(Some(1)), put(None)]).await, "`expect`");
        assert_rejected(remote.execute(put(None)).await, "`expect`");
        assert_rejected(remote.execute_all(vec![put(Some(1)), put(None)]).await, "`expect`");
        assert_rejected(remote.query(put(None)).await, "`expect`");
        assert_rejected(remote.query(Op::Fetch).await, "`expect`");
        assert_eq!(node.metrics().commands_applied, 0);
        assert_eq!(local.execute(put(Some(1))).await, Ok(put(Some(1))));
        assert_eq!(remote.execute(put(Some(1))).await, Ok(put(Some(1))));
        assert_eq!(remote.query(put(Some(1))).await, Ok(put(Some(1))));
        let reply = remote.execute(Op::Fetch).await;
        assert!(matches!(reply, Err(ClientError::ReplyNotKept { .. })), "{reply:?}");

        // A local client gets the reply itself, but a retry would get it from the session table.
        let (session, request) = (SessionId::new(77), RequestNumber::new(1));
        local.open_session(session, PATIENCE * 100).await.unwrap();
        let name = SessionRequest { session, request, acknowledged_below: request };
        assert_eq!(local.execute_in_session(name, Op::Fetch).await.unwrap().reply, put(None));
        let again = local.execute_in_session(name, Op::Fetch).await;
        assert!(matches!(again, Err(ClientError::ReplyNotKept { .. })), "{again:?}");
    });
}

#[test]
fn a_node_refuses_deep_values_from_a_client_that_does_not_check() {
    simulate(async {
        // A codec that wraps `Postcard` inherits its limit.
        let node = start(storage(0, 1), Unchecked).await;
        let (remote, _serving) = connect(&node, Unchecked).await;
        for depth in [1025, 12_000, 500_000] {
            assert_rejected(remote.execute(Op::Count(depth)).await, "limit of 1024 levels");
            let group = vec![Op::Count(1), Op::Count(depth)];
            assert_rejected(remote.execute_all(group).await, "limit of 1024 levels");
        }
        assert_eq!(remote.execute(Op::Count(500)).await, Ok(Op::Count(500)));
    });
}

#[test]
fn the_nesting_limit_is_configurable_and_spares_the_log() {
    simulate(async {
        let disk = storage(0, 1);
        let node = start(disk.clone(), Postcard).await;
        let local = node.client().with_timeout(PATIENCE);
        assert_rejected(local.execute(nested(1025)).await, "limit of 1024 levels");
        assert_eq!(local.execute(nested(100)).await, Ok(Op::Count(100)));
        node.shutdown().await;

        let node = start(disk, Postcard::with_nesting_max(8)).await;
        let local = node.client().with_timeout(PATIENCE);
        assert_rejected(local.execute(nested(8)).await, "limit of 8 levels");
        assert_eq!(local.execute(nested(7)).await, Ok(Op::Count(107)));
        let (remote, _serving) = connect(&node, Postcard).await;
        assert_rejected(remote.execute(nested(8)).await, "limit of 8 levels");
        assert_rejected(remote.query(nested(8)).await, "limit of 8 levels");
        assert_rejected(remote.query(Op::Nest(8)).await, "limit of 8 levels");
        let reply = remote.execute(Op::Nest(8)).await;
        assert!(matches!(reply, Err(ClientError::ReplyNotKept { .. })), "{reply:?}");
        let (strict, _serving) = connect(&node, Postcard::with_nesting_max(4)).await;
        assert_rejected(strict.query(nested(4)).await, "limit of 4 levels");
        assert_rejected(strict.query(Op::Nest(4)).await, "limit of 4 levels");
    });
}

/// A simulated process has no thread with a larger stack.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_in_the_log_that_overflows_a_worker_stack_is_applied_and_replayed() {
    let disk = storage(0, 1);
    let node = start(disk.clone(), Unchecked).await;
    let reply = node.client().with_timeout(PATIENCE).execute(Op::Count(12_000)).await;
    assert_eq!(reply, Ok(Op::Count(12_000)));
    node.shutdown().await;

    let node = start(disk, Postcard).await;
    let reply = node.client().with_timeout(PATIENCE).execute(nested(1)).await;
    assert_eq!(reply, Ok(Op::Count(12_001)));
    let (mut stream, last) = (node.applied_from(Slot::FIRST), node.status().replica.applied);
    while soon("a slot", stream.next()).await.unwrap().slot() < last {}
}
