//! Opens the directories that this program wrote when it was built with the release.
//!
//! The members come back on other ports, because those of the fixtures may be in use.

mod machines;

use std::fs;
use std::path::Path;
use std::process::Command as Process;
use std::time::Duration;

use paxos::app::Replicated;
use paxos::{
    Change, ClientError, GroupError, GroupId, Node, ReplicaId, RequestNumber, SessionId,
    SessionRequest,
};
use tempfile::TempDir;

use crate::bank::{Bank, Command, deposit};
use crate::hosts::{create, host, move_away};
use crate::site::{Site, retry, wait_until};

const SESSION: SessionId = SessionId::new(77);
const THOUSAND_YEARS: Duration = Duration::from_secs(1000 * 365 * 86_400);
const MOVED: GroupId = GroupId::new(1);
const KEPT: GroupId = GroupId::new(2);
const RETIRED: GroupId = GroupId::new(3);

type BankNode = Node<Replicated<Bank>>;

/// Makes a deposit that is applied only once, however often this is called.
async fn deposit_once(node: &BankNode) {
    let request = SessionRequest {
        session: SESSION,
        request: RequestNumber::new(1),
        acknowledged_below: RequestNumber::new(0),
    };
    let client = node.client();
    let attempt = async || match client.execute_in_session(request, deposit("session", 5)).await {
        // A snapshot records that the request was applied, but not its reply.
        Ok(_) | Err(ClientError::ReplyNotKept { .. }) => Ok(()),
        Err(error) => Err(error),
    };
    retry(attempt).await;
}

async fn write_and_snapshot(node: &BankNode) {
    node.client().execute_all(vec![deposit("snapshot", 10), deposit("closed", 1)]).await.unwrap();
    node.client().open_session(SESSION, THOUSAND_YEARS).await.unwrap();
    deposit_once(node).await;
    retry(async || node.snapshot().await).await;
    retry(async || node.trim(None).await).await;
}

fn fixture_site(name: &str) -> Site {
    let dir = Path::new(&std::env::var_os("FIXTURE_DIR").expect("set FIXTURE_DIR")).join(name);
    Site { dir, peers: (1..=3).map(|number| format!("127.0.0.1:3070{number}")).collect() }
}

#[tokio::test]
#[ignore = "writes a fixture, when run in a checkout of the release"]
async fn write_app_fixture() {
    let site = fixture_site("app");
    let nodes = site.nodes().await;
    let app = &nodes[0];
    let node = app.node().unwrap();

    app.reconfigure(Change::Remove(nodes[2].id().unwrap())).await.unwrap();
    write_and_snapshot(node).await;
    app.reconfigure(Change::Remove(nodes[1].id().unwrap())).await.unwrap();
    retry(async || node.raise_level(1).await).await;
    app.execute_all(vec![deposit("log", 20), Command::Close("closed".into())]).await.unwrap();

    app.shutdown().await.unwrap();
    for removed in ["1", "2"] {
        fs::remove_dir_all(site.dir.join(removed)).unwrap();
    }
}

#[tokio::test]
#[ignore = "writes a fixture, when run in a checkout of the release"]
async fn write_hosts_fixture() {
    let hosts = fixture_site("hosts").hosts().await;
    for group in [MOVED, KEPT, RETIRED] {
        let voters = create(&hosts, group).await;
        let bank = retry(async || host(&hosts, voters[1]).app::<Bank>(group).await).await;
        write_and_snapshot(&bank.node().unwrap()).await;
        bank.execute(deposit("log", group.number())).await.unwrap();
    }

    move_away(&hosts, MOVED, ReplicaId::new(1)).await;
    hosts[0].retire(RETIRED).await.unwrap();
    for host in &hosts {
        wait_until("the deletion", || !host.host().unwrap().groups().contains(&RETIRED)).await;
    }

    for host in &hosts {
        host.shutdown().await.unwrap();
    }
}

fn unpack(archive: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures");
    let mut tar = Process::new("tar");
    tar.args(["--no-same-owner", "-xzmf"]).arg(fixtures.join(archive)).arg("-C").arg(dir.path());
    assert!(tar.status().unwrap().success(), "{tar:?}");
    dir
}

#[tokio::test]
async fn an_app_keeps_its_state_session_level_and_membership() {
    let dir = unpack("3a366149/app.tar.gz");
    let app = Site::new(&dir.path().join("app"), 1).nodes().await.remove(0);

    deposit_once(app.node().unwrap()).await;
    let expected = Bank::with(&[("snapshot", 10), ("session", 5), ("log", 20)]);
    assert_eq!(app.read(Bank::clone).await, Ok(expected));
    assert_eq!(app.status().unwrap().level.machine, 1);
    assert_eq!(app.membership().unwrap().members().count(), 1);

    assert_eq!(app.execute(Command::Close("log".into())).await, Ok(20));
    app.shutdown().await.unwrap();
}

#[tokio::test]
async fn hosts_keep_their_moved_and_retired_groups() {
    let dir = unpack("3a366149/hosts.tar.gz");
    let hosts = Site::new(&dir.path().join("hosts"), 3).hosts().await;

    let voters = [2, 3].map(ReplicaId::new);
    for group in [MOVED, KEPT] {
        assert_eq!(hosts[0].placement(group).unwrap().voters, voters);

        let mut log = group.number();
        for voter in voters {
            let bank = retry(async || host(&hosts, voter).app::<Bank>(group).await).await;
            deposit_once(&bank.node().unwrap()).await;
            let expected = [("snapshot", 10), ("closed", 1), ("session", 5), ("log", log)];
            assert_eq!(bank.read(Bank::clone).await, Ok(Bank::with(&expected)));

            log += 100;
            assert_eq!(bank.execute(deposit("log", 100)).await, Ok(log));
        }
    }

    assert!(matches!(hosts[0].app::<Bank>(MOVED).await, Err(GroupError::NotHere { .. })));
    assert_eq!(hosts[0].create(RETIRED, "bank").await, Err(GroupError::Retired(RETIRED)));
    assert_eq!(create(&hosts, GroupId::new(4)).await.len(), 2);
    for host in &hosts {
        host.shutdown().await.unwrap();
    }
}
