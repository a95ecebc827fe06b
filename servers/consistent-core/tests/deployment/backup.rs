//! Backups, and the move from etcd.

use std::fs;
use std::net::TcpStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use paxos::Settings;
use paxos::operations::backup::Progress;
use paxos::operations::backup_store::StoredBackup;
use serde_json::Value;
use testkit::{Minio, find_program};

use crate::cluster::{CLIENT_TLS, CORE, Cluster};
use crate::process::{command, ensure, output, until};

/// Writes keys with several versions, a lease and a deletion through member 0. Returns the lease.
fn fill(cluster: &Cluster) -> String {
    let granted = cluster.ctl(0, "lease grant 3600").unwrap();
    let lease = granted.split(' ').nth(1).unwrap().to_owned();
    for line in
        ["put a 1", "put a 2", "put gone x", &format!("put b 3 --lease={lease}"), "del gone"]
    {
        cluster.ctl(0, line).unwrap();
    }
    lease
}

/// Returns the revision and all keys with their metadata.
fn contents(cluster: &Cluster, at: u16) -> (i64, Value) {
    let all = cluster.json(at, "get --from-key !");
    (all["header"]["revision"].as_i64().unwrap(), all["kvs"].clone())
}

/// Checks a restored member's keys, and that it has skipped the revisions after `seen`. Returns its revision.
fn assert_restored(cluster: &Cluster, at: u16, seen: i64, keys: &Value) -> i64 {
    let (revision, found) = contents(cluster, at);
    assert_eq!(found, *keys);
    assert!(revision > seen + 1000, "{revision} after {seen}");
    let lost = cluster.ctl(at, &format!("get a --rev={}", seen + 1));
    assert!(lost.unwrap_err().contains("compacted"));
    revision
}

fn assert_revoking_deletes_its_key(cluster: &Cluster, lease: &str) {
    assert!(cluster.ctl(0, &format!("lease timetolive {lease}")).unwrap().contains("TTL(3600s)"));
    cluster.ctl(0, &format!("lease revoke {lease}")).unwrap();
    assert_eq!(cluster.ctl(0, "get b").unwrap(), "");
}

#[test]
#[ignore = "external: needs etcdctl"]
fn saved_snapshot_and_export_are_restored_as_new_clusters() {
    let mut cluster = Cluster::new();
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(1);
    let lease = fill(&cluster);
    let (revision, keys) = contents(&cluster, 0);
    cluster.ctl(0, "snapshot save saved").unwrap();
    cluster.members.kill(0);
    let (log, export) = (cluster.dir().join("m0/replica/data"), cluster.dir().join("exported"));
    assert!(cluster.restore("saved").unwrap_err().contains("holds a member"));
    cluster.start(0, 1, "new");
    assert_eq!(contents(&cluster, 0), (revision, keys.clone()));
    cluster.members.kill(0);
    paxos::operations::backup::export_stopped(log, export).unwrap();

    cluster.members.wipe(0);
    let saved = fs::read(cluster.dir().join("saved")).unwrap();
    fs::write(cluster.dir().join("short"), &saved[..saved.len() - 1]).unwrap();
    assert!(cluster.restore("short").unwrap_err().contains("truncated"));
    cluster.restore("saved").unwrap();
    cluster.start_all();
    let floor = assert_restored(&cluster, 2, revision, &keys);
    assert_eq!(cluster.ctl(2, "get a --rev=2 --print-value-only").unwrap().trim(), "1");
    cluster.ctl(2, &format!("compaction {floor}")).unwrap();
    assert!(cluster.ctl(2, "get a --rev=2").unwrap_err().contains("compacted"));
    assert_revoking_deletes_its_key(&cluster, &lease);

    (0..3).for_each(|at| cluster.members.wipe(at));
    let bump = 1 << 55;
    cluster.restore(&format!("exported --bump-revision={bump}")).unwrap();
    cluster.start(0, 1, "new");
    assert!(assert_restored(&cluster, 0, revision, &keys) >= revision + bump);
    assert_revoking_deletes_its_key(&cluster, &lease);
}

#[test]
#[ignore = "external: needs etcdctl and minio"]
fn scheduled_backup_in_a_bucket_restores_a_wiped_cluster() {
    let minio = Minio::start();
    let mut cluster = Cluster::new();
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(1);
    let lease = fill(&cluster);
    let (revision, keys) = contents(&cluster, 0);

    cluster.members.kill(0);
    cluster.variables =
        minio.variables().into_iter().map(|(name, value)| (name, &*value.leak())).collect();
    cluster.start(0, 1, "new");
    until("a backup", || {
        let page = cluster.probe(0, "GET /metrics")?;
        let size = page.lines().find_map(|line| line.strip_prefix("paxos_backup_last_size_bytes "));
        ensure(size.is_some_and(|size| size != "0"), size)
    });
    cluster.variables.clear();
    cluster.members.wipe(0);

    // As `paxosctl restore` does it, and on another member than the one that had id 1.
    let options = Settings::default().with_vars(minio.variables()).unwrap().backup;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let backup = runtime.block_on(StoredBackup::find(Minio::URL, &options)).unwrap();
    let dir = cluster.dir().join("m1");
    let address = cluster.peer_url(1).replace("https://", "");
    let progress = Progress::default();
    let restoring = paxos::service::restore_stored(&backup, &dir, &address, &progress);
    runtime.block_on(restoring).unwrap();
    cluster.start_all();
    let revision = assert_restored(&cluster, 2, revision, &keys);

    (0..3).for_each(|at| cluster.members.wipe(at));
    let mut restore = command(CORE, cluster.dir());
    restore.args(["restore", Minio::URL, "--data-dir=m0"]);
    restore.arg(format!("--initial-advertise-peer-urls={}", cluster.peer_url(0)));
    output(restore.envs(minio.variables())).unwrap();
    cluster.start(0, 1, "new");
    assert_restored(&cluster, 0, revision, &keys);
    assert_revoking_deletes_its_key(&cluster, &lease);
}

#[test]
#[ignore = "external: needs etcd and etcdctl"]
fn import_over_tls_keeps_revisions_versions_and_leases() {
    let etcd = find_program("ETCD", &["etcd"]);
    let mut cluster = Cluster::new();
    let etcd = cluster.start_etcd(&etcd);
    let lease = fill(&cluster);
    // More keys than `import` reads at once.
    for batch in 0..9 {
        let puts: Vec<_> = (0..128).map(|n| format!("put many/{batch}/{n} v\n")).collect();
        let script = cluster.dir().join("txn");
        fs::write(&script, format!("\n{}\n\n", puts.concat())).unwrap();
        let mut txn = cluster.etcdctl(0);
        txn.args(CLIENT_TLS.split_whitespace()).arg("txn").stdin(fs::File::open(script).unwrap());
        assert!(txn.output().unwrap().status.success());
    }
    let (revision, keys) = contents(&cluster, 0);
    cluster.ctl(0, "snapshot save etcd.db").unwrap();
    assert!(cluster.restore("etcd.db").unwrap_err().contains("consistent-core import"));
    assert!(cluster.import("--cacert=pki/etcd/ca.crt").unwrap_err().contains("--cert"));
    assert!(cluster.import(CLIENT_TLS).unwrap().contains("1154 keys and 1 leases"));
    drop(etcd);

    cluster.start(0, 1, "new");
    assert_eq!(contents(&cluster, 0), (revision + 1, keys));
    // The events of etcd's last revision were not copied.
    assert!(
        cluster.ctl(0, &format!("watch a --rev={revision}")).unwrap_err().contains("compacted")
    );
    until("a write", || cluster.ctl(0, "put a 3"));
    let entry = &cluster.json(0, "get a")["kvs"][0];
    assert_eq!((&entry["mod_revision"], &entry["version"]), (&(revision + 2).into(), &3.into()));
    assert_revoking_deletes_its_key(&cluster, &lease);
}

#[test]
#[ignore = "external: needs etcd and etcdctl"]
fn import_refuses_an_etcd_with_a_writer_or_with_roles() {
    let etcd = find_program("ETCD", &["etcd"]);
    let cluster = Cluster::new();
    let _etcd = cluster.start_etcd(&etcd);
    let dir = cluster.dir().join("m0");

    let is_writing = AtomicBool::new(true);
    let refusal = thread::scope(|scope| {
        let mut put = cluster.etcdctl(0);
        put.args(CLIENT_TLS.split_whitespace()).args(["put", "a", "1"]);
        let is_writing = &is_writing;
        scope.spawn(move || while is_writing.load(Relaxed) && put.output().is_ok() {});

        // An import may fit between two writes.
        let refusal = (0..100).find_map(|_| {
            let _removed = fs::remove_dir_all(&dir);
            cluster.import(CLIENT_TLS).err()
        });
        is_writing.store(false, Relaxed);
        refusal
    });
    assert!(refusal.unwrap().contains("took writes during the copy"));
    assert!(!dir.join("replica").exists());

    for line in ["user add root:word", "role add root", "user grant-role root root", "auth enable"]
    {
        cluster.ctl(0, line).unwrap();
    }
    assert!(cluster.import(CLIENT_TLS).unwrap_err().contains("etcdctl auth disable"));
    cluster.ctl(0, "--user=root:word auth disable").unwrap();
    cluster.import(CLIENT_TLS).unwrap();
}

#[test]
#[ignore = "external: needs etcdctl"]
fn member_without_a_quorum_saves_no_snapshot() {
    let mut cluster = Cluster::new();
    cluster.start_all();
    cluster.members.kill(1);
    cluster.members.kill(2);
    until("no leader", || ensure(!cluster.probe(0, "GET /readyz")?.contains(" 200 "), "ready"));

    cluster.ctl(0, "snapshot save saved").unwrap_err();
    assert!(!cluster.dir().join("saved").exists());
}

#[test]
#[ignore = "external: needs etcdctl"]
fn member_restarted_before_it_has_any_state_serves_no_clients() {
    let mut cluster = Cluster::new();
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(1);
    cluster.ctl(0, &format!("put large {}", "x".repeat(100_000))).unwrap();
    cluster.ctl(0, "snapshot save saved").unwrap();
    cluster.members.wipe(0);
    cluster.restore("saved").unwrap();
    // The restored state is in a snapshot, which now takes minutes to send.
    cluster.variables = vec![
        ("PAXOS_SNAPSHOT_SEND_BYTES_PER_SECOND", "100"),
        ("PAXOS_SNAPSHOT_CHUNK_BYTES", "4096"),
    ];
    cluster.start(0, 1, "new");
    cluster.start(1, 2, "existing");
    cluster.members[1].wait_for_output("joined cluster");
    cluster.members.kill_all();

    cluster.variables.clear();
    cluster.start(1, 2, "existing");
    cluster.members[1].wait_for_output("has no state to serve yet");
    let address = cluster.client_url(1).replace("https://", "");
    TcpStream::connect(address).unwrap_err();
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(2);
    assert_eq!(cluster.ctl(1, "get large --keys-only --consistency=s").unwrap().trim(), "large");
    assert!(!cluster.members[0].output().contains("new, empty cluster"));
}
