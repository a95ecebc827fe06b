//! Tests of what a node answers to an encoded request.

use futures::FutureExt;
use paxos_storage::MemoryStorage;

use super::*;
use crate::app::Replicated;
use crate::low_level::remote::server::executor::{Executor, NodeExecutor, Requester};
use crate::runtime::pipeline::admission::ClientBucket;
use crate::{App, Context, Format, Membership, MemoryNetwork, Node, NodeOptions};

#[derive(serde::Deserialize, serde::Serialize)]
struct Idle;

impl App for Idle {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: &Context, (): ()) {}
}

#[tokio::test]
async fn older_client_is_made_to_try_again_if_slow_work_has_filled_the_node() {
    let replica = ReplicaId::new(1);
    let membership = Membership::voters_only([replica]).unwrap();
    let format = Format { cluster: CLUSTER, group: GroupId::default(), replica, membership };
    let builder = Node::builder().options(NodeOptions { requests_max: 1, ..Default::default() });
    let builder = builder.transport(MemoryNetwork::new().transport(replica));
    let builder = builder.storage(MemoryStorage::formatted(format));
    let node = builder.start(Replicated::new(Idle)).await.unwrap();
    node.client().execute(()).await.unwrap();

    let executor = NodeExecutor::new(&node, None);
    let requester = Requester { bucket: ClientBucket::default(), removes_defaults: true };
    node.shared().admission.admit_retry(requester.bucket);
    let timeout = Duration::from_secs(60);

    for (is_held, patience, expected) in [
        (true, None, Rejection::NoLeader),
        (true, Some(timeout), Rejection::Busy),
        (false, None, Rejection::Busy),
    ] {
        // The driver cannot undo this, because nothing yields before the answer.
        node.shared().set_held_by_work(is_held);
        let name = name(SessionId::new(1), 1, 1);
        let operation = Operation::Command(Some(name), Payload::default());
        let request = Request { number: 1, timeout, patience, group: None, operation };
        let outcome = executor.execute(request, requester).now_or_never();
        assert_eq!(outcome, Some(Err(ClientError::Rejected(expected))));
    }
}
