//! What a node answers to the requests of an earlier release's client.

use core::time::Duration;

use futures::FutureExt;
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, RequestNumber, SessionId};
use paxos_storage::MemoryStorage;

use crate::app::Replicated;
use crate::low_level::remote::server::executor::{Executor, NodeExecutor, Requester};
use crate::low_level::remote::wire::{Operation, Request};
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::wire::payload::Payload;
use crate::{
    App, ClientError, Context, Format, Membership, MemoryNetwork, Node, NodeOptions, Rejection,
    SessionRequest,
};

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
    let format =
        Format { cluster: ClusterId::new(1), group: GroupId::default(), replica, membership };
    let builder = Node::builder().options(NodeOptions { requests_max: 1, ..Default::default() });
    let builder = builder.transport(MemoryNetwork::new().transport(replica));
    let builder = builder.storage(MemoryStorage::formatted(format));
    let node = builder.start(Replicated::new(Idle)).await.unwrap();
    node.client().execute(()).await.unwrap();

    let executor = NodeExecutor::new(&node, None);
    let requester = Requester { bucket: ClientBucket::default(), removes_defaults: true };
    node.shared().admission.admit_retry(requester.bucket);
    let timeout = Duration::from_secs(60);
    let first = RequestNumber::new(1);
    let name =
        SessionRequest { session: SessionId::new(1), request: first, acknowledged_below: first };

    for (is_held, patience, expected) in [
        (true, None, Rejection::NoLeader),
        (true, Some(timeout), Rejection::Busy),
        (false, None, Rejection::Busy),
    ] {
        // The driver cannot undo this, because nothing yields before the answer.
        node.shared().set_held_by_work(is_held);
        let operation = Operation::Command(Some(name), Payload::default());
        let request = Request { number: 1, timeout, patience, group: None, operation };
        let outcome = executor.execute(request, requester).now_or_never();
        assert_eq!(outcome, Some(Err(ClientError::Rejected(expected))));
    }
}
