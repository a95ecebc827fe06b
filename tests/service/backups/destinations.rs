//! Backups in a directory and in a bucket, and the verbs that list and verify them.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use paxos::operations::backup_store::{
    ArchiveError, BackupId, BackupOptions, Destination, Manifest, StoredBackup,
};
use paxos::{ClusterId, Settings};
use testkit::{Minio, eventually};

const DAY: Duration = Duration::from_hours(24);

pub(super) fn id(cluster: u128, day: u8) -> BackupId {
    let cluster = ClusterId::new(cluster);
    format!("{cluster}/202701{day:02}T000000.000Z-0123456789abcdef").try_into().unwrap()
}

fn directory(dir: &Path) -> Destination {
    Destination::open(dir.to_str().unwrap(), &BackupOptions::default()).unwrap()
}

fn options(minio: &Minio) -> BackupOptions {
    Settings::default().with_vars(minio.variables()).unwrap().backup
}

pub(super) async fn upload(destination: &Destination, id: &BackupId, bytes: &[u8]) -> Manifest {
    let mut upload = destination.create(id, "data", bytes.len() as u64).await.unwrap();
    upload.write(bytes).await.unwrap();

    let mut manifest = Manifest::default();
    manifest.application = Some("bank".to_owned());
    manifest.files.push(upload.finish().await.unwrap());
    manifest
}

pub(super) async fn store(destination: &Destination, id: &BackupId, bytes: &[u8]) {
    destination.commit(id, &upload(destination, id, bytes).await).await.unwrap();
}

pub(super) async fn listed(destination: &Destination) -> Vec<BackupId> {
    let mut ids = Vec::new();
    for backup in destination.list().await.unwrap() {
        ids.push(StoredBackup::open(destination, &backup).await.unwrap().id().clone());
    }
    ids
}

fn set_age(path: &Path, age: Duration) {
    File::open(path).unwrap().set_modified(SystemTime::now() - age).unwrap();
}

/// Returns the exit code and all output.
fn paxosctl(variables: &[(&str, String)], line: &str) -> (i32, String) {
    let mut command = testkit::command(env!("CARGO_BIN_EXE_paxosctl"));
    let output = command.envs(variables.to_vec()).args(line.split(' ')).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Checks what every kind of destination must do.
async fn check_destination(variables: &[(&str, String)]) {
    let options = Settings::default().with_vars(variables.to_vec()).unwrap().backup;
    let url = options.url.as_ref().unwrap();
    let destination = Destination::open(url, &options).unwrap();
    let expect = |line: &str, code, text: &str| {
        let output = paxosctl(variables, line);
        assert!(output.0 == code && output.1.contains(text), "{line}: {output:?}");
    };

    // More than one part, and more than one read.
    let large = (0..251).collect::<Vec<u8>>().repeat(34_000);
    let manifest = upload(&destination, &id(1, 1), &large).await;
    destination.commit(&id(1, 2), &manifest).await.unwrap_err();
    expect("backups", 1, "no complete backup");
    expect("verify --all", 1, "no complete backup");

    destination.commit(&id(1, 1), &manifest).await.unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let found = StoredBackup::find(url, &options).await.unwrap();
    let copy = found.copy_to(&directory(scratch.path())).await.unwrap();
    let path = copy.path("data").unwrap();
    assert!(fs::read(&path).unwrap().eq(&large));
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0);

    store(&destination, &id(1, 2), b"").await;
    store(&destination, &id(1, 3), b"third").await;
    expect("verify", 0, &format!("{} is intact", id(1, 3)));

    store(&destination, &id(2, 4), b"refounded").await;
    destination.prune(&id(2, 4), 1).await.unwrap();
    destination.prune(&id(1, 9), 1).await.unwrap();
    destination.prune(&id(1, 3), 2).await.unwrap();
    assert_eq!(listed(&destination).await, [id(1, 2), id(1, 3), id(2, 4)]);
    found.read("data").await.unwrap_err();
    expect("backups", 0, &destination.url_of(&id(1, 2)));
    expect("backups --json", 0, r#""application":"bank""#);
    expect("verify", 1, "several clusters");
    expect(&format!("verify {url}/{}/", ClusterId::new(1)), 0, &id(1, 3).to_string());
    expect(&format!("verify {url}/{}", id(1, 2)), 0, "is intact");

    upload(&destination, &id(1, 3), b"thirD").await;
    upload(&destination, &id(2, 4), b"refounded!").await;
    expect("verify --all", 1, "2 of 3 backups failed");
}

#[tokio::test]
async fn directory_stores_lists_prunes_and_verifies() {
    let dir = tempfile::tempdir().unwrap();
    check_destination(&[("PAXOS_BACKUP_URL", format!("file://{}/a/b", dir.path().display()))])
        .await;
}

#[tokio::test]
#[ignore = "external: needs minio"]
async fn bucket_stores_lists_prunes_verifies_and_aborts() {
    let minio = Minio::start();
    let with = |name, value: &str| [minio.variables(), vec![(name, value.to_owned())]].concat();
    check_destination(&with("PAXOS_BACKUP_ENCRYPTION", "AES256")).await;

    let (_, text) = paxosctl(&with("PAXOS_BACKUP_SECRET_ACCESS_KEY", "mistyped"), "backups");
    assert!(text.contains("SignatureDoesNotMatch") && !text.contains("mistyped"), "{text}");
    let (_, text) = paxosctl(&minio.variables(), "backups s3://missing");
    assert!(text.contains("NoSuchBucket"), "{text}");

    let mut options = options(&minio);
    let destination = Destination::open(Minio::URL, &options).unwrap();
    let mut upload = destination.create(&id(3, 1), "data", 1).await.unwrap();
    upload.write(&vec![0; 9 << 20]).await.unwrap();
    assert_eq!(minio.open_uploads(), 1);
    drop(upload);
    eventually("the abort", async || (minio.open_uploads() == 0).then_some(())).await;

    // The server refuses a key that it lacks, so the request for encryption reaches it.
    options.kms_key_id = Some("unknown".to_owned());
    let destination = Destination::open(Minio::URL, &options).unwrap();
    destination.create(&id(3, 1), "data", 1).await.unwrap().finish().await.unwrap_err();
}

/// `UPLOAD_MIB` sets the size.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "external: needs minio"]
#[expect(clippy::print_stdout, reason = "the figure of a long run")]
async fn large_upload_adds_under_64_mib_of_memory() {
    let size = std::env::var("UPLOAD_MIB").ok().map(|text| text.parse::<u64>().unwrap());
    if size.is_none() && !testkit::in_child_process(&[]) {
        return;
    }
    let peak_mib = || {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let (_, rest) = status.split_once("VmHWM:").unwrap();
        rest.split_whitespace().next().unwrap().parse::<u64>().unwrap() >> 10
    };

    let minio = Minio::start();
    let size = size.unwrap_or(96);
    let block = vec![7; 1 << 20];
    let before = peak_mib();
    let destination = Destination::open(Minio::URL, &options(&minio)).unwrap();
    let mut upload = destination.create(&id(1, 1), "data", size << 20).await.unwrap();
    for _ in 0..size {
        upload.write(&block).await.unwrap();
    }
    assert_eq!(upload.finish().await.unwrap().bytes, size << 20);

    let added = peak_mib() - before;
    println!("uploading {size} MiB added {added} MiB");
    assert!(added < 64);
}

#[tokio::test]
async fn manifest_keeps_its_format_and_every_flipped_byte_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    store(&destination, &id(1, 1), b"older").await;
    store(&destination, &id(1, 2), b"abc").await;
    let path = |name| dir.path().join(format!("{}/{name}", id(1, 2)));
    assert_eq!(fs::read_to_string(path("MANIFEST")).unwrap(), include_str!("manifest-1.txt"));

    let verify = async || {
        StoredBackup::find(destination.url(), &BackupOptions::default()).await?.verify().await
    };
    for path in ["MANIFEST", "data"].map(path) {
        let mut bytes = fs::read(&path).unwrap();
        for offset in 0..bytes.len() {
            bytes[offset] ^= 1;
            fs::write(&path, &bytes).unwrap();
            assert!(verify().await.is_err(), "{path:?} at {offset}");
            bytes[offset] ^= 1;
        }
        fs::write(&path, &bytes).unwrap();
    }
    verify().await.unwrap();
}

#[tokio::test]
async fn retention_spares_foreign_files_running_backups_and_the_newest_of_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    let path = |day, name| dir.path().join(format!("{}/{name}", id(1, day)));
    for (day, age) in [(1, 9), (2, 1), (3, 2)] {
        store(&destination, &id(1, day), b"x").await;
        set_age(&path(day, "MANIFEST"), DAY * age);
    }
    assert_eq!(listed(&destination).await, [id(1, 1), id(1, 3), id(1, 2)]);
    let found = StoredBackup::find(destination.url(), &BackupOptions::default()).await;
    assert!(matches!(found, Err(ArchiveError::Ambiguous { .. })), "{found:?}");

    let notes = dir.path().join(format!("{}/notes", ClusterId::new(1)));
    fs::write(&notes, "mine").unwrap();
    set_age(&notes, DAY * 2);
    upload(&destination, &id(1, 4), b"crashed").await;
    set_age(&path(4, "data"), DAY * 2);
    upload(&destination, &id(1, 5), b"running").await;
    store(&destination, &id(1, 6), b"x").await;

    destination.prune(&id(1, 6), 2).await.unwrap();
    assert_eq!(listed(&destination).await, [id(1, 3), id(1, 2), id(1, 6)]);
    assert!(notes.exists() && path(5, "data").exists());
    assert!(!path(1, "").exists() && !path(4, "").exists());
}
