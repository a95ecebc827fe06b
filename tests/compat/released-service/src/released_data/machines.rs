//! Opens a restored node of release 0.1.9, which has recorded its main group by a snapshot, and two
//! created groups by a snapshot and by a digest.

use std::fs;

use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{BackupOptions, StoredBackup};
use paxos::service::{Machine, restore_stored};
use paxos::{Group, GroupId, Kinds, Opener, Service, Settings};
use tokio::time::timeout;

use super::{fixture_site, unpack};
use crate::lines::Lines;
use crate::site::{PATIENCE, Site, retry};

const ARCHIVE: &str = "c619036c/machines.tar.gz";
const CREATED: [(GroupId, &str); 2] = [(GroupId::new(1), "plain"), (GroupId::new(2), "digested")];
/// The least slot after a restore.
const FLOOR_MIN: u64 = 1 << 37;

async fn start(mut settings: Settings) -> Service<Lines> {
    settings.group_replicas = 1;
    let kinds = Kinds::new()
        .machine("plain", |_| Lines::without_digest())
        .machine("digested", |_| Lines::with_digest())
        .machine_queries::<Lines>();
    let service = Opener::new(settings).kinds(kinds).machine(Lines::without_digest());
    let service = service.await.unwrap();

    service.serve_feed(Some);
    timeout(PATIENCE, service.ready()).await.unwrap().unwrap();
    service
}

async fn groups(service: &Service<Lines>) -> Vec<Group<Machine<Lines>>> {
    let mut groups = vec![service.group()];
    for (group, _) in CREATED {
        groups.push(retry(async || service.host().group(group).await).await);
    }
    groups
}

async fn append_to_all(service: &Service<Lines>, line: &str) {
    for group in groups(service).await {
        group.execute(line.to_owned()).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "writes a fixture, when run in a checkout of the release"]
async fn write_fixture() {
    let mut site = fixture_site("machines");
    site.peers.truncate(1);
    let service = start(site.settings(0)).await;
    for (group, kind) in CREATED {
        retry(async || service.host().create(group, kind).await).await;
    }
    append_to_all(&service, "backup").await;
    service.shutdown().await.unwrap();

    let backups = tempfile::tempdir().unwrap();
    let url = format!("file://{}", backups.path().display());
    let mut settings = site.settings(0);
    settings.backup.url = Some(url.clone());
    let service = start(settings).await;
    let backup = retry(async || StoredBackup::find(&url, &BackupOptions::default()).await).await;
    service.shutdown().await.unwrap();

    let dir = site.dir.join("0");
    fs::remove_dir_all(&dir).unwrap();
    restore_stored(&backup, &dir, &site.peers[0], &Progress::default()).await.unwrap();
    let service = start(site.settings(0)).await;
    let mut feed = service.group().feed::<String>().await.unwrap();
    append_to_all(&service, "seen").await;
    append_to_all(&service, "unseen").await;

    assert_eq!(feed.next().await.unwrap().command, "seen");
    fs::write(site.dir.join("position"), feed.position().to_string()).unwrap();
    service.shutdown().await.unwrap();
}

#[tokio::test]
async fn recorded_machines_keep_their_states_and_floors() {
    let root = unpack(ARCHIVE);
    let site = Site::new(&root.path().join("machines"), 1);

    // The second start reads what the first has left of the records.
    for expected in ["backup\nseen\nunseen\nnew\n", "backup\nseen\nunseen\nnew\nnew\n"] {
        let service = start(site.settings(0)).await;
        for group in groups(&service).await {
            let applied = group.execute_at("new".to_owned()).await.unwrap();
            assert_eq!(applied.reply, expected);
            assert!(applied.slot.number() > FLOOR_MIN);
        }
        service.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn feed_resumes_at_a_released_position() {
    let root = unpack(ARCHIVE);
    let site = Site::new(&root.path().join("machines"), 1);
    let position = fs::read_to_string(site.dir.join("position")).unwrap().parse().unwrap();
    let service = start(site.settings(0)).await;
    service.group().execute("new".to_owned()).await.unwrap();

    let mut feed = service.group().feed_from::<String>(position);
    for expected in ["unseen", "new"] {
        assert_eq!(timeout(PATIENCE, feed.next()).await.unwrap().unwrap().command, expected);
    }
    service.shutdown().await.unwrap();
}
