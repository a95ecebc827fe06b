//! Leader tasks, operations from followers, streams and remote clients.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, RequestNumber};
use paxos_core::membership::Change;
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::simulate;
use super::support::nodes::{Site, Words, Words3, count, has_voters, say};
use crate::app::Query;
use crate::service::{AppNode, Health, OperationError, connect};
use crate::types::request::SessionRequest;

/// Returns the leader, then the followers.
async fn by_role(nodes: &Words3) -> Words3 {
    let leader = eventually("a leader", async || nodes[0].leader()).await;
    let mut nodes = nodes.clone();
    nodes.sort_by_key(|node| node.id() != Some(leader));
    nodes
}

/// Reports when it is dropped.
struct Cancelled(mpsc::UnboundedSender<u64>, u64);

impl Drop for Cancelled {
    fn drop(&mut self) {
        let _ = self.0.send(self.1);
    }
}

#[test]
fn leader_task_moves_with_the_leadership_under_a_rising_token() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        let (start, mut started) = mpsc::unbounded_channel();
        let (end, mut ended) = mpsc::unbounded_channel();
        for node in &nodes {
            let id = node.id();
            let start = start.clone();
            let end = end.clone();
            node.while_leading(move |leading| {
                start.send((id, leading.token())).unwrap();
                let cancelled = Cancelled(end.clone(), leading.token());
                async move {
                    let _cancelled = cancelled;
                    core::future::pending::<()>().await;
                }
            });
        }

        let (first, token) = timeout(PATIENCE, started.recv()).await.unwrap().unwrap();
        let followers: Vec<_> = nodes.iter().filter(|node| node.id() != first).collect();
        let ballot = followers[0].transfer(followers[1].id()).await.unwrap();
        assert_eq!(Some(ballot.leader()), followers[1].id());
        assert_eq!(timeout(PATIENCE, ended.recv()).await.unwrap(), Some(token));

        let (second, next) = timeout(PATIENCE, started.recv()).await.unwrap().unwrap();
        assert!(second == followers[1].id() && next > token);
        followers[1].shutdown().await.unwrap();
        assert_eq!(timeout(PATIENCE, ended.recv()).await.unwrap(), Some(next));
        assert!(matches!(followers[1].health(), Health::Stopped(_)));
    });
}

#[test]
fn follower_removes_the_leader_and_then_itself() {
    simulate(async {
        let site = Site::new().await;
        let [leader, follower, last] = by_role(&site.founded().await).await;
        let unknown = follower.reconfigure(Change::Remove(ReplicaId::new(9))).await;
        assert_eq!(unknown, Err(OperationError::Refused("replica 9 is not a member".into())));

        for removed in [&leader, &follower] {
            follower.reconfigure(Change::Remove(removed.id().unwrap())).await.unwrap();
            let error = timeout(PATIENCE, removed.stopped()).await.unwrap().to_string();
            assert!(error.contains("removed from the cluster"), "{error}");
        }

        has_voters(&last, &[last.id().unwrap().number()]).await;
        assert_eq!(count(&last, "first").await, 1);
    });
}

#[derive(Deserialize, Serialize)]
struct Count(String);

impl Query<Words> for Count {
    type Answer = u64;

    fn answer(self, words: &Words) -> u64 {
        words.0.get(&self.0).copied().unwrap_or_default()
    }
}

#[test]
fn remote_client_follows_the_cluster_to_addresses_that_it_was_never_given() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        let mut settings = site.listing(0, &[0]);
        settings.dir = None;
        let client = connect::<Words>(settings).await.unwrap().with_timeout(PATIENCE);
        let session = client.open_session(Duration::from_secs(600)).await.unwrap();
        let first = RequestNumber::new(1);
        let request = SessionRequest { session, request: first, acknowledged_below: first };
        assert_eq!(client.execute_in_session(request, "once".into()).await.unwrap().reply, 1);

        let later: AppNode<Words> = site.open_ready(3).await;
        later.serve_queries::<Count>();
        let mut commands = later.commands().await.unwrap();
        for node in &nodes {
            later.reconfigure(Change::Remove(node.id().unwrap())).await.unwrap();
            timeout(PATIENCE, node.stopped()).await.unwrap();
            assert!(client.execute("moving".into()).await.is_ok());
        }
        assert_eq!(client.execute_in_session(request, "once".into()).await.unwrap().reply, 1);
        assert_eq!(client.query(Count("moving".into())).await, Ok(3));
        client.close_session(session).await.unwrap();

        say(&later, "last").await;
        for expected in ["moving", "moving", "moving", "last"] {
            assert_eq!(commands.next().await.unwrap().command, expected);
        }
    });
}

#[test]
fn node_client_and_group_take_the_same_calls() {
    macro_rules! count_with {
        ($handle:expr, $word:literal) => {
            let handle = $handle.with_timeout(PATIENCE);
            let count = || Count($word.into());
            let mut token = crate::SessionToken::new();
            let mut counts = handle.query_changes(count());
            assert_eq!(counts.next().await, Ok(0));

            assert_eq!(handle.execute_with_token(&mut token, $word.into()).await, Ok(1));
            assert_eq!(handle.query_with_token(&mut token, count()).await, Ok(1));
            assert_eq!(counts.next().await, Ok(1));

            let slot = handle.execute_at($word.into()).await.unwrap().slot;
            assert_eq!(handle.query_with(crate::Consistency::AtLeast(slot), count()).await, Ok(2));
            assert_eq!(handle.execute_all(vec![$word.into(); 2]).await, Ok(vec![3, 4]));
            assert_eq!(handle.query(count()).await, Ok(4));
            assert_eq!(handle.query_until(count(), Some).await, Ok(4));
        };
    }

    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        nodes.iter().for_each(AppNode::serve_queries::<Count>);
        let client = connect::<Words>(site.listing(0, &[0])).await.unwrap();

        count_with!(nodes[0].clone(), "node");
        count_with!(nodes[1].group(), "group");
        count_with!(client, "client");
    });
}
