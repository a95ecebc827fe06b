//! Draws the life of a service, and compares its rows with a `BTreeMap` after each step.
//!
//! The test does the work of a node: it keeps the log and the level, starts no release below that
//! level, and takes a migration's next step right after a raise or a change of the build.

mod releases;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::{env, fs, thread};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use paxos::tables::Tables;
use paxos::types::machine::TableMachine as _;
use paxos::{LogClock, Slot, StateMachine as _};
use tempfile::{TempDir, tempdir};
use testkit::Rng;

use self::releases::{BAD, Earlier, Function, MOVE, NEW, OLD, Release, SUM, Service, total};
use super::indexes::seeds;
use super::map::{FILE, apply};

/// The row with this id is never removed, because empty tables need no migration.
const LAST_ID: u8 = 11;
const EVENTS: usize = 30;
const DEFAULT_SEEDS_MAX: u64 = 60;
const OUTCOMES: [&str; 10] = [
    "refused start",
    "refused raise",
    "refused restore",
    "refused new name",
    "corrected row",
    "changed function during a move",
    "rollback",
    "replay",
    "restore during a migration",
    "step of 0.1.5",
];

#[derive(Clone, Default)]
struct Model {
    rows: BTreeMap<(u8, u8), u32>,
    level: u32,
    has_moved: bool,
    /// That of the last step.
    function: Function,
    /// Whether the steps are still those of release 0.1.5.
    has_old_steps: bool,
    /// Whether the history has the level of the sum, without which a new name can go unnoticed.
    knows_sum: bool,
}

#[derive(Clone)]
struct Backup {
    slot: Slot,
    image: Vec<Bytes>,
    model: Model,
}

#[derive(Clone, Copy, Debug)]
enum Entry {
    Write(u8, u32),
    Step(u16),
    OldStep(u16),
}

struct Life<'a> {
    rng: Rng,
    tables: Option<Tables<Service<0>>>,
    dir: TempDir,
    /// Gives the steps of faulty releases another build.
    other_build: Option<&'a Tables<Service<1>>>,
    release: Release,
    model: Model,
    /// The entries since the last start, with their slots and levels.
    log: Vec<(Slot, u32, Entry)>,
    backups: Vec<Backup>,
    trace: Vec<String>,
    outcomes: BTreeSet<&'static str>,
}

impl Drop for Life<'_> {
    #[allow(clippy::print_stderr, reason = "the steps explain a failure")]
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.trace.join("\n"));
        }
    }
}

impl<'a> Life<'a> {
    async fn new(seed: u64, other_build: Option<&'a Tables<Service<1>>>) -> Self {
        let mut life = Self {
            rng: Rng::new(seed, 6),
            tables: None,
            dir: tempdir().unwrap(),
            other_build,
            release: Release::default(),
            model: Model { has_old_steps: seed.is_multiple_of(2), ..Model::default() },
            log: Vec::new(),
            backups: Vec::new(),
            trace: vec![format!("SEED={seed} SEEDS=1")],
            outcomes: BTreeSet::new(),
        };
        life.start(Release::default(), None).await.unwrap();
        for id in 0..=LAST_ID {
            life.write(id, if id == 5 { BAD } else { 100 + u32::from(id) }).await;
        }
        life.back_up().await;
        life
    }

    fn tables(&self) -> &Tables<Service<0>> {
        self.tables.as_ref().unwrap()
    }

    fn status(&self) -> Option<String> {
        self.tables().pending_migration().map(|status| format!("{status:?}"))
    }

    fn files(&self) -> impl Iterator<Item = OsString> {
        fs::read_dir(&self.dir).unwrap().map(|entry| entry.unwrap().file_name())
    }

    /// Reads all files but the database, whose bytes change whenever it is opened.
    fn records(&self) -> BTreeMap<OsString, Vec<u8>> {
        let names = self.files().filter(|name| name != FILE);
        names.map(|name| (name.clone(), fs::read(self.dir.path().join(name)).unwrap())).collect()
    }

    fn reach(&mut self, outcome: &'static str, is_reached: bool) {
        self.outcomes.extend(is_reached.then_some(outcome));
    }

    fn check(&self) {
        let view = self.tables().view();
        assert_eq!(view.has_migrated(MOVE), self.model.has_moved);
        let rows: BTreeMap<(u8, u8), u32> = if self.model.has_moved {
            view.range(NEW, ..).collect()
        } else {
            view.range(OLD, ..).map(|(id, amount)| ((id, 0), amount)).collect()
        };
        assert_eq!(rows, self.model.rows);

        if view.has_migrated(SUM) {
            assert_eq!(total(&view), rows.values().sum::<u32>());
        }
        if self.status().is_none() {
            assert_eq!(view.has_migrated(SUM), self.model.level >= 1, "the sum follows the level");
            assert_eq!(self.model.has_moved, self.model.level >= 2, "the move follows the level");
        }
    }

    async fn commit(&mut self, level: u32, entry: Entry) {
        self.trace.push(format!("  {entry:?}"));
        let tables = self.tables.as_mut().unwrap();
        let slot = tables.applied().next();
        self.log.push((slot, level, entry));
        tables.raised(level);

        let other = self.other_build.filter(|_| self.release.function == Function::Faulty);
        let step = match (entry, other) {
            (Entry::Write(id, amount), _) => return apply(tables, vec![(id, amount)]).await,
            (Entry::OldStep(rows), _) => rows.into(),
            (Entry::Step(rows), Some(other)) => other.pending_migration().unwrap().step(rows),
            (Entry::Step(rows), None) => tables.pending_migration().unwrap().step(rows),
        };
        tables.apply_migration_step(slot, LogClock::default(), step).await;
    }

    async fn write(&mut self, id: u8, amount: u32) {
        let digest = self.tables().digest();
        self.commit(self.model.level, Entry::Write(id, amount)).await;

        let is_moving = self.model.level >= 2 && !self.model.has_moved;
        let may_fail = is_moving && amount == BAD && self.release.function == Function::Faulty;
        if !may_fail || self.tables().digest() != digest {
            self.model.rows.retain(|key, _| key.0 != id);
            self.model.rows.extend((amount > 0).then_some(((id, 0), amount)));
        }
        self.check();
    }

    /// A step over no rows pauses the migration.
    async fn step(&mut self, rows: u16) {
        if self.status().is_none() {
            return self.check();
        }
        self.model.has_old_steps &= rows > 0;
        self.model.function = self.release.function;
        self.reach("step of 0.1.5", self.model.has_old_steps);
        let entry = if self.model.has_old_steps { Entry::OldStep(rows) } else { Entry::Step(rows) };
        self.model.knows_sum |=
            !self.model.has_old_steps && !self.tables().view().has_migrated(SUM);
        self.commit(self.model.level, entry).await;

        // The function that ends a move must have converted every row.
        if !self.model.has_moved && self.tables().view().has_migrated(MOVE) {
            let function = self.release.function as u8;
            let moved = self.model.rows.iter().map(|(key, amount)| ((key.0, function), *amount));
            self.model.rows = moved.collect();
            self.model.has_moved = true;
        }
        self.check();
    }

    /// Corrects the row that a blocked migration names, or the function.
    async fn unblock(&mut self) {
        let status = self.status().unwrap_or_default();
        let Some((_, rest)) = status.split_once("waits at the row ") else { return };
        assert_eq!(self.release.function, Function::Faulty, "{status}");
        assert!(!status.contains("two results"), "the move did not begin again: {status}");

        let id: u8 = rest.split(' ').next().unwrap().parse().unwrap();
        // The status names a corrected row until a step has passed it.
        if self.model.rows.get(&(id, 0)) != Some(&BAD) {
            return;
        }
        if self.rng.permille(400) {
            self.outcomes.insert("corrected row");
            self.write(id, 1).await;
        } else {
            self.start(Release { function: Function::Correct, ..self.release }, None)
                .await
                .unwrap();
        }
    }

    async fn finish_migrations(&mut self) {
        for _ in 0..100 {
            if self.status().is_none() {
                return;
            }
            self.step(20).await;
            self.unblock().await;
        }
        panic!("a migration does not end: {:?}", self.status());
    }

    /// Starts a release on the present data, or on a backup.
    async fn start(&mut self, release: Release, backup: Option<&Backup>) -> Result<(), String> {
        self.trace.push(format!("start {release:?}"));
        self.tables = None;
        self.log.clear();
        let records = self.records();
        let mut tables = release.open::<0>(self.dir.path()).map_err(|error| {
            assert_eq!(self.records(), records, "{error}");
            error.to_string()
        })?;

        if let Some(backup) = backup {
            tables.expect_image_at(backup.model.level);
            let image = stream::iter(backup.image.clone()).map(Ok).boxed();
            if let Err(error) = tables.restore(backup.slot, image).await {
                assert_eq!(tables.applied(), Slot::ZERO, "{error}");
                return Err(error.to_string());
            }
        }
        tables.raised(self.model.level);
        self.tables = Some(tables);
        self.reach("rollback", backup.is_none() && release.level < self.release.level);
        self.release = release;
        self.check();

        let Some(status) = self.status() else { return Ok(()) };
        self.reach("restore during a migration", backup.is_some());
        if release.function != self.model.function {
            let is_moving = status.contains("converts_writes: true") || status.contains("paused");
            let is_moving =
                is_moving && self.tables().view().has_migrated(SUM) && !self.model.has_moved;
            self.reach("changed function during a move", is_moving);
            self.model.has_old_steps = false;
            let rows = self.rng.pick(&[1, 3]);
            self.step(rows).await;
        }
        Ok(())
    }

    async fn try_raise(&mut self) -> Result<(), String> {
        let level = self.release.level;
        if level == self.model.level {
            return Ok(());
        }
        self.trace.push(format!("raise to {level}"));
        let access = self.tables().migration_access().unwrap();
        access.check_raise().map_err(|error| error.to_string())?;

        // Release 0.1.5 keeps no record of a migration that waits for another.
        self.model.has_old_steps &= level == self.model.level + 1 && self.status().is_none();
        self.model.level = level;
        self.tables.as_mut().unwrap().raised(level);
        self.step(2).await;
        Ok(())
    }

    async fn raise(&mut self) {
        let release = self.release;
        if (release.earlier, self.model.level) != (Earlier::SumDropped, 0) {
            return self.try_raise().await.unwrap();
        }

        // Health warns of the gap, and the operator lists the sum. A start cannot refuse that
        // release, because the previous one was above the sum's level too.
        let listing = Release { level: 2, earlier: Earlier::Retired, ..release };
        self.start(listing, None).await.unwrap();
        let refusal = self.try_raise().await.unwrap_err();
        self.outcomes.insert("refused raise");
        self.check();

        self.run_named_release(&refusal, None).await;
        self.start(Release { earlier: Earlier::Kept, ..release }, None).await.unwrap();
        self.try_raise().await.unwrap();
    }

    async fn run_named_release(&mut self, refusal: &str, backup: Option<&Backup>) {
        self.trace.push(format!("refused: {refusal}"));
        let remedies = [
            (r#"run the release that has the function of "sum""#, 1),
            (r#"run the release that has the function of "move""#, 2),
        ];
        let named = remedies.into_iter().find(|(remedy, _)| refusal.contains(*remedy));
        let level = self.model.level.max(named.expect("a refusal names a release").1);

        let function = self.draw_function();
        self.start(Release::new(level, function), backup).await.unwrap();
        self.try_raise().await.unwrap();
        self.finish_migrations().await;
    }

    fn draw_function(&mut self) -> Function {
        self.rng.pick(&[Function::Correct, Function::Faulty, Function::Faulty])
    }

    fn draw_release(&mut self) -> Release {
        let level = self.model.level.max(self.rng.pick(&[0, 1, 2, 2, 2, 3]));
        let mistake = if self.model.knows_sum { Earlier::SumRenamed } else { Earlier::SumDropped };
        let all = [Earlier::Kept, Earlier::Retired, Earlier::SumDropped, mistake];
        let earlier = if level < 2 { Earlier::Kept } else { self.rng.pick(&all) };
        Release { level, function: self.draw_function(), earlier }
    }

    /// Draws a release, and follows the remedies until it runs.
    async fn deploy(&mut self, mut backup: Option<&Backup>) {
        let mut release = self.draw_release();
        for _ in 0..3 {
            let Err(refusal) = self.start(release, backup).await else {
                assert_ne!(release.earlier, Earlier::SumRenamed);
                // Nothing refuses a release that says nothing of a skipped level.
                if release.earlier == Earlier::SumDropped {
                    self.raise().await;
                }
                return;
            };
            assert_ne!(release.earlier, Earlier::Kept, "{refusal}");
            self.outcomes.insert(backup.map_or("refused start", |_| "refused restore"));

            if refusal.contains("restore its name") {
                assert_eq!(release.earlier, Earlier::SumRenamed, "{refusal}");
                self.outcomes.insert("refused new name");
                release.earlier = Earlier::Kept;
            } else if refusal.contains(r#"put `&Retired::new("sum", 1)` in its place"#) {
                assert_ne!(release.earlier, Earlier::Retired, "{refusal}");
                release.earlier = Earlier::Kept;
            } else {
                self.run_named_release(&refusal, backup.take()).await;
            }
        }
        panic!("the remedies do not lead to {release:?}");
    }

    async fn back_up(&mut self) {
        self.trace.push(format!("take backup {}", self.backups.len()));
        let slot = self.tables().applied();
        let image = self.tables().snapshot().await.unwrap().try_collect().await.unwrap();
        self.backups.push(Backup { slot, image, model: self.model.clone() });
    }

    async fn restore(&mut self) {
        let index = self.rng.below(self.backups.len() as u64) as usize;
        self.trace.push(format!("restore backup {index}"));
        let backup = self.backups[index].clone();
        self.tables = None;
        self.dir = tempdir().unwrap();
        self.model = backup.model.clone();
        self.deploy(Some(&backup)).await;
    }

    /// Continues with a copy of the open files, and replays the entries that it lacks.
    async fn crash(&mut self) {
        self.trace.push("crash".to_owned());
        let digest = self.tables().digest();
        let copy = tempdir().unwrap();
        for name in self.files() {
            fs::copy(self.dir.path().join(&name), copy.path().join(&name)).unwrap();
        }
        self.tables = Some(self.release.open(copy.path()).unwrap());
        self.dir = copy;

        for (slot, level, entry) in std::mem::take(&mut self.log) {
            if slot > self.tables().applied() {
                self.outcomes.insert("replay");
                self.commit(level, entry).await;
            }
        }
        self.tables.as_mut().unwrap().raised(self.model.level);
        assert_eq!(self.tables().digest(), digest);
        self.check();
    }

    async fn draw_event(&mut self) {
        let id = self.rng.below(LAST_ID.into()) as u8;
        let amount = self.rng.pick(&[0, 0, BAD, 1, 20, 300, 4000]);
        self.write(id, amount).await;

        let rows = self.rng.pick(&[0, 1, 3, 3, 7, 7, 20, 20]);
        match self.rng.below(20) {
            0..3 => self.deploy(None).await,
            3..5 => self.restore().await,
            5 => self.crash().await,
            6..9 => self.raise().await,
            9..11 => self.back_up().await,
            11..13 => self.unblock().await,
            _ => self.step(rows).await,
        }
    }
}

/// **W6** A move begins again after a pause or a change of the build. Its old table is emptied only
/// after each row was found converted in the new one.
#[tokio::test]
async fn rows_match_a_model_or_a_refusal_names_a_remedy_that_works() {
    let dir = tempdir().unwrap();
    let mut other_build = Release::new(1, Function::Faulty).open::<1>(dir.path()).unwrap();
    other_build.raised(1);

    // By default, seeds are drawn until each outcome has occurred.
    let is_default = ["SEED", "SEEDS"].iter().all(|name| env::var_os(name).is_none());
    let all: Vec<_> =
        if is_default { (1..=DEFAULT_SEEDS_MAX).collect() } else { seeds().collect() };
    let mut missing = BTreeSet::from(OUTCOMES);
    for seed in all {
        let mut life = Life::new(seed, Some(&other_build)).await;
        life.deploy(None).await;
        for _ in 0..EVENTS {
            life.draw_event().await;
        }
        life.raise().await;
        life.finish_migrations().await;

        missing.retain(|outcome| !life.outcomes.contains(outcome));
        if is_default && missing.is_empty() {
            return;
        }
    }
    assert!(!is_default, "no seed has reached {missing:?}");
}

#[tokio::test]
async fn move_verifies_its_rows_when_the_function_changes_under_one_build() {
    let mut life = Life::new(1, None).await;
    life.start(Release::new(1, Function::Correct), None).await.unwrap();
    life.raise().await;
    life.finish_migrations().await;
    life.start(Release::new(2, Function::Faulty), None).await.unwrap();
    life.raise().await;

    life.start(Release::new(2, Function::Correct), None).await.unwrap();
    life.step(20).await;
    life.step(20).await;
    let status = life.status().unwrap();
    assert!(status.contains("two results"), "{status}");

    for _ in 0..4 {
        life.step(20).await;
    }
    assert_eq!(life.status(), None);
}
