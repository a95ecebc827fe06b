//! Changes of tables, keys and values between releases.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::panic::AssertUnwindSafe;
use std::path::Path;

use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use futures::{FutureExt as _, TryStreamExt as _};
use paxos::tables::{AnyTable, Key, Table, TableApp, Tables, Transaction, Value};
use paxos::{Context, StateDir, StateMachine as _};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tempfile::tempdir;

use super::map::{FILE, Map, Step, apply, open, rows, store};

type Json = serde_json::Value;

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Old {
    balance: u32,
    tags: HashSet<String>,
    cards: HashMap<String, OldCard>,
    history: Vec<i8>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct OldCard {
    limit: u64,
}

#[derive(Deserialize, Serialize)]
struct New {
    note: Option<String>,
    history: Vec<i8>,
    #[serde(default)]
    balance: u64,
    tags: HashSet<String>,
    cards: HashMap<String, NewCard>,
    #[serde(default)]
    tier: Tier,
}

#[derive(Deserialize, Serialize)]
struct NewCard {
    #[serde(flatten)]
    old: OldCard,
    #[serde(default = "yes")]
    is_active: bool,
}

#[derive(Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
enum Tier {
    #[default]
    Basic,
    Gold,
}

fn yes() -> bool {
    true
}

/// Returns an account that has the fields of `changes`, and otherwise always the same.
fn account<V: Value>(changes: &Json) -> V {
    let mut account = json!({
        "balance": 5,
        "tags": ["a", "b", "c", "d", "e", "f"],
        "cards": {"w": {"limit": 0}, "x": {"limit": 1}, "y": {"limit": 2}, "z": {"limit": 3}},
        "history": [1, -2],
    });
    account.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    serde_json::from_value(account).unwrap()
}

/// Returns the digest after each value has replaced the last.
fn digests<V: Value + Send>(values: impl IntoIterator<Item = V>) -> Vec<u128> {
    let table = rows::<u64, V>();
    let mut tx = Transaction::new::<Map<u64, V>>();
    let insert = |value| {
        tx.insert(table, &1, &value);
        tx.digest(&[&table])
    };
    values.into_iter().map(insert).collect()
}

#[test]
fn digest_ignores_hash_order_and_new_fields_with_their_defaults() {
    let changes = [json!({}), json!({"balance": 0}), json!({"cards": {}}), json!({})];
    assert_eq!(
        digests::<Old>(changes.iter().map(account)),
        digests::<New>(changes.iter().map(account))
    );
}

#[test]
fn digest_covers_every_field_whatever_was_hashed_before() {
    let changes = [
        json!({}),
        json!({"balance": 6}),
        json!({"note": "n"}),
        json!({"tier": "Gold"}),
        json!({"tags": ["a"]}),
        json!({"history": [-2, 1]}),
        json!({"cards": {}}),
        json!({"cards": {"w": {"limit": 0}}}),
        json!({"cards": {"w": {"limit": 0, "is_active": false}}}),
    ];
    let forwards = digests::<New>(changes.iter().map(account));
    assert_eq!(forwards.iter().collect::<HashSet<_>>().len(), changes.len());
    assert!(digests::<New>(changes.iter().rev().map(account)).iter().rev().eq(&forwards));
}

#[test]
fn tagged_variants_keep_their_own_defaults() {
    #[derive(Clone, Copy, Deserialize, Serialize)]
    #[serde(tag = "kind")]
    enum Door {
        Front {
            is_open: bool,
        },
        Back {
            #[serde(default = "yes")]
            is_open: bool,
        },
    }

    let back = Door::Back { is_open: true };
    assert_eq!(digests([Door::Front { is_open: true }, back])[1], digests([back])[0]);
}

fn assert_refused<K: Key + Send, V: Value + Send>(dir: impl AsRef<Path>, expected: &str) {
    let error = open::<K, V>(dir).unwrap_err();
    assert!(
        error.kind() == ErrorKind::Unsupported && error.to_string().contains(expected),
        "{error}"
    );
}

#[tokio::test]
async fn old_release_drops_only_defaults_and_listed_fields() {
    let dir = tempdir().unwrap();
    let changes = |key| match key {
        10 => json!({"note": "n"}),
        _ => json!({}),
    };
    store::<u64, New>(&dir, (0..20).map(|key| (key, account(&changes(key))))).await;

    assert_refused::<u64, Old>(&dir, "that this release would drop");

    apply(&mut open::<u64, New>(&dir).unwrap(), vec![vec![Step::Remove(10)]]).await;
    let mut old = open::<u64, Old>(&dir).unwrap();
    assert_eq!(old.view().get(rows::<u64, Old>(), &11).unwrap().balance, 5);
    apply(&mut old, vec![(0..10).map(Step::Remove).collect()]).await;

    let listed = tempdir().unwrap();
    store(&listed, [(1_u64, json!({"limit": 1, "retired": 2}))]).await;
    apply(&mut open::<u64, OldCard>(&listed).unwrap(), vec![vec![Step::Remove(1)]]).await;

    // An empty value is data where the default is another.
    store(&listed, [(1_u64, NewCard { old: OldCard { limit: 1 }, is_active: false })]).await;
    assert_refused::<u64, OldCard>(&listed, "would change a stored row");
}

#[tokio::test]
async fn command_stops_at_a_row_of_an_unchecked_table_that_it_would_change() {
    struct Exempt;

    impl TableApp for Exempt {
        type Command = ();
        type Reply = ();
        type Error = ();
        const TABLES: &[&dyn AnyTable] = &[&rows::<u64, Old>()];
        const REMOVED_FIELDS: &[&str] = &["rows"];

        fn apply(tx: &mut Transaction, _: &Context, (): ()) -> Result<(), ()> {
            tx.remove(rows::<u64, Old>(), &1).map(drop).ok_or(())
        }
    }

    let dir = tempdir().unwrap();
    store::<u64, New>(&dir, [(1, account(&json!({"note": "n"})))]).await;
    let mut tables = Tables::<Exempt>::open(&StateDir::unmanaged(dir.path())).unwrap();

    let panic = AssertUnwindSafe(apply(&mut tables, vec![()])).catch_unwind().await.unwrap_err();
    assert!(panic.downcast_ref::<String>().unwrap().contains("note"));
}

#[tokio::test]
async fn field_stays_listed_while_any_row_holds_its_data() {
    struct Unlisted;

    impl TableApp for Unlisted {
        type Command = ();
        type Reply = ();
        type Error = ();
        const TABLES: &[&dyn AnyTable] = &[&rows::<u64, OldCard>()];

        fn apply(_: &mut Transaction, _: &Context, (): ()) -> Result<(), ()> {
            Ok(())
        }
    }

    // `Map` lists the field. The row with data is outside the sample.
    let dir = tempdir().unwrap();
    store(&dir, (0..40_u64).map(|key| (key, OldCard { limit: 1 }))).await;
    store(&dir, [(20_u64, json!({"limit": 1, "retired": 2}))]).await;

    let open_unlisted = || Tables::<Unlisted>::open(&StateDir::unmanaged(dir.path()));
    assert!(open_unlisted().unwrap_err().to_string().contains("retired"));

    store(&dir, [(20_u64, OldCard { limit: 1 })]).await;
    open_unlisted().unwrap();
}

#[tokio::test]
async fn node_that_has_missed_a_release_adds_one_table_and_drops_another() {
    const ADDED: Table<u64, u64> = Table::new("added");
    const BOTH: &[&dyn AnyTable] = &[&rows::<u64, u64>(), &ADDED];
    const RENAMED: &[&dyn AnyTable] = &[&ADDED];

    struct Release<const KEEPS_OLD: bool>;

    impl<const KEEPS_OLD: bool> TableApp for Release<KEEPS_OLD> {
        type Command = ();
        type Reply = ();
        type Error = ();
        const TABLES: &'static [&'static dyn AnyTable] = if KEEPS_OLD { BOTH } else { RENAMED };
        const REMOVED_FIELDS: &'static [&'static str] = &["rows"];

        fn apply(_: &mut Transaction, _: &Context, (): ()) -> Result<(), ()> {
            Ok(())
        }
    }

    let dir = tempdir().unwrap();
    store(&dir, [(1_u64, 2_u64)]).await;
    let state_dir = || StateDir::unmanaged(dir.path());

    Tables::<Release<false>>::open(&state_dir()).unwrap();
    Tables::<Release<true>>::open(&state_dir()).unwrap();
    assert_eq!(open::<u64, u64>(&dir).unwrap().view().get(rows::<u64, u64>(), &1), Some(2));
}

#[tokio::test]
async fn release_that_would_misread_rows_does_not_start() {
    #[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    enum Reordered {
        Gold,
        Basic,
    }

    #[derive(Deserialize, Serialize)]
    struct Renamed {
        #[serde(alias = "limit")]
        maximum: u64,
    }

    let dir = tempdir().unwrap();
    store(&dir, [((Tier::Gold, 7_u8), OldCard { limit: 3 })]).await;
    assert_refused::<u64, Old>(&dir, "cannot read a key");
    assert_refused::<(Reordered, u8), OldCard>(&dir, "cannot read a key");
    assert_refused::<(Tier, u8), Old>(&dir, "missing field");
    assert_refused::<(Tier, u8), Renamed>(&dir, "would change a stored row");

    let wider = open::<(Tier, i64), OldCard>(&dir).unwrap();
    assert!(wider.view().contains(rows::<(Tier, i64), OldCard>(), &(Tier::Gold, 7)));
}

#[tokio::test]
async fn refused_command_leaves_no_trace_of_its_key() {
    let dir = tempdir().unwrap();
    let mut tables = open::<(Tier, u8), OldCard>(&dir).unwrap();
    let insert = |tier| Step::Insert((tier, 1), OldCard { limit: 1 });

    let mut images = Vec::new();
    for command in [vec![insert(Tier::Basic)], vec![insert(Tier::Gold), Step::Fail]] {
        apply(&mut tables, vec![command]).await;
        images.push(tables.snapshot().await.unwrap().try_collect::<Vec<_>>().await.unwrap());
    }
    assert_eq!(images[0], images[1]);
}

#[tokio::test]
async fn golden_file_opens_with_the_same_rows_digest_and_image() {
    let golden =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/service/tables/tables-1.db.gz");
    let row = |len: u64| {
        let changes = json!({"tags": ["t".repeat(len as usize)], "cards": {"x": {"limit": len}}});
        (len, account::<Old>(&changes))
    };
    let expected = || [0, 300, 3900, 5000, 80_000].map(row);

    let fresh = tempdir().unwrap();
    store(&fresh, expected()).await;
    if testkit::should_regenerate() {
        let mut packed =
            GzEncoder::new(File::open(fresh.path().join(FILE)).unwrap(), Compression::best());
        io::copy(&mut packed, &mut File::create(&golden).unwrap()).unwrap();
    }

    let dir = tempdir().unwrap();
    let mut unpacked = GzDecoder::new(File::open(golden).unwrap());
    io::copy(&mut unpacked, &mut File::create(dir.path().join(FILE)).unwrap()).unwrap();

    // Release 0.1.4 made the file longer without end after a long key.
    let file_len = |dir: &Path| std::fs::metadata(dir.join(FILE)).unwrap().len();
    let inflated = tempdir().unwrap();
    std::fs::copy(dir.path().join(FILE), inflated.path().join(FILE)).unwrap();
    let file = File::options().write(true).open(inflated.path().join(FILE)).unwrap();
    file.set_len(file_len(dir.path()) + 30 * 1025 * 4096).unwrap();

    for dir in [dir, fresh, inflated] {
        let tables = open::<u64, Old>(&dir).unwrap();
        assert!(file_len(dir.path()) < 4 << 20);
        assert!(tables.view().range(rows::<u64, Old>(), ..).eq(expected()));

        let image = tables.snapshot().await.unwrap().map_ok(Vec::from).try_concat().await.unwrap();
        assert_eq!(crc32c::crc32c(&image), 4_284_597_917);
    }
}
