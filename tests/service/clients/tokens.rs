//! Session consistency through tokens.

use std::time::Duration;

use paxos::sim::simulate;
use paxos::{ClientError, GroupId, Rejection, SessionToken, TokenError};
use testkit::eventually;

use crate::support::counters::{
    Counter, Total, next, patient_cluster, sparse_hosts, start_counters,
};
use crate::support::operator::Operator;

fn refused(error: TokenError) -> Result<u64, ClientError> {
    Err(ClientError::Rejected(Rejection::Token(error)))
}

#[test]
fn lone_node_serves_exactly_the_tokens_that_it_has_caught_up_with() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = start_counters(&cluster).await;
        cluster.stop(2).await;
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
        let total = |counter: &Counter| counter.0;

        let mut tokens: [SessionToken; 4] = Default::default();
        nodes[0].execute_with_token(&mut tokens[0], 1).await.unwrap();
        client.execute_with_token(&mut tokens[1], 5).await.unwrap();
        for node in &nodes[..2] {
            assert_eq!(node.read_with_token(&mut tokens[1].clone(), total).await, Ok(6));
        }
        assert_eq!(nodes[0].read_with_token(&mut tokens[2], total).await, Ok(6));
        assert_eq!(client.query_with_token(&mut tokens[3], Total).await, Ok(6));

        // Without a quorum, no read that needs a message can succeed.
        cluster.stop(1).await;
        assert_eq!(nodes[0].read_with_token(&mut tokens[1].clone(), total).await, Ok(6));

        cluster.stop(0).await;
        let lagging = cluster.open(2, Counter(0)).await.unwrap();
        assert_eq!(lagging.read_with_token(&mut SessionToken::new(), total).await, Ok(0));
        let impatient = lagging.clone().with_timeout(Duration::from_millis(50));
        for token in &tokens {
            let outcome =
                impatient.read_with_token(&mut token.to_string().parse().unwrap(), total).await;
            assert_eq!(outcome, Err(ClientError::Rejected(Rejection::NoLeader)));
        }

        cluster.open(0, Counter(0)).await.unwrap();
        assert_eq!(lagging.read_with_token(&mut tokens[1], total).await, Ok(6));
    });
}

#[test]
fn foreign_and_forged_tokens_are_refused_without_effect() {
    simulate(async {
        let clusters = [patient_cluster(1), patient_cluster(1)];
        let mut token = SessionToken::new();
        start_counters(&clusters[0]).await[0].execute_with_token(&mut token, 1).await.unwrap();
        let node = start_counters(&clusters[1]).await.remove(0);
        let client = paxos::connect::<Counter>(clusters[1].settings(0)).await.unwrap();

        for group in [node.group(), client.group()] {
            let refusal = refused(TokenError::OtherCluster);
            assert_eq!(group.execute_with_token(&mut token, 1).await, refusal);
            assert_eq!(group.query_with_token(&mut token, Total).await, refusal);
            assert_eq!(group.query(Total).await, Ok(0));

            for entry in ["0-99999", "0-1-1"] {
                let body = format!("1.{:x}.{entry}", node.cluster().unwrap().bits());
                let forged = format!("{body}.{:08x}", crc32c::crc32c(body.as_bytes()));
                let outcome = group.query_with_token(&mut forged.parse().unwrap(), Total).await;
                assert_eq!(outcome, refused(TokenError::Ahead(group.id())));
            }
        }
    });
}

#[tokio::test]
#[ignore = "slow"]
async fn merged_token_spans_groups_and_is_refused_only_by_one_that_was_recovered() {
    let mut cluster = patient_cluster(3);
    let hosts = sparse_hosts(&mut cluster).await;
    let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
    let id = GroupId::new(1);
    let main = client.group::<Counter>(GroupId::new(0)).await.unwrap();
    let handles = async |id| {
        [client.group::<Counter>(id).await, hosts[1].group(id).await, hosts[2].group(id).await]
            .map(Result::unwrap)
    };
    let groups = handles(id).await;

    let mut token = SessionToken::new();
    let mut other = SessionToken::new();
    main.execute_with_token(&mut token, 3).await.unwrap();
    groups[0].execute_with_token(&mut other, 50).await.unwrap();
    token.merge(&other).unwrap();
    let mut streams = groups.each_ref().map(|group| group.query_changes(Total));
    for (group, changes) in groups.iter().zip(&mut streams) {
        assert_eq!(group.query_with_token(&mut token.clone(), Total).await, Ok(50));
        assert_eq!(next(changes).await, Ok(50));
    }

    hosts[0].shutdown().await.unwrap();
    let dir = cluster.dir(usize::from(hosts[1].id().unwrap().number()) - 1);
    let recover = async || {
        Operator(&dir).run("recover-groups . --allow-empty --yes-lose-what-only-others-have").await;
        hosts[1..].iter().all(|host| host.current_id(id) != id).then_some(())
    };
    eventually("the recovery", recover).await;
    for changes in &mut streams {
        assert_eq!(next(changes).await, Ok(0));
    }

    let mut renewed = SessionToken::new();
    for (group, total) in groups.iter().chain(&handles(hosts[1].current_id(id)).await).zip(1..) {
        let refusal = refused(TokenError::Recovered(id));
        assert_eq!(group.query_with_token(&mut token, Total).await, refusal);
        assert_eq!(group.execute_with_token(&mut token, 9).await, refusal);
        assert_eq!(group.execute_with_token(&mut renewed, 1).await, Ok(total));
        assert_eq!(group.query_with_token(&mut renewed, Total).await, Ok(total));
    }
    assert_eq!(main.query_with_token(&mut token, Total).await, Ok(3));
}
