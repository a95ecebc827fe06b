//! Growing, shrinking and repairing a cluster, and the access control of its ports.

use std::fs;
use std::net::UdpSocket;

use testkit::Process;

use crate::cluster::{CLIENT_TLS, Cluster};
use crate::pki;
use crate::process::{ensure, output, until};

#[test]
#[ignore = "external: needs etcdctl"]
fn cluster_grows_as_under_kubeadm_and_replaces_its_wiped_first_member() {
    let mut cluster = Cluster::new();
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(1);
    cluster.members[0].wait_for_output("founded a new, empty cluster");
    cluster.ctl(0, "put key first").unwrap();

    let add = format!("member add m1 --learner --peer-urls={}", cluster.peer_url(1));
    cluster.ctl(0, &add).unwrap();
    assert!(cluster.ctl(0, &add).unwrap_err().contains("Peer URLs already exists"));
    let id = cluster.id(0, 1);
    let promote = format!("member promote {id}");
    assert!(cluster.ctl(0, &promote).unwrap_err().contains("in sync with leader"));
    cluster.start(1, 2, "existing");
    until("the learner has caught up", || cluster.ctl(1, "get key"));
    assert_eq!(cluster.id(1, 1), id);
    assert_eq!(cluster.entry(0, 1).unwrap()["isLearner"], true);
    until("the learner is promoted", || cluster.ctl(0, &promote));
    assert!(cluster.ctl(1, &promote).unwrap_err().contains("only promote a learner"));
    cluster.join(2);

    // Its own list names only itself, so it must learn from the others that a cluster exists.
    let first = cluster.id(1, 0);
    cluster.members.wipe(0);
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(3);
    assert_eq!(cluster.id(0, 0), first);
    assert_eq!(cluster.ctl(0, "get key --consistency=s").unwrap(), "key\nfirst\n");

    // The replacement votes, and the ids of the status and of the list agree.
    cluster.members.kill(1);
    until("two members take a write", || cluster.ctl(0, "put key second"));
    let status = &cluster.json(0, "endpoint status")[0]["Status"];
    let hex = |id: &serde_json::Value| format!("{:x}", id.as_u64().unwrap());
    assert_eq!(hex(&status["header"]["member_id"]), first);
    assert!([first, cluster.id(0, 2)].contains(&hex(&status["leader"])));
}

#[test]
#[ignore = "external: needs etcdctl"]
fn removed_member_stops_and_rejoins_only_after_member_add() {
    let mut cluster = Cluster::new();
    cluster.start_all();
    assert!(cluster.ctl(0, "member remove 1234").unwrap_err().contains("member not found"));
    cluster.ctl(2, &format!("member remove {}", cluster.id(0, 2))).unwrap();
    until("the removed member exits", || ensure(cluster.members[2].has_exited(), "it runs"));

    cluster.members.wipe(2);
    cluster.start(2, 3, "new");
    cluster.members[2].wait_for_output("was removed");
    assert!(cluster.probe(2, "GET /livez").unwrap().contains(" 200 "));
    assert!(cluster.probe(2, "GET /readyz").unwrap().contains(" 503 "));
    cluster.wait_for_voters(2);
    assert!(records_a_removal(&cluster));

    cluster.ctl(1, &format!("member add m2 --peer-urls={}", cluster.peer_url(2))).unwrap();
    // Otherwise a new leader would refuse the node once its placeholder is gone.
    assert!(!records_a_removal(&cluster));
    cluster.wait_for_voters(3);
}

fn records_a_removal(cluster: &Cluster) -> bool {
    cluster.ctl(0, "snapshot save state").unwrap();
    String::from_utf8_lossy(&fs::read(cluster.dir().join("state")).unwrap()).contains("removed/")
}

#[test]
#[ignore = "external: needs etcdctl"]
fn clients_need_a_certificate_and_new_certificates_need_no_restart() {
    let mut cluster = Cluster::new();
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(1);
    pki::generate(&cluster.dir().join("other"));
    let put = |cluster: &Cluster, flags: &str| {
        let line = format!("{flags} --command-timeout=500ms put intruder x");
        output(cluster.etcdctl(0).args(line.split_whitespace()))
    };
    put(&cluster, "--cacert=pki/etcd/ca.crt").unwrap_err();
    put(&cluster, &CLIENT_TLS.replace("pki/etcd/health", "other/health")).unwrap_err();
    cluster.members[0].wait_for_output("TLS handshake failed");
    assert_eq!(cluster.ctl(0, "get intruder").unwrap(), "");
    assert!(cluster.probe(0, "GET /metrics").unwrap().contains("core_revision 1"));
    assert!(cluster.probe(0, "POST /v3/kv/range").unwrap().contains(" 404 "));

    fs::write(cluster.dir().join("pki/etcd/server.key"), "").unwrap();
    cluster.members[0].wait_for_output("keeping the previous certificates");
    cluster.ctl(0, "put old certificates").unwrap();

    // A connected client loses its watch when its authority is replaced.
    let wait_for_sample = |sample: &str| {
        until(sample, || ensure(cluster.probe(0, "GET /metrics")?.contains(sample), "no sample"));
    };
    let mut watch = cluster.etcdctl(0);
    watch.args(CLIENT_TLS.split_whitespace()).args(["--dial-timeout=20s", "watch", "new"]);
    let _watch = Process::spawn(&mut watch);
    wait_for_sample("\ncore_watches 1\n");
    pki::generate(&cluster.dir().join("pki/etcd"));
    wait_for_sample("\ncore_watches 0\n");
    // The year 4096, which is the default of `rcgen`.
    wait_for_sample("\ncore_certificate_expiry_timestamp_seconds 67090118400\n");
    wait_for_sample("\npaxos_certificate_expiry_timestamp_seconds 67090118400\n");
    until("the new certificates work", || cluster.ctl(0, "put new certificates"));
}

#[test]
#[ignore = "external: needs etcdctl"]
fn members_found_a_cluster_and_heal_a_wiped_one_without_udp() {
    let mut cluster = Cluster::new();
    let address = |at| cluster.peer_url(at).replace("https://", "");
    let _udp_ports = [0, 1, 2].map(|at| UdpSocket::bind(address(at)).unwrap());
    cluster.variables.push(("PAXOS_TRANSPORT", "tcp"));
    cluster.start_all();
    until("the cluster takes a write", || cluster.ctl(0, "put key first"));

    // It lists only itself, so the others must reach it before it founds a cluster.
    cluster.members.wipe(0);
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(3);
    assert_eq!(cluster.ctl(0, "get key --consistency=s").unwrap(), "key\nfirst\n");
}
