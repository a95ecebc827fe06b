//! Changes of credentials, and credentials that allow less than everything.

use core::time::Duration;
use std::time::UNIX_EPOCH;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Change;
use paxos_env::fs;
use paxos_transport_quic::{ControlEndpoint, Identity};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, date_time_ymd};

use super::credentials::{Pki, with_secret};
use super::support::groups::kinds;
use super::support::nodes::{alone, connected, refusal};
use super::{PATIENCE, Site, Words, count, eventually, has_voters, ready, simulate, waits_because};
use crate::service::control::exchange::{call, describe, failure};
use crate::service::control::network;
use crate::service::directory::credentials::resolve;
use crate::service::protocol::message::Request;
use crate::service::{AppNode, Opener, open};
use crate::settings::{Secret, Settings};

pub(super) fn dialer(settings: &Settings) -> ControlEndpoint {
    let (credentials, _) = resolve(settings, None, &Identity::generate().unwrap()).unwrap();
    ControlEndpoint::dialer_with(credentials, network::options(settings)).unwrap()
}

/// Waits until the first node refuses a request for a reason that contains `expected`.
async fn is_refused(settings: &Settings, request: &Request, expected: &str) {
    let endpoint = dialer(settings);
    let attempt = async || {
        let error = failure(call(&endpoint, &settings.peers[0], request, PATIENCE).await);
        error.to_string().contains(expected).then_some(())
    };
    eventually(expected, attempt).await;
}

fn join_request(site: &Site) -> Request {
    Request::Join { address: site.addresses[3].clone(), key: [7; 32], as_observer: false }
}

async fn wait_for_problem(node: &AppNode<Words>, name: &str, is_expected: bool) {
    let is_reported = || node.problems().list().iter().any(|problem| problem.name == name);
    eventually(name, async || (is_reported() == is_expected).then_some(())).await;
}

#[test]
fn clients_joins_and_forwarded_requests_work_during_a_change_of_the_secret() {
    simulate(async {
        let site = Site::new().await;
        let new = Secret::generate();
        let with_both = |node| Settings {
            previous_secret: Some(site.secret.clone()),
            ..with_secret(site.settings(node), &new)
        };
        let switch = async |node: &mut AppNode<Words>, at| {
            ready(node).await;
            node.shutdown().await.unwrap();
            *node = open(with_both(at), Words::default()).await.unwrap();
            ready(node).await;
        };
        let mut nodes = site.founded().await;
        let mut client = with_secret(site.settings(3), &new.for_clients());
        client.previous_secret = Some(site.secret.for_clients());
        let client = connected(&client).await;

        // The second restart finds a directory that has switched already.
        switch(&mut nodes[0], 0).await;
        switch(&mut nodes[0], 0).await;
        wait_for_problem(&nodes[0], "secret_change", true).await;
        for node in [&nodes[1], &nodes[0], &nodes[1]] {
            eventually("a forwarded transfer", async || node.transfer(node.id()).await.ok()).await;
        }
        site.wipe(2, &nodes[2]).await;
        nodes[2] = open(with_both(2), Words::default()).await.unwrap();
        has_voters(&nodes[2], &[1, 2, 4]).await;
        assert_eq!(client.execute("first".into()).await, Ok(2));

        switch(&mut nodes[1], 1).await;
        wait_for_problem(&nodes[0], "secret_change", false).await;
        is_refused(&site.settings(3), &Request::Client(ReplicaId::new(1)), "wrong secret").await;
        assert_eq!(client.execute("first".into()).await, Ok(3));
    });
}

#[tokio::test]
async fn client_secret_allows_only_commands_and_only_members_change_the_membership() {
    let site = Site::new().await;
    alone(site.settings(0)).await.shutdown().await.unwrap();
    // The directory alone is enough to recognize clients.
    let _node = alone(Settings { credentials: None, ..site.settings(0) }).await;
    let client = with_secret(site.settings(3), &site.secret.text_for_clients().parse().unwrap());
    assert_eq!(connected(&client).await.execute("first".into()).await, Ok(1));

    is_refused(&client, &join_request(&site), "it has the client secret").await;
    for settings in [&client, &site.settings(3)] {
        for request in [Request::Change(Change::Remove(ReplicaId::new(1))), Request::Transfer(None)]
        {
            is_refused(settings, &request, "not that of a node at a member's").await;
        }
    }
    let endpoint = dialer(&client);
    let address = site.addresses[0].clone();
    let node = eventually("a description", async || describe(&endpoint, &address, None).await.ok());
    let request = Request::Move { process: node.await.process, address };
    is_refused(&site.settings(3), &request, "only a member").await;

    let error = open(client.clone(), Words::default()).await.unwrap_err();
    assert!(error.to_string().contains("it has the client secret"), "{error}");

    // Another client does not take it for a node either.
    let key = Identity::generate().unwrap();
    let (credentials, _) = resolve(&client, None, &key).unwrap();
    let address = &site.addresses[3];
    let _bound =
        ControlEndpoint::bind(address, &[], &key, credentials, client.network.clone()).unwrap();
    let refusal = async || {
        describe(&endpoint, address, None)
            .await
            .err()
            .filter(|reason| reason.contains("client secret"))
    };
    eventually("the refusal", refusal).await;
}

#[test]
fn shared_authority_admits_only_the_allowed_names() {
    simulate(async {
        let site = Site::new().await;
        let pki = Pki::new();
        let issue = |node, name: &str| {
            let params = CertificateParams::new(["127.0.0.1".to_owned(), name.to_owned()]).unwrap();
            let mut settings = pki.issue_with(&site, node, &params);
            settings.peers.truncate(1);
            settings
        };
        let restricted = |settings| Settings {
            member_names: vec!["*.Queue.test".to_owned()],
            client_names: vec!["web.test".to_owned()],
            ..settings
        };
        alone(restricted(issue(0, "a.queue.test"))).await.shutdown().await.unwrap();
        // The directory remembers the names with the files.
        let first = alone(Settings { credentials: None, ..site.settings(0) }).await;

        let web = issue(3, "web.test");
        assert_eq!(connected(&web).await.execute("first".into()).await, Ok(1));
        is_refused(&web, &Request::Transfer(None), "not that of a node at a member's").await;
        let error = open(restricted(web.clone()), Words::default()).await.unwrap_err();
        assert!(error.to_string().contains("allowed member names"), "{error}");
        waits_because(&open(web, Words::default()).await.unwrap(), "allowed member names").await;
        let request = Request::Client(ReplicaId::new(1));
        is_refused(&issue(4, "mail.test"), &request, "allowed member or client names").await;

        let second = open(restricted(issue(1, "b.queue.test")), Words::default()).await.unwrap();
        assert_eq!(count(&second, "first").await, 1);
        has_voters(&first, &[1, 2]).await;
    });
}

#[test]
fn node_needs_both_lists_of_names_and_keeps_them_and_its_certificates() {
    simulate(async {
        let site = Site::new().await;
        let unlisted = Pki::new().issue(&site, 0, "127.0.0.1", ServerAuth);
        let listed = |members: &[&str], clients: &[&str]| Settings {
            member_names: members.iter().map(ToString::to_string).collect(),
            client_names: clients.iter().map(ToString::to_string).collect(),
            ..unlisted.clone()
        };
        assert!(refusal(listed(&["127.0.0.1"], &[])).await.contains("without `tls.client_names`"));
        assert!(refusal(listed(&[], &["web"])).await.contains("without `tls.member_names`"));

        alone(listed(&["127.0.0.1"], &["web"])).await.shutdown().await.unwrap();
        assert!(refusal(unlisted).await.contains("last ran with lists"));
        assert!(refusal(site.settings(0)).await.contains("last ran with certificates"));

        let path = site.dir(0).join("replica/node.json");
        let mut record: serde_json::Value =
            serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
        record.as_object_mut().unwrap().remove("credentials").unwrap();
        fs::write(&path, record.to_string()).unwrap();
        alone(site.settings(0)).await;
    });
}

#[test]
fn published_secret_works_only_on_loopback_or_as_the_previous_one() {
    simulate(async {
        let site = Site::new().await;
        let published: Secret = "an example; use `paxosctl secret` for your own".parse().unwrap();
        let local = with_secret(site.settings(0), &published);
        let everywhere = site.addresses[0].replace("127.0.0.1", "0.0.0.0");

        alone(local.clone()).await.shutdown().await.unwrap();
        assert!(refusal(local.listen(&everywhere)).await.contains("published example"));
        let changed = Settings { previous_secret: Some(published), ..site.settings(0) };
        alone(changed.listen(everywhere)).await;
    });
}

#[tokio::test]
async fn connected_client_is_cut_off_when_its_authority_is_removed() {
    let site = Site::new().await;
    let kept = Pki::new();
    let removed = Pki::new();
    let trust = |node: usize, pem: &str| {
        fs::write(site.scratch.path().join(format!("{node}.authority")), pem).unwrap();
    };
    let settings = kept.issue(&site, 0, "127.0.0.1", ServerAuth);
    let revoked = removed.issue(&site, 3, "client", ClientAuth);
    for node in [0, 3] {
        trust(node, &format!("{}{}", kept.1, removed.1));
    }
    let node = alone(settings).await;
    let revoked = connected(&revoked).await;
    let other = connected(&kept.issue(&site, 4, "client", ClientAuth)).await;

    trust(0, "not a certificate");
    wait_for_problem(&node, "certificate_files", true).await;
    assert_eq!(revoked.execute("first".into()).await, Ok(1));

    trust(0, &kept.1);
    wait_for_problem(&node, "certificate_files", false).await;
    revoked.with_timeout(Duration::from_secs(1)).execute("first".into()).await.unwrap_err();
    assert_eq!(other.execute("first".into()).await, Ok(2));
}

#[test]
fn certificate_near_its_expiry_is_reported_until_it_is_renewed() {
    simulate(async {
        let site = Site::new().await;
        let pki = Pki::new();
        let issue = |expiry| {
            let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
            params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(expiry);
            pki.issue_with(&site, 0, &params)
        };
        let sample =
            |expiry: u64| format!("\npaxos_certificate_expiry_timestamp_seconds {expiry}\n");

        let soon =
            paxos_env::time::system_now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 3600;
        let node = alone(issue(soon)).await;
        wait_for_problem(&node, "certificate_expiry", true).await;
        assert!(node.prometheus().contains(&sample(soon)));

        let later = soon + 365 * 24 * 3600;
        issue(later);
        wait_for_problem(&node, "certificate_expiry", false).await;
        assert!(node.prometheus().contains(&sample(later)));
    });
}

#[test]
fn misread_value_is_refused_for_a_new_directory_and_reported_for_an_existing_one() {
    simulate(async {
        let site = Site::new().await;
        let reference = "${QUEUE_PRODUCTION_CLUSTER_SECRET}".parse().unwrap();
        let unexpanded = with_secret(site.settings(0), &reference);
        let quoted = Settings { dir: Some(site.dir(0).join("\"/data\"")), ..site.settings(0) };
        for (settings, expected) in [(&unexpanded, "not expanded"), (&quoted, "quotes")] {
            let error = open(settings.clone(), Words::default()).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
            let error = Opener::new(settings.clone()).kinds(kinds()).host().await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
        assert!(!fs::is_present(site.dir(0)));

        alone(site.settings(0)).await.shutdown().await.unwrap();
        let node =
            alone(Settings { previous_secret: Some(site.secret.clone()), ..unexpanded }).await;
        wait_for_problem(&node, "misread_setting", true).await;
    });
}
