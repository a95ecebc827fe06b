//! Gossip of load and addresses.

use super::*;
use crate::LOAD_BYTES_MAX;
use crate::service::HostService;

async fn sees(host: &HostService, of: &HostService, load: &str, is_reachable: bool) {
    let look = async || {
        let found = host.gossip().into_iter().find(|info| Some(info.id) == of.id())?;
        (found.load == load && found.is_reachable == is_reachable).then_some(())
    };
    eventually(load, look).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_reports_spread_and_a_restart_supersedes_them() {
    let site = Site::new().await;
    let [a, b, c] = site.ready_hosts([0, 1, 2]).await;
    c.publish_load("busy".into());
    c.publish_load(vec![0; LOAD_BYTES_MAX + 1].into());
    for host in [&a, &b, &c] {
        sees(host, &c, "busy", true).await;
    }
    c.shutdown().await.unwrap();
    sees(&a, &c, "busy", false).await;
    let [c] = site.ready_hosts([2]).await;
    c.publish_load("idle".into());
    sees(&a, &c, "idle", true).await;
}
