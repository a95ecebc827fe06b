//! The refusal of a node of a release before 0.1.8, on control links.

use paxos_transport_quic::Identity;

use super::crashes::announce;
use super::support::nodes::alone;
use super::{PATIENCE, Site, Words, has_voters, ready, simulate, waits_because};
use crate::runtime::wire::{OUTDATED, UPGRADE_STEPS};
use crate::service::connect;
use crate::service::control::exchange::{call, failure};
use crate::service::protocol::message::Request;

#[test]
fn founders_wait_until_an_outdated_peer_is_upgraded() {
    simulate(async {
        let site = Site::new().await;
        let (endpoint, answering) = announce(&site, &Identity::generate().unwrap(), None);
        let founders = [site.open(0).await, site.open(1).await];
        for founder in &founders {
            waits_because(founder, &format!("{} {OUTDATED}; {UPGRADE_STEPS}", site.addresses[2]))
                .await;
        }

        answering.abort();
        drop(answering.await);
        endpoint.close();
        let _upgraded = site.open_ready(2).await;
        ready(&founders[0]).await;
    });
}

#[test]
fn outdated_node_is_neither_added_nor_used_by_a_client() {
    simulate(async {
        let site = Site::new().await;
        let leader = alone(site.settings(0)).await;
        let key = Identity::generate().unwrap();
        let (endpoint, _answering) = announce(&site, &key, None);
        let refusal = format!("{OUTDATED}; {UPGRADE_STEPS}");

        let address = site.addresses[2].clone();
        let join = Request::Join { address, key: key.pin(), as_observer: false };
        let error = failure(call(&endpoint, &site.addresses[0], &join, PATIENCE).await).to_string();
        assert!(error.contains(&refusal), "{error}");
        has_voters(&leader, &[1]).await;

        let error = connect::<Words>(site.listing(3, &[2])).await.unwrap_err().to_string();
        assert!(error.contains(&refusal), "{error}");
    });
}
