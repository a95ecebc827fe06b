#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;
use crate::program::cli::{self, Invocation};

/// The flags in the manifest that kubeadm 1.34 writes for a second control plane node.
const KUBEADM: &str = "--advertise-client-urls=https://10.9.0.2:2379 --cert-file=pki/server.crt \
    --client-cert-auth=true --data-dir=no/such/dir --feature-gates=InitialCorruptCheck=true \
    --initial-advertise-peer-urls=https://10.9.0.2:2380 --initial-cluster-state=existing \
    --initial-cluster=cp1=https://10.9.0.1:2380,cp2=https://10.9.0.2:2380 \
    --key-file=pki/server.key --listen-client-urls=https://127.0.0.1:2379,https://10.9.0.2:2379 \
    --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.9.0.2:2380 \
    --name=cp2 --peer-cert-file=pki/peer.crt --peer-client-cert-auth=true \
    --peer-key-file=pki/peer.key --peer-trusted-ca-file=pki/ca.crt --snapshot-count=10000 \
    --trusted-ca-file=pki/ca.crt --watch-progress-notify-interval=5s";

fn flags(line: &str, variables: &[(String, String)]) -> Result<Flags, String> {
    let arguments = line.split_whitespace().map(ToOwned::to_owned);
    match cli::parse("consistent-core", arguments, variables)? {
        Invocation::Run(flags) => Ok(*flags),
        other => panic!("{line} parsed as {other:?}"),
    }
}

fn deployment(line: &str) -> Result<Deployment, String> {
    Deployment::new(&flags(line, &[])?, Settings::default())
}

fn variables(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn kubeadm_flags_make_a_member_that_joins_and_never_founds() {
    let member = deployment(KUBEADM).unwrap();
    assert_eq!(member.settings.peers, ["10.9.0.1:2380"]);
    assert_eq!(member.settings.advertise.as_deref(), Some("10.9.0.2:2380"));
    assert!(member.has_https_peers());
    assert_eq!(member.tls.unwrap().authority, Some("pki/ca.crt".into()));
    assert_eq!(member.warnings, [""; 0]);

    let older = "--experimental-initial-corrupt-check=true \
                 --experimental-watch-progress-notify-interval=5s";
    deployment(&format!("{KUBEADM} {older}")).unwrap();
}

#[test]
fn variables_and_single_dashes_mean_the_same_as_flags() {
    let variable = |flag: &str| {
        let (name, value) = flag[2..].split_once('=').unwrap();
        (format!("ETCD_{}", name.to_uppercase().replace('-', "_")), value.to_owned())
    };

    let expected = flags(KUBEADM, &[]).unwrap();
    let mut all = Vec::new();
    all.extend(KUBEADM.split_whitespace().map(variable));
    all.extend(variables(&[("ETCD_PORT", "tcp://10.0.0.1:2379"), ("ETCD_SERVICE_PORT", "2379")]));
    assert_eq!(flags("", &all).unwrap(), expected);
    assert_eq!(flags("run --name other", &all).unwrap().name, "other");

    let go = KUBEADM.replace("-auth=true", "-auth").replace("--name=", "-name ");
    assert_eq!(flags(&go, &[]).unwrap(), expected);
}

#[test]
fn auto_tls_needs_no_files_and_allowed_peer_names_reach_the_library() {
    let line = "--auto-tls --listen-client-urls=https://a:1 --peer-auto-tls --listen-peer-urls=https://a:2";
    let member = deployment(line).unwrap();
    assert!(member.has_https_peers() && member.warnings[0].contains("no authentication"));
    let KeyPair::SelfSigned { key, .. } = member.tls.unwrap().key_pair else { panic!("no key") };
    let key = rcgen::KeyPair::from_pem(&key).unwrap();
    assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);

    let member = deployment(&format!("{KUBEADM} --peer-cert-allowed-hostname=a,b")).unwrap();
    assert_eq!(member.settings.member_names, ["a", "b"]);
    assert_eq!(member.settings.client_names, ["a", "b"]);
}

#[test]
fn flags_that_do_not_fit_together_are_refused() {
    for (line, expected) in [
        ("--feature-gates=Teleport=true", "Teleport"),
        ("--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "no cipher suite"),
        ("--client-crl-file=a", "--trusted-ca-file"),
        ("--listen-client-urls=https://a:1", "--cert-file"),
        ("--listen-metrics-urls=https://a:1", "--cert-file"),
        ("--listen-client-urls=http://0.0.0.0:1", "--advertise-client-urls"),
        ("--client-cert-auth", "--trusted-ca-file"),
        ("--peer-client-cert-auth", "--peer-trusted-ca-file"),
        ("--listen-peer-urls=https://a:1", "--peer-cert-file"),
        ("--listen-peer-urls=http://0.0.0.0:1", "--initial-advertise-peer-urls"),
        ("--peer-cert-file=a --peer-key-file=b --peer-trusted-ca-file=c", "https"),
        ("--cert-file=a --key-file=b", "only https URLs"),
        ("--trusted-ca-file=a", "only https URLs"),
        ("--name=c --initial-cluster=a=http://a:1", "does not list"),
        ("--name=a --initial-cluster=a=http://a:1,b=https://b:1", "same scheme"),
        ("--name=a --initial-cluster=a=http://a:1,a=http://b:1", "only one"),
        ("--initial-cluster-state=existing", "another member"),
        ("--heartbeat-interval=400", "heartbeat"),
    ] {
        let error = deployment(line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
    deployment("--heartbeat-interval=500 --election-timeout=5000").unwrap();
}

#[test]
fn open_peer_port_is_reported_unless_it_is_on_loopback() {
    assert_eq!(deployment("run").unwrap().warnings, [""; 0]);
    let open = deployment("--listen-peer-urls=http://10.0.0.1:2380").unwrap();
    assert!(open.warnings[0].contains("no authentication"));
}

#[test]
fn client_certificates_leave_no_other_way_in_from_another_machine() {
    let certified = |more: &str| {
        let tls = "--cert-file=a --key-file=b --trusted-ca-file=c --listen-client-urls=https://a:1";
        deployment(&format!("{tls}{more}"))
    };

    certified(",http://127.0.0.1:2").unwrap();
    for (more, expected) in [
        (",http://a:2", "http://a:2 would serve"),
        (" --listen-client-http-urls=http://0.0.0.0:2", "http://0.0.0.0:2 would serve"),
        (" --listen-peer-urls=http://a:2", "through the peer port"),
        (" --listen-peer-urls=https://a:2 --peer-auto-tls", "through the peer port"),
    ] {
        let error = certified(more).unwrap_err();
        assert!(error.contains(expected), "{more}: {error}");
    }
}

#[test]
fn secrets_that_do_not_fit_the_flags_are_refused() {
    for (line, variable, expected) in
        [(KUBEADM, "PAXOS_SECRET", "both given"), ("run", "PAXOS_PREVIOUS_SECRET", "new `secret`")]
    {
        let settings = Settings::default().with_vars([(variable, Secret::generate_text())]);
        let error = Deployment::new(&flags(line, &[]).unwrap(), settings.unwrap()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn directory_of_etcd_or_of_init_is_not_taken_for_empty() {
    for (inside, expected) in [("member/wal", "import"), ("core.toml", "serve")] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join(inside)).unwrap();
        let error = deployment(&format!("--data-dir={}", dir.path().display())).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn token_names_the_cluster_unless_it_is_the_default_of_etcd() {
    let name = |line| deployment(line).unwrap().settings.cluster_name;

    assert_eq!(name("--initial-cluster-token=staging").as_deref(), Some("staging"));
    assert_eq!(name("--initial-cluster-token=etcd-cluster"), None);
    assert!(!deployment(KUBEADM).unwrap().settings.founding);
}
