//! A majority with intact directories serves, whatever its members have missed.

use futures::future::join_all;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Change;
use paxos_core::quorum::QuorumRule;

use super::*;

async fn remove(node: &AppNode<Words>, id: ReplicaId) {
    let is_removed = async || {
        drop(node.reconfigure(Change::Remove(id)).await);
        (!node.membership()?.contains(id)).then_some(())
    };
    eventually("the removal", is_removed).await;
}

/// **M13** A member without a leader also links to the new members of a later membership that a node of
/// its cluster reports, until its own log has reached that membership.
#[test]
fn m13_returning_voter_forms_a_quorum_with_members_that_it_never_knew() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        old[2].shutdown().await.unwrap();

        // As an observer, it does not take the vote of the member that is down.
        let new = start_ready(Settings { observer: true, ..site.settings(3) }).await;
        let is_replaced = async || {
            let voters = new
                .membership()?
                .members()
                .filter(|member| Some(member.id) != old[0].id())
                .cloned()
                .collect();
            let change = Change::Set { voters, observers: Vec::new(), rule: QuorumRule::Majority };
            drop(new.reconfigure(change).await);
            (!new.membership()?.contains(old[0].id()?)).then_some(())
        };
        eventually("the replacement", is_replaced).await;
        timeout(PATIENCE, old[0].stopped()).await.unwrap();
        has_voters(&new, &[2, 3, 4]).await;

        say(&new, "missed").await;
        new.node().unwrap().snapshot().await.unwrap();
        new.node().unwrap().trim(None).await.unwrap();
        old[1].shutdown().await.unwrap();

        let returned = site.open_ready(2).await;
        assert_eq!(say(&returned, "missed").await, 2);
        assert!(!returned.host().host().unwrap().resources().switch.has_newcomers());
    });
}

#[test]
#[ignore = "slow"]
fn removed_member_that_knows_no_running_member_learns_of_its_removal() {
    simulate(async {
        let site = Site::new().await;
        let old = site.founded().await;
        old[2].shutdown().await.unwrap();
        remove(&old[0], old[2].id().unwrap()).await;

        let new = start_ready(site.listing(3, &[0, 1, 3])).await;
        for node in &old[..2] {
            remove(&new, node.id().unwrap()).await;
        }
        has_voters(&new, &[4]).await;
        timeout(PATIENCE, join_all(old.iter().map(|node| node.stopped()))).await.unwrap();

        let removed = start(site.listing(2, &[2, 3])).await;
        let error = timeout(PATIENCE, removed.stopped()).await.unwrap().to_string();
        assert!(error.contains("was removed") && !error.contains("no longer needed"), "{error}");
        assert_eq!(say(&new, "first").await, 2);
    });
}
