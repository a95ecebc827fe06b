//! Tests that directories and backups written by the releases open with all of their data.
//!
//! `tests/compat/fixtures`, under the repository root, has the commands that wrote them.

use std::fs;
use std::path::Path;

use etcd_api::client::{Client, revision};
use etcd_api::messages::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    MemberListRequest, MemberListResponse, RangeRequest, RangeResponse,
};
use tempfile::TempDir;
use testkit::{Process, free_ports};
use tonic::{Code, Request, Status};

use crate::cluster::CORE;
use crate::process::{command, output};

/// The first port in the fixture's `core.toml`. The test never uses it.
const FIXTURE_PORT: u16 = 28_950;
/// Each of the fixture's two rounds of writes makes 14 revisions, after the initial one.
const LAST_REVISION: i64 = 29;

/// Key, value, create revision, mod revision and version.
type Entry = (String, String, i64, i64, i64);

/// Returns the keys left by a round of writes whose first revision is `first`, in key order.
fn round(prefix: &str, first: i64) -> Vec<Entry> {
    let once =
        |key: &str, value: &str, at| (format!("{prefix}/{key}"), value.to_owned(), at, at, 1);
    let mut entries = vec![(format!("{prefix}/0"), "rewritten".to_owned(), first, first + 10, 2)];
    entries.extend((2..10).map(|n| once(&n.to_string(), &format!("value-{n}"), first + n)));
    entries.extend([once("leased", "held", first + 13), once("txn", "then", first + 12)]);
    entries
}

/// Returns all entries at `revision`, or the latest ones if it is 0.
async fn entries(client: &Client, revision: i64) -> Result<Vec<Entry>, Status> {
    let (key, range_end) = ("\0".into(), "\0".into());
    let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
    let all: RangeResponse = client.call("/etcdserverpb.KV/Range", Request::new(request)).await?;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let entries = all.kvs.iter().map(|kv| {
        (text(&kv.key), text(&kv.value), kv.create_revision, kv.mod_revision, kv.version)
    });
    Ok(entries.collect())
}

/// Returns the granted TTL and the keys of each lease.
async fn leases(client: &Client) -> Vec<(i64, Vec<bytes::Bytes>)> {
    let request = Request::new(LeaseLeasesRequest {});
    let listed: LeaseLeasesResponse =
        client.call("/etcdserverpb.Lease/LeaseLeases", request).await.unwrap();
    let mut leases = Vec::new();
    for lease in listed.leases {
        let request = Request::new(LeaseTimeToLiveRequest { id: lease.id, keys: true });
        let lease: LeaseTimeToLiveResponse =
            client.call("/etcdserverpb.Lease/LeaseTimeToLive", request).await.unwrap();
        leases.push((lease.granted_ttl, lease.keys));
    }
    leases.sort();
    leases
}

fn unpack(archive: &str) -> TempDir {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat/fixtures");
    testkit::unpack(fixtures.join(archive))
}

/// Starts a member with these arguments, checks its keys, history and leases, and
/// writes to it. Returns the ids of the members.
async fn assert_serves_fixture(
    dir: &Path,
    arguments: &str,
    port: u16,
    is_restored: bool,
) -> Vec<u64> {
    let address = format!("127.0.0.1:{port}");
    let member = Process::spawn(command(CORE, dir).args(arguments.split(' ')));
    member.wait_for_output("clients on");
    let client = Client::connect(&address).await.unwrap();

    let (in_snapshot, in_log) = (round("snapshot", 2), round("log", 16));
    assert_eq!(entries(&client, 0).await.unwrap(), [in_log, in_snapshot.clone()].concat());
    let last = revision(client.get("log/0").await.unwrap().header);
    assert!(if is_restored { last > 1 << 37 } else { last == LAST_REVISION }, "{last}");
    assert_eq!(entries(&client, 15).await.unwrap(), in_snapshot);
    let oldest = [0, 1].map(|n| (format!("snapshot/{n}"), format!("value-{n}"), n + 2, n + 2, 1));
    assert_eq!(entries(&client, 3).await.unwrap(), oldest);
    assert_eq!(entries(&client, 2).await.unwrap_err().code(), Code::OutOfRange);
    let held = ["log/leased", "snapshot/leased"].map(|key| (86_400, vec![key.into()]));
    assert_eq!(leases(&client).await, held);

    let request = Request::new(MemberListRequest::default());
    let listed: MemberListResponse =
        client.call("/etcdserverpb.Cluster/MemberList", request).await.unwrap();

    assert_eq!(client.put("new", "write").await.unwrap(), last + 1);
    assert_eq!(client.get("new").await.unwrap().kvs[0].value, "write");
    listed.members.iter().map(|member| member.id).collect()
}

/// Runs the member in `data_dir` with the fixture's flags, except for the ports.
async fn assert_runs_fixture(dir: &Path, data_dir: &str, is_restored: bool) {
    let port = free_ports(1);
    let clients = format!("http://127.0.0.1:{port}");
    let peers = format!("http://127.0.0.1:{}", port + 100);
    let arguments = format!(
        "run --name=only --data-dir={data_dir} --initial-cluster-token=fixture \
         --listen-client-urls={clients} --advertise-client-urls={clients} \
         --listen-peer-urls={peers} --initial-advertise-peer-urls={peers} \
         --initial-cluster=only={peers}"
    );
    assert_eq!(assert_serves_fixture(dir, &arguments, port, is_restored).await.len(), 1);
}

#[tokio::test]
async fn released_directory_of_serve_keeps_its_data() {
    let dir = unpack("consistent-core.tar.gz");
    let port = free_ports(3);
    let file = dir.path().join("core/1/core.toml");
    let mut text = fs::read_to_string(&file).unwrap();
    for offset in [0, 1, 2, 100, 101, 102] {
        text = text.replace(&format!(":{}", FIXTURE_PORT + offset), &format!(":{}", port + offset));
    }
    fs::write(file, text).unwrap();

    // Member 3 was removed before the snapshot, member 2 after it.
    assert_eq!(assert_serves_fixture(dir.path(), "serve core/1", port, false).await, [1]);
}

#[tokio::test]
async fn released_directory_of_run_keeps_its_data() {
    let dir = unpack("3a366149/consistent-core.tar.gz");
    assert_runs_fixture(dir.path(), "core", false).await;
}

#[tokio::test]
async fn released_backup_is_restored_with_its_data() {
    let dir = unpack("3a366149/consistent-core.tar.gz");
    output(command(CORE, dir.path()).args(["restore", "core.backup", "--data-dir=new"])).unwrap();
    assert_runs_fixture(dir.path(), "new", true).await;
}
