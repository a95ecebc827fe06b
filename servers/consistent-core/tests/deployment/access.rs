//! The flags that restrict access to the client ports.
#![allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]

use std::fs;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, IsCa,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::CipherSuite::{
    TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 as AES_128,
    TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 as AES_256, TLS13_AES_128_GCM_SHA256 as TLS13,
};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::plain::{Plain, exchange};

const REVOKED: u64 = 13;

fn revocation_list() -> CertificateRevocationListParams {
    let time = date_time_ymd(2020, 1, 1);
    CertificateRevocationListParams {
        this_update: time,
        next_update: date_time_ymd(2021, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number: REVOKED.into(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

#[test]
fn tls_versions_cipher_suites_revocations_and_names_are_enforced() {
    let cluster = Plain::new();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let certify = |name: &str, serial: u64| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.serial_number = Some(serial.into());
        params.signed_by(&key, &authority).unwrap()
    };

    let write = |name, pem| fs::write(cluster.members.root().join(name), pem).unwrap();
    write("ca", authority.pem());
    write("crt", certify("server", 1).pem());
    write("key", key.serialize_pem());
    write("crl", revocation_list().signed_by(&authority).unwrap().pem().unwrap());

    let is_served = |suite, name, serial| {
        let mut provider = rustls::crypto::ring::default_provider();
        provider.cipher_suites.retain(|offered| offered.suite() == suite);
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone()).unwrap();

        let config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![certify(name, serial).into()],
                key.serialize_der().try_into().unwrap(),
            );
        let client = ClientConnection::new(Arc::new(config.unwrap()), "server".try_into().unwrap());
        let stream = StreamOwned::new(client.unwrap(), cluster.connect(0).unwrap());
        exchange(stream, "GET /version HTTP/1.0", "").is_ok_and(|text| text.contains(" 200 "))
    };

    let flags = format!(
        "--listen-client-urls=https://{} --cert-file=crt --key-file=key --trusted-ca-file=ca \
         --client-crl-file=crl --client-cert-allowed-hostname=a,b --cipher-suites={AES_128:?}",
        cluster.address(0)
    );
    for (versions, served) in [("max-version=TLS1.2", AES_128), ("min-version=TLS1.3", TLS13)] {
        let _member = cluster.start(0, &format!("{flags} --tls-{versions}"));
        for suite in [AES_128, AES_256, TLS13] {
            assert_eq!(is_served(suite, "b", 2), suite == served, "{versions}: {suite:?}");
        }
        assert!(!is_served(served, "b", REVOKED));
        assert!(!is_served(served, "c", 2));
    }
}

#[test]
fn http_is_limited_to_its_port_hosts_and_origins_and_the_gateway_can_be_off() {
    let cluster = Plain::new();
    let flags = format!(
        "--listen-client-http-urls=http://{} --host-whitelist=a --cors=http://page \
         --enable-grpc-gateway=false --log-outputs=log --max-wals=5",
        cluster.address(1)
    );
    let _member = cluster.start(0, &flags);
    let response = |index, request: &str, host: &str, origin: &str| {
        let head = format!("{request} HTTP/1.0\r\nHost: {host}:1\r\nOrigin: http://{origin}");
        exchange(cluster.connect(index).unwrap(), &head, "").unwrap()
    };

    assert!(response(1, "GET /version", "a", "page").contains("allow-origin: http://page"));
    assert!(!response(1, "GET /version", "a", "other").contains("allow-origin"));
    assert!(response(1, "GET /version", "b", "page").contains(" 421 "));
    assert!(response(0, "GET /version", "a", "page").contains(" 404 "));
    assert!(response(1, "POST /v3/kv/range", "a", "page").contains(" 404 "));

    let log = || fs::read_to_string(cluster.members.root().join("log")).unwrap();
    testkit::wait_for("a log line", || log().find("--max-wals has no effect"));
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "external: needs unshare and ip"]
fn open_peer_port_admits_only_a_member_that_was_added() {
    let setup = r#"ip link set lo up; exec "$0" "$@""#;
    if !testkit::in_child_process(&["unshare", "--map-root-user", "--net", "sh", "-ec", setup]) {
        return;
    }

    let cluster = Plain::new();
    let everywhere = cluster.peer_url(0).replace("127.0.0.1", "0.0.0.0");
    let _first = cluster.start(0, &format!("--listen-peer-urls={everywhere}"));
    let second = testkit::Process::spawn(&mut cluster.command(1, "", ""));
    second.wait_for_output("is not a member");
    assert_eq!(cluster.entry(1), None);

    cluster.call(
        0,
        "cluster/member/add",
        &serde_json::json!({ "peerURLs": [cluster.peer_url(1)] }),
    );
    second.wait_for_output("clients on");
}
