//! The tables and their file: syncs, images, space and damage.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use paxos::sim::simulate;
use paxos::tables::{Table, Tables};
use paxos::{Slot, SnapshotStream, StateMachine as _};
use scratch_space::Scratch;
use tempfile::tempdir;

use super::map::{self, FILE, Map, Step, apply, rows, store};

const ROWS: Table<u64, Bytes> = rows();
const PAGE_BYTES: usize = 4096;

type Blobs = Tables<Map<u64, Bytes>>;
type Model = BTreeMap<u64, Bytes>;

fn open(dir: impl AsRef<Path>) -> io::Result<Blobs> {
    map::open(dir)
}

fn blob(seed: u64, len: u64) -> Bytes {
    let pattern = format!("<blob {seed:09}>!");
    Bytes::from(pattern.repeat(len as usize / pattern.len() + 1)).slice(..len as usize)
}

fn blobs(count: u64, len: u64) -> Model {
    (0..count).map(|key| (key, blob(key, len))).collect()
}

fn contents(tables: &Blobs) -> Model {
    tables.view().range(ROWS, ..).collect()
}

async fn image(tables: &Blobs) -> Vec<u8> {
    tables.snapshot().await.unwrap().map_ok(Vec::from).try_concat().await.unwrap()
}

fn in_chunks(image: &[u8]) -> SnapshotStream {
    let chunks: Vec<_> = image.chunks(7001).map(Bytes::copy_from_slice).collect();
    stream::iter(chunks).map(Ok).boxed()
}

#[tokio::test]
async fn killed_process_leaves_the_synced_slot_and_its_rows() {
    let dir = tempdir().unwrap();
    let mut tables = open(&dir).unwrap();
    apply(&mut tables, vec![vec![Step::Insert(0, blob(0, 10))]]).await;
    tables.sync_state(Slot::new(5)).unwrap().await.unwrap();
    apply(&mut tables, vec![vec![Step::Insert(0, blob(1, 200_000))]]).await;
    assert!(open(&dir).unwrap_err().to_string().contains("cannot lock"));

    let copy = tempdir().unwrap();
    fs::copy(dir.path().join(FILE), copy.path().join(FILE)).unwrap();
    let copy = open(&copy).unwrap();
    assert_eq!((copy.applied(), contents(&copy)), (Slot::new(5), blobs(1, 10)));
}

#[test]
fn batch_that_fills_a_layer_is_answered_before_that_is_written() {
    simulate(async {
        let dir = Scratch::new();
        let mut tables = open(dir.path()).unwrap();
        let has_last_row = || {
            let file = paxos_env::fs::read(dir.path().join(FILE)).unwrap();
            let row = blob(199, 16);
            file.windows(row.len()).any(|text| row == *text)
        };

        // redb may keep a volatile commit in memory. The flush that passes 1,024 rows is durable.
        let insert = |key| Step::Insert(key, blob(key, 20));
        apply(&mut tables, vec![(200..1100).map(insert).collect()]).await;
        tokio::time::sleep(Duration::from_secs(5)).await;

        apply(&mut tables, vec![(0..200).map(insert).collect()]).await;
        assert!(!has_last_row());
        assert_eq!(contents(&tables), blobs(1100, 20));

        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(has_last_row());
        assert_eq!(contents(&tables), blobs(1100, 20));
    });
}

#[tokio::test]
async fn only_a_whole_image_replaces_the_tables() {
    let dirs = [tempdir().unwrap(), tempdir().unwrap()];
    store(&dirs[0], blobs(40, 9000)).await;
    store(&dirs[1], blobs(50, 10)).await;
    let [mut source, mut target] = dirs.each_ref().map(|dir| open(dir).unwrap());
    apply(&mut source, vec![vec![Step::Remove(39)]]).await;
    let whole = image(&source).await;

    let slot = Slot::new(9);
    // The last record has a head, a key and a value.
    for len in [0, 10, whole.len() - (16 + 7 + 9003), whole.len() - 1] {
        target.restore(slot, in_chunks(&whole[..len])).await.unwrap_err();
        assert_eq!(contents(&target), blobs(50, 10));
    }
    target.restore_in_place(slot, in_chunks(&whole[..999])).await.unwrap_err();
    let files = fs::read_dir(&dirs[1]).unwrap().map(|entry| entry.unwrap().file_name());
    let mut files: Vec<_> = files.collect();
    files.sort();
    assert_eq!(files, ["dropped-fields", "table-names"]);

    target.restore_in_place(slot, in_chunks(&whole)).await.unwrap();
    assert_eq!((target.applied(), target.digest()), (slot, source.digest()));
    assert_eq!(contents(&target), blobs(39, 9000));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn open_copy_saves_a_row_once_however_often_it_changes() {
    let dir = tempdir().unwrap();
    store(&dir, blobs(20, 10_000)).await;
    let mut tables = open(&dir).unwrap();
    let expected = image(&tables).await;

    let copy = tables.snapshot().await.unwrap();
    for round in 100..110 {
        let steps = (0..25).map(|key| Step::Insert(key, blob(round, 10_000)));
        apply(&mut tables, vec![steps.collect()]).await;
    }

    let saved = dir.path().canonicalize().unwrap().join("tables.saved (deleted)");
    let mut links = fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap().path());
    let link = links.find(|link| fs::read_link(link).is_ok_and(|target| target == saved));
    let bytes = fs::metadata(link.unwrap()).unwrap().len();
    assert!((200_000..210_000).contains(&bytes), "{bytes}");
    assert!(copy.map_ok(Vec::from).try_concat().await.unwrap() == expected);
}

/// Returns the offsets of the pages that were ever written.
fn written_pages(file: &[u8]) -> Vec<usize> {
    let is_written = |offset: &usize| file[*offset..][..PAGE_BYTES] != [0; PAGE_BYTES];
    (0..file.len()).step_by(PAGE_BYTES).filter(is_written).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn file_stays_close_to_the_size_of_its_rows() {
    // redb alone takes twice the size for each. The last spans two pages of checksums.
    for (count, len, percent_max) in [(4000, 250, 170), (250, 4200, 130), (130, 33_000, 110)] {
        let dir = tempdir().unwrap();
        store(&dir, blobs(count, len)).await;
        assert_eq!(contents(&open(&dir).unwrap()), blobs(count, len));

        let pages = written_pages(&fs::read(dir.path().join(FILE)).unwrap()).len();
        let percent = (pages * PAGE_BYTES * 100) as u64 / (count * len);
        assert!(percent <= percent_max, "rows of {len} bytes take {percent} %");
        let estimate = open(&dir).unwrap().state_bytes() * 100 / (count * len);
        assert!(estimate.abs_diff(percent) <= 12, "{estimate} % is not {percent} %");
    }
}

fn scrub(tables: &Blobs) -> io::Result<()> {
    let mut cursor = Some(Vec::new());
    while let Some(from) = cursor {
        cursor = tables.files().unwrap().scrub(&from)?.next;
    }
    Ok(())
}

#[tokio::test]
async fn damage_to_any_page_is_noticed_or_harmless() {
    let dir = tempdir().unwrap();
    let path = dir.path().join(FILE);
    let model = blobs(40, 500);
    store(&dir, model.clone()).await;
    let intact = fs::read(&path).unwrap();

    let flipped = written_pages(&intact).into_iter().map(|offset| {
        let mut bytes = intact.clone();
        // In the header, this bit chooses between redb's last two commits.
        bytes[offset + 19] ^= 1;
        bytes
    });
    let mut noticed = 0;
    for bytes in flipped.chain([0, 600, intact.len() / 2].map(|len| intact[..len].to_vec())) {
        fs::write(&path, bytes).unwrap();
        match open(&dir).and_then(|tables| scrub(&tables).map(|()| contents(&tables))) {
            Ok(found) => assert_eq!(found, model),
            Err(error) => {
                assert!(
                    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof),
                    "{error}"
                );
                noticed += 1;
            }
        }
    }
    assert!(noticed >= 10, "{noticed}");
}

fn damage_row(dir: &Path, key: u64) {
    let bytes = fs::read(dir.join(FILE)).unwrap();
    let start = blob(key, 16);
    let holds_row = |offset: &usize| bytes[*offset..][..64].windows(16).any(|text| start == *text);
    let offset = written_pages(&bytes).into_iter().find(holds_row).unwrap() as u64;
    File::options()
        .write(true)
        .open(dir.join(FILE))
        .unwrap()
        .write_all_at(b"?", offset + 99)
        .unwrap();
}

#[tokio::test]
async fn scrub_finds_damage_under_a_cached_page() {
    let dir = tempdir().unwrap();
    store(&dir, blobs(3, 4000)).await;
    let tables = open(&dir).unwrap();
    scrub(&tables).unwrap();

    damage_row(dir.path(), 1);
    assert_eq!(scrub(&tables).unwrap_err().kind(), ErrorKind::InvalidData);
}

#[tokio::test]
async fn command_that_catches_a_storage_error_still_gets_no_reply() {
    let dir = tempdir().unwrap();
    let mut tables = open(&dir).unwrap();
    let steps = blobs(400, 4000).into_iter().map(|(key, value)| Step::Insert(key, value));
    apply(&mut tables, vec![steps.collect()]).await;
    for key in 100..300 {
        damage_row(dir.path(), key);
        if catch_unwind(AssertUnwindSafe(|| tables.view().get(ROWS, &key))).is_err() {
            break;
        }
    }

    let applying = apply(&mut tables, vec![vec![Step::ScanCarelessly]]);
    let panic = AssertUnwindSafe(applying).catch_unwind().await.unwrap_err();
    assert!(panic.downcast_ref::<String>().unwrap().contains("wrong checksum"));
    assert_eq!(tables.applied(), Slot::FIRST);
}
