//! Unique indexes against a model, and through the releases that add and end one.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use paxos::sim::simulate;
use paxos::tables::{AnyIndex, AnyTable, Duplicate, Index, Table, TableApp, Tables, Transaction};
use paxos::{Batch, Context, LogClock, StateDir, StateMachine as _};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;
use testkit::{Rng, eventually};

use super::cluster::{assert_mentions, cause, cluster};
use super::indexes::seeds;
use super::trial::trial;

type Names = Vec<String>;
/// A level and an index.
type Release = (u32, &'static dyn AnyIndex);

const USERS: Table<u64, Names> = Table::new("users");
const BY_NAME: Index<String, u64, Names> = Index::many("by_name", USERS, |_, names| names.clone());

const PLAIN: Release = (0, &BY_NAME);
const ALWAYS: Release = (0, &BY_NAME.unique());
const ADDED: Release = (1, &BY_NAME.unique_from(1));
const ENDED: Release = (2, &BY_NAME.unique_from(1).until(2));
const DROPPED: Release = (2, &BY_NAME);
const LOWERCASE: Release = (0, &Index::many("by_name", USERS, lowercase).unique());

#[allow(clippy::ptr_arg, clippy::trivially_copy_pass_by_ref, reason = "an index gets references")]
fn lowercase(_: &u64, names: &Names) -> Names {
    names.iter().map(|name| name.to_lowercase()).collect()
}

thread_local! {
    static RELEASE: Cell<Release> = const { Cell::new(PLAIN) };
}

#[derive(Deserialize, Serialize)]
enum Command {
    Try(u64, Names),
    Insert(u64, Names),
    Remove(u64, u64),
}

/// Each number gives another build.
struct Users<const BUILD: u8 = 0>;

impl<const BUILD: u8> TableApp for Users<BUILD> {
    type Command = Command;
    /// It is no error, so that only `try_insert` itself can leave the rows unchanged.
    type Reply = Option<Duplicate>;
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&USERS];

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<Self::Reply, ()> {
        match command {
            Command::Try(id, names) => return Ok(tx.try_insert(USERS, &id, &names).err()),
            Command::Insert(id, names) => tx.insert(USERS, &id, &names),
            Command::Remove(first, last) => _ = tx.remove_range(USERS, first..=last),
        }
        Ok(None)
    }

    fn level() -> u32 {
        RELEASE.get().0
    }

    fn indexes() -> Vec<&'static dyn AnyIndex> {
        vec![RELEASE.get().1]
    }
}

fn open(dir: impl AsRef<Path>, release: Release) -> io::Result<Tables<Users>> {
    open_build(dir, release)
}

fn open_build<const BUILD: u8>(
    dir: impl AsRef<Path>,
    release: Release,
) -> io::Result<Tables<Users<BUILD>>> {
    RELEASE.set(release);
    Tables::open(&StateDir::unmanaged(dir.as_ref()))
}

async fn register<const BUILD: u8>(
    tables: &mut Tables<Users<BUILD>>,
    id: u64,
    name: &str,
) -> Result<(), String> {
    let commands = vec![Command::Insert(id, vec![name.to_owned()])];
    let slot = tables.applied().next();
    let mut replies = tables.apply(Batch { slot, clock: LogClock::default(), commands }).await;
    replies.remove(0).into_result().map(drop)
}

#[tokio::test]
async fn ended_index_is_dropped_only_once_the_stored_tables_have_reached_its_end() {
    let dir = tempdir().unwrap();
    for level in [1, 2] {
        let mut tables = open(&dir, ENDED).unwrap();
        tables.raised(level);
        assert_eq!(register(&mut tables, level.into(), "ada").await, Ok(()));
        drop(tables);

        match open(&dir, DROPPED) {
            Ok(_) => assert_eq!(level, 2),
            Err(error) => {
                assert_eq!(level, 1);
                assert_mentions(&error, "0.1.7 of the library or a later one, raise the level");
            }
        }
    }

    // A rollback works, but the index cannot become unique again at that level.
    open(&dir, ENDED).unwrap();
    open(&dir, DROPPED).unwrap();
    open(&dir, (2, ADDED.1)).unwrap_err();
    assert_mentions(&open(&dir, ADDED).unwrap_err(), "have reached level 2");
}

#[tokio::test]
async fn rollout_of_an_edited_function_cannot_go_on_but_can_go_back() {
    let upgraded = tempdir().unwrap();
    let other = tempdir().unwrap();
    for dir in [&upgraded, &other] {
        register(&mut open_build::<0>(dir, ALWAYS).unwrap(), 1, "ada").await.unwrap();
    }

    register(&mut open_build::<1>(&upgraded, LOWERCASE).unwrap(), 2, "Bob").await.unwrap();
    register(&mut open_build::<0>(&other, ALWAYS).unwrap(), 2, "Bob").await.unwrap();
    open_build::<1>(&upgraded, LOWERCASE).unwrap();
    assert_mentions(&open_build::<1>(&other, LOWERCASE).unwrap_err(), "roll every node back");
    open_build::<2>(&upgraded, ALWAYS).unwrap_err();

    let mut tables = open_build::<0>(&upgraded, ALWAYS).unwrap();
    let refusal = register(&mut tables, 3, "Bob").await.unwrap_err();
    assert_mentions(&refusal, r#"another row has the key "Bob""#);
    assert_eq!(register(&mut tables, 3, "bob").await, Ok(()));
    drop(tables);
    open_build::<1>(&upgraded, LOWERCASE).unwrap_err();
}

#[tokio::test]
async fn write_is_refused_exactly_if_it_repeats_a_key_at_a_unique_level() {
    const NAMES: [&str; 6] = ["", "\0", "a", "a\0", "ab", "b"];
    let holders = |model: &BTreeMap<u64, Names>, name: &str| -> Vec<u64> {
        let rows = model.iter().filter(|(_, names)| names.iter().any(|other| other == name));
        rows.map(|(id, _)| *id).collect()
    };

    for seed in seeds() {
        let mut rng = Rng::new(seed, 7);
        let mut model = BTreeMap::new();
        let dir = tempdir().unwrap();
        for (release, level) in [(PLAIN, 0), (ADDED, 0), (ADDED, 1), (ENDED, 1), (ENDED, 2)] {
            let mut tables = open(&dir, release).unwrap();
            tables.raised(level);
            for _ in 0..80 {
                let id = rng.below(8);
                let names: Names = (0..rng.below(3)).map(|_| rng.pick(&NAMES).to_owned()).collect();
                let is_taken = |ids: Vec<u64>| !ids.is_empty() && !ids.contains(&id);
                let is_refused =
                    level == 1 && names.iter().any(|name| is_taken(holders(&model, name)));
                if !is_refused {
                    model.insert(id, names.clone());
                }

                let commands = vec![Command::Try(id, names.clone()), Command::Insert(id, names)];
                let slot = tables.applied().next();
                let replies =
                    tables.apply(Batch { slot, clock: LogClock::default(), commands }).await;
                assert_eq!(*replies[0].as_ref() != Ok(None), is_refused, "seed {seed}");
                assert_eq!(replies[1].clone().into_result().is_err(), is_refused, "seed {seed}");

                let view = tables.view();
                let duplicates = NAMES.into_iter().filter(|name| holders(&model, name).len() > 1);
                assert!(view.range(USERS, ..).eq(model.clone()), "seed {seed}");
                assert!(view.index(BY_NAME).duplicates().eq(duplicates), "seed {seed}");
            }
        }
    }
}

#[test]
fn uniqueness_changes_only_at_a_new_level_in_a_rollout_and_a_rollback() {
    let pairs = [
        (ALWAYS, ALWAYS, true),
        (PLAIN, ADDED, true),
        (ADDED, ENDED, true),
        (ENDED, DROPPED, false),
        (PLAIN, ALWAYS, false),
        (ALWAYS, ADDED, false),
        (ADDED, DROPPED, false),
        ((2, ADDED.1), ENDED, false),
    ];
    for (number, (older, newer, is_allowed)) in pairs.into_iter().enumerate() {
        for [first, second] in [[older, newer], [newer, older]] {
            let dir = tempdir().unwrap();
            open(&dir, first).unwrap();
            assert_eq!(open(&dir, second).is_ok(), is_allowed, "pair {number}");
            open(&dir, first).unwrap();
        }
    }
    assert_mentions(&open(tempdir().unwrap(), (0, ADDED.1)).unwrap_err(), "`TableApp::LEVEL`");
}

#[test]
#[ignore = "slow"]
fn health_lists_the_duplicates_of_a_full_table_until_the_last_is_gone() {
    simulate(async {
        let cluster = cluster();
        let mut nodes = cluster.start_tables::<Users>().await.unwrap();
        let name = |id, name: &str| Command::Try(id, vec![name.to_owned()]);
        // More than a node remembers.
        let many = |id| Command::Try(id, (0..1001).map(|number| number.to_string()).collect());
        nodes[0].execute_all(vec![many(1), many(2), name(3, "ada"), name(4, "ada")]).await.unwrap();

        RELEASE.set(ADDED);
        for (index, node) in nodes.iter_mut().enumerate() {
            *node = cluster.restart_tables(index).await.unwrap();
        }
        let node = &nodes[0];
        let warning_after = async |command| {
            assert_eq!(node.execute(command).await, Ok(Ok(None)));
            cause(node, "duplicate_keys").unwrap_or_default()
        };
        assert_mentions(&cause(node, "duplicate_keys").unwrap(), r#""0" in "by_name", "1" in"#);
        assert_mentions(&warning_after(Command::Remove(1, 2)).await, "ada");
        assert_eq!(warning_after(name(4, "bob")).await, "");
        assert_mentions(&warning_after(name(5, "bob")).await, "bob");

        let warnings = trial(node).await.warnings;
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert_mentions(&warnings[0], r#"the key "bob" in the index "by_name""#);

        eventually("the raise", async || node.node()?.raise_level(1).await.ok()).await;
        assert_eq!(trial(node).await.warnings, [""; 0]);
        let refusal = node.execute(Command::Insert(6, vec!["ada".to_owned()])).await.unwrap_err();
        assert!(!refusal.to_string().contains("codec"), "{refusal}");
        let duplicate = nodes[1].execute(name(6, "ada")).await.unwrap().unwrap().unwrap();
        assert_eq!([duplicate.index, duplicate.key], ["by_name", "\"ada\""]);
        assert_eq!(warning_after(Command::Remove(5, 5)).await, "");
    });
}
