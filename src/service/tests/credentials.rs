//! Shared secrets and certificate authorities.

use core::time::Duration;

use futures::future::try_join_all;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Change;
use paxos_env::fs;
use paxos_transport_quic::{ControlEndpoint, Identity};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tokio::time::timeout;

use super::support::groups::{add, create, kinds, total};
use super::{
    PATIENCE, Site, Words, count, eventually, has_voters, ready, say, simulate, waits_because,
};
use crate::service::control::exchange::{call, failure};
use crate::service::directory::credentials::resolve;
use crate::service::protocol::message::Request;
use crate::service::{HostService, Opener, connect, open};
use crate::settings::{Credentials, Secret, Settings};

pub(super) fn with_secret(settings: Settings, secret: &Secret) -> Settings {
    Settings { credentials: Some(secret.clone().into()), ..settings }
}

#[tokio::test]
async fn wrong_secret_is_refused_for_founders_joiners_clients_and_directories() {
    let site = Site::new().await;
    let wrong = Secret::generate();
    let right = site.open(0).await;
    let mistaken = open(with_secret(site.settings(1), &wrong), Words::default()).await.unwrap();
    waits_because(&right, &format!("{}: wrong secret", site.addresses[1])).await;
    waits_because(&mistaken, &format!("{}: wrong secret", site.addresses[0])).await;
    mistaken.shutdown().await.unwrap();

    let others = [site.open(1).await, site.open_ready(2).await];
    let joining = open(with_secret(site.settings(3), &wrong), Words::default()).await.unwrap();
    waits_because(&joining, "wrong secret").await;
    let mut client = with_secret(site.settings(3), &wrong);
    client.node.request_timeout = Duration::from_secs(1);
    let error = connect::<Words>(client).await.unwrap_err().to_string();
    assert!(error.contains("wrong secret"), "{error}");
    has_voters(&right, &[1, 2, 3]).await;

    others[1].shutdown().await.unwrap();
    let error = open(with_secret(site.settings(2), &wrong), Words::default()).await.unwrap_err();
    assert!(error.to_string().starts_with("wrong secret"), "{error}");
    let record = fs::read_to_string(site.dir(2).join("replica/node.json")).unwrap();
    let secret = str::from_utf8(site.secret.expose()).unwrap();
    assert!(!format!("{record} {right:?} {:?}", right.status()).contains(secret));
}

#[tokio::test]
#[ignore = "slow"]
async fn secret_is_changed_by_a_rolling_restart() {
    let site = Site::new().await;
    let new = Secret::generate();
    let mut nodes = site.founded().await;
    for (at, node) in nodes.iter_mut().enumerate() {
        node.shutdown().await.unwrap();
        let mut settings = with_secret(site.settings(at), &new);
        settings.previous_secret = Some(site.secret.clone());
        *node = open(settings, Words::default()).await.unwrap();
        assert_eq!(say(node, "first").await, at as u64 + 2);
    }

    waits_because(&site.open(3).await, "wrong secret").await;
    let joined = open(with_secret(site.settings(4), &new), Words::default()).await.unwrap();
    assert_eq!(count(&joined, "first").await, 4);
}

pub(super) struct Pki(Issuer<'static, KeyPair>, pub(super) String);

impl Pki {
    pub(super) fn new() -> Self {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = params.self_signed(&key).unwrap().pem();
        Self(Issuer::new(params, key), root)
    }

    /// Returns the settings of `node` with a new key and a certificate for `host`.
    pub(super) fn issue(
        &self,
        site: &Site,
        node: usize,
        host: &str,
        usage: ExtendedKeyUsagePurpose,
    ) -> Settings {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.extended_key_usages = vec![usage];
        self.issue_with(site, node, &params)
    }

    pub(super) fn issue_with(
        &self,
        site: &Site,
        node: usize,
        params: &CertificateParams,
    ) -> Settings {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap().pem();
        let write = |name: &str, text: &str| {
            let path = site.scratch.path().join(format!("{node}.{name}"));
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            path
        };

        let credentials = Credentials::Certificates {
            authority: write("authority", &self.1),
            certificate: write("certificate", &certificate),
            key: write("key", &key.serialize_pem()),
        };
        Settings { credentials: Some(credentials), ..site.settings(node) }
    }
}

#[tokio::test]
async fn certificates_admit_nodes_by_host_and_clients_by_usage() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let site = Site::new().await;
    let pki = Pki::new();
    let start = async |node| {
        open(pki.issue(&site, node, "127.0.0.1", ServerAuth), Words::default()).await.unwrap()
    };
    let mut nodes = [start(0).await, start(1).await, start(2).await];
    ready(&nodes[0]).await;
    let client = pki.issue(&site, 3, "client", ClientAuth);
    let remote = connect::<Words>(client.clone()).await.unwrap();
    assert_eq!(remote.execute("first".into()).await, Ok(1));
    // Only a certificate for a member's host may change the membership.
    for settings in [client.clone(), pki.issue(&site, 4, "elsewhere", ServerAuth)] {
        let (credentials, _) = resolve(&settings, None, &Identity::generate().unwrap()).unwrap();
        let endpoint = ControlEndpoint::dialer(credentials, settings.network).unwrap();
        let request = Request::Change(Change::Remove(ReplicaId::new(2)));
        let refused = failure(call(&endpoint, &site.addresses[0], &request, PATIENCE).await);
        assert!(refused.to_string().contains("not that of a node at a member's"), "{refused}");
    }
    let error = open(client, Words::default()).await.unwrap_err().to_string();
    assert!(error.contains("the certificate is a client's"), "{error}");

    // A restart with a renewed key keeps the id, and a wiped node is replaced.
    ready(&nodes[1]).await;
    nodes[1].shutdown().await.unwrap();
    nodes[1] = start(1).await;
    ready(&nodes[2]).await;
    site.wipe(2, &nodes[2]).await;
    nodes[2] = start(2).await;
    has_voters(&nodes[2], &[1, 2, 4]).await;

    let misnamed = open(pki.issue(&site, 3, "elsewhere", ServerAuth), Words::default()).await;
    waits_because(&misnamed.unwrap(), "its certificate is not that of a node at 127.0.0.1").await;
    let foreign = open(Pki::new().issue(&site, 4, "127.0.0.1", ServerAuth), Words::default()).await;
    waits_because(&foreign.unwrap(), "unknown issuer").await;
    has_voters(&nodes[0], &[1, 2, 4]).await;
}

#[test]
#[ignore = "slow"]
fn hosts_move_to_new_addresses_with_certificates_for_those_alone() {
    simulate(async {
        let site = Site::new().await;
        let pki = Pki::new();
        let start = async |name: &str, addresses: &[String], seeds: usize| {
            let hosts = (0..3).map(|host| {
                let mut settings =
                    pki.issue(&site, host, name, ExtendedKeyUsagePurpose::ServerAuth);
                settings.peers = addresses[..seeds].to_vec();
                let listen = addresses[host].replace(name, "127.0.0.1");
                Opener::new(settings.listen(&listen).advertise(&addresses[host]))
                    .kinds(kinds())
                    .host()
            });

            let hosts = try_join_all(hosts).await.unwrap();
            for host in &hosts {
                let outcome = timeout(PATIENCE, host.ready()).await;
                outcome.unwrap_or_else(|_| panic!("not ready: {}", host.health())).unwrap();
            }
            hosts
        };
        let hosts = start("127.0.0.1", &site.addresses, 3).await;
        create(&hosts[0], [1], "sum").await;
        assert_eq!(add(&hosts[0], 1, 10).await, 11);
        try_join_all(hosts.iter().map(HostService::shutdown)).await.unwrap();

        let rename = |address: &String| address.replace("127.0.0.1", "localhost");
        let new: Vec<_> = Site::free_addresses().iter().take(3).map(rename).collect();
        let hosts = start("localhost", &new, 1).await;
        assert_eq!(total(&hosts[2], 1).await, 11);
        let are_recorded = async || {
            let members = hosts[1].hosts()?;
            let is_recorded = |address| members.members().any(|it| it.addresses.contains(address));
            new.iter().all(is_recorded).then_some(())
        };
        eventually("the new addresses to be recorded", are_recorded).await;
    });
}
