//! Clients and listeners that use a certificate authority, and the warnings in their logs.

use std::fmt::{self, Write as _};
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use paxos_core::membership::Member;
use paxos_core::port::{ClientConnector as _, ClientLink, ClientListener as _};
use paxos_transport_quic::{
    ClientKeys, Identity, Limits, ListenOptions, QuicConnector, QuicListener,
};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose};
use tracing::{Event, Level, Metadata, Subscriber, field::Field, span};

use super::pki::{Ca, expired, not_yet_valid};
use super::support::{self, Host, PATIENCE, Seat, eventually, id, life, membership};

/// Collects warnings and errors.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<String>>);

impl Log {
    fn contains(&self, text: &str) -> bool {
        self.0.lock().unwrap().contains(text)
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }
    fn event(&self, event: &Event<'_>) {
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            write!(self.0.lock().unwrap(), "{field}={value:?} ").unwrap();
        });
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

struct Node {
    listener: QuicListener,
    member: Member,
    tcp: bool,
}

impl Node {
    fn start(ca: &Ca, clients: &Ca, tcp: bool) -> Self {
        let mut member = Member { addresses: vec!["localhost:1".into()], ..Member::new(id(1)) };
        let format = support::format(id(1), &membership(vec![member.clone()]));
        let clients = ClientKeys::Certified(clients.authority());
        let options = ListenOptions::new(&format, ca.issue(&["localhost"]), clients)
            .authority(ca.authority())
            .limits(Limits { refused_interval: Duration::ZERO, ..Limits::default() });
        let options =
            if tcp { options.listen_tcp("127.0.0.1:0") } else { options.listen("127.0.0.1:0") };
        let listener = QuicListener::new(options).unwrap();
        member.addresses[0] = format!("localhost:{}", listener.local_addr().unwrap().port());
        Self { listener, member, tcp }
    }

    async fn connect(&self, identity: Identity, ca: &Ca) -> Result<Box<dyn ClientLink>, String> {
        let new = if self.tcp {
            QuicConnector::over_tcp_with_authority
        } else {
            QuicConnector::with_authority
        };
        let nodes = std::slice::from_ref(&self.member);
        let connector = new(nodes, identity, &ca.authority(), Limits::default()).unwrap();
        let mut link = connector.connect(id(1)).await.map_err(|error| error.to_string())?;
        poll_fn(|cx| link.poll_write(cx, b"hello")).await.map_err(|error| error.to_string())?;
        Ok(link)
    }
}

/// Returns the error that ended the link or prevented it.
async fn failure(link: Result<Box<dyn ClientLink>, String>) -> String {
    match link {
        Ok(mut link) => {
            let read = poll_fn(|cx| link.poll_read(cx, &mut [0; 8]));
            tokio::time::timeout(PATIENCE, read).await.unwrap().unwrap_err().to_string()
        }
        Err(error) => error,
    }
}

#[tokio::test]
async fn certified_client_connects_until_its_authority_is_replaced() {
    let (ca, clients) = (Ca::new("nodes"), Ca::new("clients"));
    for tcp in [false, true] {
        let mut node = Node::start(&ca, &clients, tcp);
        let identity = clients.issue(&["app.example"]);
        let link = node.connect(identity.clone(), &ca).await.unwrap();
        let accepted = poll_fn(|cx| node.listener.poll_accept(cx));
        let mut accepted = tokio::time::timeout(PATIENCE, accepted).await.unwrap().unwrap();
        assert_eq!(accepted.key(), Some(identity.pin()));
        let handle = node.listener.handle();
        handle.set_clients(ClientKeys::Certified(clients.authority())).unwrap();
        assert_eq!(poll_fn(|cx| accepted.poll_read(cx, &mut [0; 8])).await.unwrap(), 5);
        handle.set_clients(ClientKeys::Certified(ca.authority())).unwrap();
        assert!(failure(Ok(link)).await.contains("no longer allowed"));
    }
}

async fn refusals_reach_the_client_and_the_log(log: &Log, tcp: bool) {
    let (ca, clients) = (Ca::new("nodes"), Ca::new("clients"));
    let node = Node::start(&ca, &clients, tcp);
    let server_only = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    };
    for (identity, reason) in [
        (clients.issue_with(&[], expired), "has expired"),
        (clients.issue_with(&[], not_yet_valid), "not yet valid"),
        (clients.issue_with(&[], server_only), "clientAuth"),
        (ca.issue(&[]), "unknown issuer"),
        (Identity::generate().unwrap(), "unknown issuer"),
    ] {
        log.0.lock().unwrap().clear();
        let error = failure(node.connect(identity, &ca).await).await;
        assert!(error.contains(reason) && error.contains("refused this client"), "{error}");
        eventually(reason, || log.contains("refused a client's") && log.contains(reason)).await;
    }
    let error = failure(node.connect(clients.issue(&[]), &clients).await).await;
    assert!(error.contains("unknown issuer") && !error.contains("refused this client"), "{error}");
    eventually("the node's warning", || log.contains("refused this node's certificate")).await;
}

async fn expiry_is_announced(log: &Log) {
    let ca = Ca::new("ca");
    let mut seat = Seat::new(1);
    let members = membership(vec![Member { keys: Vec::new(), ..seat.member.clone() }]);
    let tomorrow = SystemTime::now() + Duration::from_hours(24);
    let identity = ca.issue_with(&["127.0.0.1"], |params| params.not_after = tomorrow.into());
    assert_eq!(tomorrow.duration_since(identity.expires_at().unwrap()).unwrap().as_secs(), 0);
    assert_eq!(Identity::generate().unwrap().expires_at(), None);
    seat.identity = Some(identity);
    let _host = Host::start(seat.options(&members).authority(ca.authority()), life(1));
    eventually("the warning", || log.contains("expires soon; renew it owner=\"replica 1\"")).await;
}

/// This is a single test because `tracing` caches, per call site, whether any thread has a
/// subscriber.
#[tokio::test]
async fn certificate_problems_are_logged() {
    let log = Log::default();
    let _guard = tracing::subscriber::set_default(log.clone());
    refusals_reach_the_client_and_the_log(&log, false).await;
    refusals_reach_the_client_and_the_log(&log, true).await;
    expiry_is_announced(&log).await;
}
