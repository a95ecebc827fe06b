//! Indexes, ranges and migrations against a filter over a `BTreeMap`, through releases that add,
//! remove and change them.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{Bound, RangeBounds as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};

use paxos::tables::{
    AnyIndex, AnyTable, Borrowed, ForEachRow, Index, Migration, MoveRows, Retired, Table, TableApp,
    Tables, Transaction, View,
};
use paxos::types::machine::TableMachine as _;
use paxos::{Context, LogClock, StateDir, StateMachine as _};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;
use testkit::Rng;

use super::map::apply;

type Tags = Vec<String>;
type Model = BTreeMap<u16, Tags>;
/// A key of the index, and the row's own.
type Entry = ((String, u8), u16);

const NOTES: Table<u16, Tags> = Table::new("notes");
const MOVED: Table<(String, u16), Tags> = Table::new("moved");
const SEEN: Table<u16, ()> = Table::new("seen");
const BY_TAG: Index<(String, u8), u16, Tags> = Index::many("by_tag", NOTES, |_, tags| derive(tags));
const MOVE: &dyn Migration =
    &MoveRows::new("move", 1, NOTES, MOVED, |id, tags| (moved_key(id), tags));
const SEE: &dyn Migration =
    &ForEachRow::new("see", 1, MOVED, |tx, (_, id), _| tx.insert(SEEN, &id, &()));

const IDS: u64 = 300;
/// The ids from here on get the same key in `MOVED`.
const COLLIDING: u16 = 1000;

/// What the program of the next start has.
#[derive(Clone, Copy, Default)]
struct Release {
    has_index: bool,
    /// Changes the index's function.
    variant: u8,
    level: u32,
    has_migrations: bool,
    retires_migrations: bool,
}

thread_local! {
    static RELEASE: Cell<Release> = Cell::default();
}

/// The index's function runs on other threads.
static VARIANT: AtomicU8 = AtomicU8::new(0);

fn derive(tags: &Tags) -> Vec<(String, u8)> {
    let variant = VARIANT.load(Ordering::Relaxed);
    tags.iter().map(|tag| (tag.clone(), (tag.len() as u8).wrapping_add(variant) % 3)).collect()
}

fn moved_key(id: u16) -> (String, u16) {
    ((id.min(COLLIDING) % 7).to_string(), id.min(COLLIDING))
}

#[derive(Deserialize, Serialize)]
enum Step {
    Insert(u16, Tags),
    RemoveRange(u16, u16),
    RemoveUntagged,
    Fail,
}

struct Notes;

impl TableApp for Notes {
    type Command = Vec<Step>;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&NOTES, &MOVED, &SEEN];
    /// So little that a build sorts in several runs.
    const CACHE_BYTES: usize = 32 << 10;

    fn apply(tx: &mut Transaction, _: &Context, steps: Vec<Step>) -> Result<(), ()> {
        let has_moved = tx.has_migrated(MOVE);
        for step in steps {
            match step {
                Step::Insert(id, tags) if has_moved => tx.insert(MOVED, &moved_key(id), &tags),
                Step::Insert(id, tags) => tx.insert(NOTES, &id, &tags),
                Step::RemoveRange(from, to) if has_moved => {
                    _ = tx.retain(MOVED, |(_, id), _| !(from..to).contains(id));
                }
                Step::RemoveRange(from, to) => _ = tx.remove_range(NOTES, from..to),
                Step::RemoveUntagged if has_moved => {
                    _ = tx.retain(MOVED, |_, tags| !tags.is_empty());
                }
                Step::RemoveUntagged => _ = tx.retain(NOTES, |_, tags| !tags.is_empty()),
                Step::Fail => return Err(()),
            }
        }
        Ok(())
    }

    fn level() -> u32 {
        RELEASE.get().level
    }

    fn indexes() -> Vec<&'static dyn AnyIndex> {
        if RELEASE.get().has_index { vec![&BY_TAG] } else { Vec::new() }
    }

    fn migrations() -> Vec<&'static dyn Migration> {
        if RELEASE.get().retires_migrations {
            return vec![const { &Retired::new("move", 1) }, const { &Retired::new("see", 1) }];
        }
        if RELEASE.get().has_migrations { vec![MOVE, SEE] } else { Vec::new() }
    }
}

fn open(dir: impl AsRef<Path>, release: Release) -> io::Result<Tables<Notes>> {
    RELEASE.set(release);
    if release.has_index {
        VARIANT.store(release.variant, Ordering::Relaxed);
    }

    let mut tables = Tables::open(&StateDir::unmanaged(dir.as_ref()))?;
    tables.raised(release.level);
    Ok(tables)
}

async fn copy(from: &Tables<Notes>, dir: impl AsRef<Path>, release: Release) -> Tables<Notes> {
    let mut tables = open(dir, release).unwrap();
    tables.restore(from.applied(), from.snapshot().await.unwrap()).await.unwrap();
    assert_eq!(tables.digest(), from.digest());
    tables
}

pub(super) async fn step(tables: &mut Tables<impl TableApp>, rows: u16) {
    let step = tables.pending_migration().map_or(rows.into(), |status| status.step(rows));
    tables.apply_migration_step(tables.applied().next(), LogClock::default(), step).await;
}

/// A few are longer than the keys that the file stores in another way, and than a page.
fn tag(rng: &mut Rng) -> String {
    let padding = if rng.permille(20) { rng.pick(&[995, 1010, 2040, 5000]) } else { 0 };
    let letters =
        (0..rng.below(3)).map(|_| rng.pick(&['\0', 'a', 'b', '\u{e9}'])).collect::<String>();
    letters + &"a".repeat(padding)
}

fn bound(rng: &mut Rng) -> Bound<(String, u8)> {
    let key = (tag(rng), rng.below(3) as u8);
    match rng.below(5) {
        0 => Bound::Unbounded,
        1 | 2 => Bound::Included(key),
        _ => Bound::Excluded(key),
    }
}

/// One command in five fails after its writes.
fn command(rng: &mut Rng, model: &mut Model) -> Vec<Step> {
    let mut changed = model.clone();
    let mut steps = Vec::new();
    for _ in 0..8 {
        let id = rng.below(IDS) as u16;
        steps.push(match rng.below(40) {
            0 => {
                changed.retain(|_, tags| !tags.is_empty());
                Step::RemoveUntagged
            }
            1..4 => {
                changed.retain(|other, _| !(id..id + 4).contains(other));
                Step::RemoveRange(id, id + 4)
            }
            _ => {
                let tags: Tags = (0..rng.below(4)).map(|_| tag(rng)).collect();
                changed.insert(id, tags.clone());
                Step::Insert(id, tags)
            }
        });
    }

    if rng.permille(200) {
        steps.push(Step::Fail);
    } else {
        *model = changed;
    }
    steps
}

fn check_index(rng: &mut Rng, view: &View, model: &Model) {
    let entries =
        model.iter().flat_map(|(id, tags)| derive(tags).into_iter().map(|key| (key, *id)));
    let entries: BTreeSet<_> = entries.collect();
    let filtered = |keep: &dyn Fn(&Entry) -> bool| -> Vec<_> {
        let kept = entries.iter().filter(|entry| keep(entry));
        kept.map(|entry| (entry.clone(), model[&entry.1].clone())).collect()
    };
    let index = view.index(BY_TAG);

    let range = (bound(rng), bound(rng));
    let cursor = ((tag(rng), rng.below(3) as u8), rng.below(IDS) as u16);
    let after = filtered(&|entry| range.contains(&entry.0) && *entry > cursor);
    let before = filtered(&|entry| range.contains(&entry.0) && *entry < cursor);
    assert!(index.range(range.clone()).after(&cursor).eq(after), "a page differs");
    assert!(
        index.range(range).before(&cursor).rev().eq(before.into_iter().rev()),
        "a descending page differs"
    );

    let (key, id) = &cursor;
    let text = key.0.as_str();
    assert!(index.prefix(text).eq(filtered(&|((tag, _), _)| tag == text)), "a prefix differs");
    assert!(
        index.starting_with(text).eq(filtered(&|((tag, _), _)| tag.starts_with(text))),
        "a text prefix differs"
    );
    assert!(
        index.between((text, key.1)..).eq(filtered(&|entry| entry.0 >= *key)),
        "a borrowed range differs"
    );

    let equal = filtered(&|entry| entry.0 == *key && entry.1 > *id);
    let found = index.get(&Borrowed((text, key.1))).after(id);
    assert!(found.eq(equal.into_iter().map(|((_, id), tags)| (id, tags))), "a lookup differs");
}

pub(super) fn seeds() -> impl Iterator<Item = u64> {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    (number("SEED", 1)..).take(number("SEEDS", testkit::few_or_all(1, 2)) as usize)
}

#[tokio::test]
#[ignore = "slow"]
async fn index_matches_a_filter_through_rollbacks_changed_functions_and_copies() {
    for seed in seeds() {
        let mut rng = Rng::new(seed, 4);
        let mut model = Model::new();
        let dir = tempdir().unwrap();
        let plain_dir = tempdir().unwrap();
        let mut plain = open(&plain_dir, Release::default()).unwrap();

        for (has_index, variant) in
            [(false, 0), (true, 0), (true, 0), (false, 0), (true, 0), (true, 1)]
        {
            let release = Release { has_index, variant, ..Release::default() };
            let mut tables = open(&dir, release).unwrap();
            for _ in 0..8 {
                if has_index {
                    check_index(&mut rng, &tables.view(), &model);
                }
                apply(&mut plain, vec![command(&mut rng.clone(), &mut model.clone())]).await;
                apply(&mut tables, vec![command(&mut rng, &mut model)]).await;
            }

            assert_eq!(tables.digest(), plain.digest(), "an index is outside the digest");
            let other = tempdir().unwrap();
            let copied = copy(&tables, &other, Release { has_index: true, ..release }).await;
            check_index(&mut rng, &copied.view(), &model);
        }
    }
}

const MIGRATING: Release = Release {
    has_index: false,
    variant: 0,
    level: 1,
    has_migrations: true,
    retires_migrations: false,
};

fn rows(view: &View) -> Model {
    if view.has_migrated(MOVE) {
        view.range(MOVED, ..).map(|((_, id), tags)| (id, tags)).collect()
    } else {
        view.range(NOTES, ..).collect()
    }
}

#[tokio::test]
async fn migrations_keep_every_row_between_commands_restarts_and_copies() {
    for seed in seeds() {
        let mut rng = Rng::new(seed, 5);
        let mut model = Model::new();
        let mut dir = tempdir().unwrap();
        let mut tables = open(&dir, Release::default()).unwrap();
        apply(&mut tables, (0..20).map(|_| command(&mut rng, &mut model)).collect()).await;
        let mut lasting: BTreeSet<u16> = model.keys().copied().collect();

        drop(tables);
        tables = open(&dir, MIGRATING).unwrap();
        while tables.pending_migration().is_some() {
            step(&mut tables, rng.pick(&[1, 9, 40])).await;
            apply(&mut tables, vec![command(&mut rng, &mut model)]).await;
            assert!(rows(&tables.view()) == model, "seed {seed}");
            lasting.retain(|id| model.contains_key(id));

            if rng.permille(200) {
                let other = tempdir().unwrap();
                drop(copy(&tables, &other, MIGRATING).await);
                drop(tables);
                dir = other;
                tables = open(&dir, MIGRATING).unwrap();
            }
        }

        let view = tables.view();
        assert!(view.has_migrated(SEE) && lasting.iter().all(|id| view.contains(SEEN, id)));
        assert!(catch_unwind(AssertUnwindSafe(|| view.len(NOTES))).is_err());
        drop(tables);
        let later = open(&dir, Release { retires_migrations: true, ..MIGRATING }).unwrap();
        assert_eq!(later.view().len(NOTES), 0);
    }
}

#[tokio::test]
async fn colliding_write_is_refused_while_a_move_runs_and_accepted_while_it_is_blocked() {
    let dir = tempdir().unwrap();
    let mut tables = open(&dir, MIGRATING).unwrap();
    let insert = |id| vec![Step::Insert(id, Tags::new())];
    apply(&mut tables, vec![insert(COLLIDING + 1), insert(COLLIDING + 2)]).await;

    // The first step passes a row, and the second stops at the other.
    for expected in [2, 3] {
        step(&mut tables, 1).await;
        apply(&mut tables, vec![insert(COLLIDING)]).await;
        assert_eq!(rows(&tables.view()).len(), expected);
    }

    apply(&mut tables, vec![vec![Step::RemoveRange(COLLIDING + 1, u16::MAX)]]).await;
    // The steps empty the new table, fill it, and verify it.
    for has_migrated in [false, false, true] {
        step(&mut tables, 10).await;
        assert_eq!(tables.view().has_migrated(MOVE), has_migrated);
    }
    assert!(rows(&tables.view()).into_keys().eq([COLLIDING]));
}

/// Takes a step as release 0.1.5 proposed it.
async fn step_without_build(tables: &mut Tables<Notes>, rows: u16) {
    tables.apply_migration_step(tables.applied().next(), LogClock::default(), rows.into()).await;
}

#[tokio::test]
async fn first_step_with_a_build_is_synced_and_the_next_is_not() {
    let dir = tempdir().unwrap();
    let mut tables = open(&dir, MIGRATING).unwrap();
    apply(&mut tables, (0..4).map(|id| vec![Step::Insert(id, Tags::new())]).collect()).await;
    step_without_build(&mut tables, 1).await;
    step(&mut tables, 1).await;
    let first = tables.applied();
    step(&mut tables, 1).await;

    let killed = tempdir().unwrap();
    std::fs::copy(dir.path().join("tables.db"), killed.path().join("tables.db")).unwrap();
    assert_eq!(open(&killed, MIGRATING).unwrap().applied(), first);
}

#[tokio::test]
async fn migration_waits_at_a_key_that_two_rows_would_share() {
    let dir = tempdir().unwrap();
    let mut tables = open(&dir, MIGRATING).unwrap();
    let insert = |id| vec![Step::Insert(id, Tags::new())];
    apply(&mut tables, vec![insert(COLLIDING + 1), insert(COLLIDING + 2)]).await;

    step_without_build(&mut tables, 10).await;
    let status = format!("{:?}", tables.pending_migration());
    assert!(status.contains("gives two rows the key"), "{status}");
    assert!(status.contains(r#"at the row 1002 of \"notes\""#), "{status}");
    apply(&mut tables, vec![insert(COLLIDING)]).await;
    assert_eq!(rows(&tables.view()).len(), 2, "a command that would collide is refused");

    drop(tables);
    let error = open(&dir, Release { has_migrations: false, ..MIGRATING }).unwrap_err();
    assert!(error.to_string().contains("has not ended"), "{error}");

    let mut tables = open(&dir, MIGRATING).unwrap();
    apply(&mut tables, vec![vec![Step::RemoveRange(COLLIDING + 2, u16::MAX)]]).await;
    step_without_build(&mut tables, 10).await;
    assert!(tables.view().has_migrated(MOVE));
}

#[tokio::test]
async fn blocked_move_is_tried_again_only_after_one_of_its_two_rows_has_changed() {
    for removed in [COLLIDING + 1, COLLIDING + 2] {
        let dir = tempdir().unwrap();
        let mut tables = open(&dir, MIGRATING).unwrap();
        let insert = |id| vec![Step::Insert(id, Tags::new())];
        let is_due = |tables: &Tables<Notes>| {
            format!("{:?}", tables.pending_migration()).contains("delay: Some")
        };
        apply(&mut tables, vec![insert(COLLIDING + 1), insert(COLLIDING + 2)]).await;
        step(&mut tables, 10).await;

        apply(&mut tables, vec![insert(7), insert(COLLIDING + 1)]).await;
        assert!(!is_due(&tables));
        apply(&mut tables, vec![vec![Step::RemoveRange(removed, removed + 1)]]).await;
        assert!(is_due(&tables));
    }
}

#[tokio::test]
async fn migration_at_a_level_that_the_previous_release_supports_is_refused_for_data() {
    let previous = Release { has_migrations: false, ..MIGRATING };
    let blank = tempdir().unwrap();
    drop(open(&blank, previous).unwrap());
    open(&blank, MIGRATING).unwrap();

    let dir = tempdir().unwrap();
    apply(&mut open(&dir, previous).unwrap(), vec![vec![Step::Insert(1, Tags::new())]]).await;
    let error = open(&dir, MIGRATING).unwrap_err();
    assert!(error.to_string().contains("a level above 1"), "{error}");
}
