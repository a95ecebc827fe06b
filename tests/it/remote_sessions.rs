//! Tests of caller-managed sessions through remote clients.

use std::time::Duration;

use paxos::{
    ClientError, ClusterId, Rejection, RemoteClient, RemoteOptions, RequestNumber, ServeOptions,
    Serving, SessionId, SessionRequest,
};

use crate::support::remote_link::Pipes;
use crate::support::{Cluster, Marks, Op, PATIENCE, id, marked, simulate, soon};

const TTL: Duration = Duration::from_secs(600);

/// Serves one node, and connects a client to that node only.
async fn connect(cluster: &Cluster, place: usize) -> (RemoteClient<Marks>, Serving) {
    let pipes = Pipes::default();
    let serving = cluster.node(place).serve(pipes.listener(id(place)), ServeOptions::default());
    let connecting = RemoteClient::connect(pipes, RemoteOptions::new(ClusterId::new(7)));
    (soon("a link", connecting).await.unwrap().with_timeout(PATIENCE), serving.unwrap())
}

fn name(session: SessionId, request: u64) -> SessionRequest {
    let (request, acknowledged_below) = (RequestNumber::new(request), RequestNumber::new(0));
    SessionRequest { session, request, acknowledged_below }
}

#[test]
fn request_is_applied_once_through_any_client_until_its_session_is_closed() {
    simulate(async {
        let cluster = Cluster::start(3).await;
        cluster.leader().await;
        let (first, _serving) = connect(&cluster, 0).await;
        let (second, _serving) = connect(&cluster, 1).await;
        let (local, session) = (cluster.node(2).client(), first.new_session_id());
        assert_ne!(session, first.new_session_id());
        let unknown = Err(ClientError::Rejected(Rejection::SessionUnknown));
        assert_eq!(first.execute_in_session(name(session, 1), Op::Mark(1)).await, unknown);

        let opened = first.open_session(session, TTL).await.unwrap();
        for client in [&first, &second] {
            let single = client.execute_in_session(name(session, 1), Op::Mark(1)).await.unwrap();
            assert!(single.slot > opened);
            assert_eq!(single.reply, 1);
            let group = client.execute_all_in_session(name(session, 2), vec![Op::Mark(1); 2]).await;
            assert_eq!(group.unwrap().reply, [2, 3]);
            let empty = client.execute_all_in_session(name(session, 3), Vec::new()).await;
            assert_eq!(empty.unwrap().reply.len(), 0);
        }
        assert_eq!(local.execute_in_session(name(session, 1), Op::Mark(1)).await.unwrap().reply, 1);

        assert!(second.close_session(session).await.unwrap() > opened);
        assert_eq!(first.execute_in_session(name(session, 4), Op::Mark(1)).await, unknown);
        assert_eq!(marked(&local, 1).await, 3);
    });
}

#[test]
fn id_that_the_node_would_truncate_is_refused() {
    simulate(async {
        let cluster = Cluster::start(1).await;
        cluster.leader().await;
        let (client, _serving) = connect(&cluster, 0).await;
        let (session, alias) = (SessionId::new(u128::MAX >> 16), SessionId::new(u128::MAX >> 15));
        client.open_session(session, TTL).await.unwrap();
        let refusals = [
            client.open_session(alias, TTL).await.err(),
            client.execute_in_session(name(alias, 1), Op::Mark(1)).await.err(),
            client.execute_all_in_session(name(alias, 1), vec![Op::Mark(1)]).await.err(),
            client.close_session(alias).await.err(),
        ];
        for refusal in refusals {
            assert_eq!(refusal, Some(ClientError::Rejected(Rejection::ReservedSessionId)));
        }
        assert_eq!(
            client.execute_in_session(name(session, 1), Op::Mark(1)).await.unwrap().reply,
            1
        );
    });
}
