//! Remote clients that are many, that leave, or that outlive their cluster.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::access::dialer;
use super::credentials::Pki;
use super::support::nodes::{alone, connected};
use super::{Site, count, eventually, simulate};
use crate::operations::backup::Backup;
use crate::service::control::exchange;
use crate::service::protocol::message::{Request, WATCH_TIMEOUT};
use crate::service::restore;
use crate::types::error::{ClientError, Rejection};

#[test]
fn clients_that_share_a_certificate_have_limits_of_their_own() {
    simulate(async {
        let site = Site::new().await;
        let pki = Pki::new();
        let mut settings = pki.issue(&site, 0, "127.0.0.1", ServerAuth);
        settings.remote.links_per_key_max = 2;
        settings.remote.sessions_per_minute_max = 2;
        let _node = alone(settings).await;

        let shared = pki.issue(&site, 3, "client", ClientAuth);
        let mut clients = Vec::new();
        for number in 1..=4 {
            let client = connected(&shared).await;
            assert_eq!(client.execute("first".into()).await, Ok(number));
            clients.push(client);
        }

        let refusal = async || clients[0].open_session(WATCH_TIMEOUT).await.err();
        assert_eq!(eventually("the limit", refusal).await, ClientError::Rejected(Rejection::Busy));
    });
}

#[tokio::test]
async fn watch_ends_when_its_client_leaves() {
    const WATCHES: usize = 20;

    let site = Site::new().await;
    let node = alone(site.settings(0)).await;
    let endpoint = dialer(&site.settings(3));
    let request = Request::Watch(node.membership().unwrap().epoch());
    // The task that answers a connection holds its permit.
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let before = tasks();

    for _ in 0..WATCHES {
        let mut link =
            eventually("a link", async || endpoint.connect(&site.addresses[0]).await.ok()).await;
        exchange::write(&mut *link, &request).await.unwrap();
    }
    let ended = eventually("the end", async || (tasks() < before + WATCHES / 2).then_some(()));
    timeout(WATCH_TIMEOUT / 2, ended).await.expect("the watches end before their timeout");
}

#[test]
fn client_reports_a_restored_cluster_and_sends_it_nothing() {
    simulate(async {
        let site = Site::new().await;
        let node = alone(site.settings(0)).await;
        let mut settings = site.settings(3);
        settings.peers.truncate(1);
        let client = connected(&settings).await;
        assert_eq!(client.execute("first".into()).await, Ok(1));
        let file = site.scratch.path().join("backup");
        node.node().unwrap().export(&file).await.unwrap();
        assert_eq!(client.execute("first".into()).await, Ok(2));
        node.shutdown().await.unwrap();

        restore(&Backup::open(&file).unwrap(), &site.dir(1), &site.addresses[0]).unwrap();
        let restored = alone(site.settings(1).listen(&site.addresses[0])).await;
        // This one may still be written to the old link, so its outcome may be unknown.
        client.execute("first".into()).await.unwrap_err();
        let error = client.execute("first".into()).await.unwrap_err();
        assert_eq!(error, ClientError::Rejected(Rejection::ClusterReplaced));
        assert!(!error.is_retryable());
        assert_eq!(count(&restored, "first").await, 1);
        assert_eq!(connected(&settings).await.execute("other".into()).await, Ok(1));
        restored.shutdown().await.unwrap();

        let _original = alone(site.settings(0)).await;
        let reply = async || client.execute("first".into()).await.ok();
        assert_eq!(eventually("the original cluster", reply).await, 3);
    });
}
