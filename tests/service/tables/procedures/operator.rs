//! Takes the steps of a procedure with the requests that `paxosctl` sends, while the clients run.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use paxos::operations::admin::{Answer, Request};
use paxos::operations::backup::Backup;
use paxos::sim::ask_node;
use paxos::{GroupId, ServiceError};
use paxos_env::{fs, random};
use scratch_space::Scratch;
use testkit::{PATIENCE, Rng, eventually};
use tokio::time::{Instant, sleep};

use super::clients::{Client, Model, read_all};
use super::service::{KIND, PROGRAMS};
use super::site::{CLIENTS, NODES, Node, Site, USUAL_PAUSE};
use super::{Procedure, Step};

/// Long enough for the replicas to compare their tables.
const AUDIT_TIME: Duration = Duration::from_secs(1);
/// How long after a raise the clients do not pause, so that their commands meet a migration's steps.
const MIGRATION_TIME: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_millis(50);
/// The commands of a kind that show it to be in use.
const STORED_MIN: usize = 6;
const CREATED: GroupId = GroupId::new(7);

struct Operator<'a> {
    site: &'a Site,
    rng: Rng,
    scratch: Scratch,
    /// The models at the time of the backup.
    backed_up: Vec<Model>,
}

pub(super) async fn run(procedure: &'static Procedure) {
    // An export has only the main group.
    let is_restored = procedure.steps.iter().any(|step| matches!(step, Step::Restore(_)));
    let groups = [GroupId::default()].into_iter().chain((!is_restored).then_some(CREATED));
    let site = Site::new(procedure, groups.collect());
    let seed = random::next_u64();
    let rng = Rng::new(seed, CLIENTS.into());
    let mut operator =
        Operator { site: &site, rng, scratch: Scratch::new(), backed_up: Vec::new() };

    operator.start_all(0).await;
    for group in &site.groups[1..] {
        eventually("a group", async || site.node(0).host.create(*group, KIND).await.ok()).await;
    }
    let mut clients: Vec<_> = (0..CLIENTS).map(|index| Client::new(&site, index, seed)).collect();
    join_all(clients.iter_mut().map(Client::create_items)).await;

    tokio::select! {
        biased;
        () = site.watch_for_differences() => {}
        () = operator.take_all() => {}
        _ = join_all(clients.into_iter().map(Client::run)) => {}
    }
}

async fn ask(node: &Node, group: GroupId, request: Request) -> Answer {
    let request = Request::InGroup { group, request: Box::new(request) };
    let answer = ask_node(node.host.probes(), &request).await;
    answer.unwrap_or_else(|error| panic!("{request:?} on {node}: {error}"))
}

impl Operator<'_> {
    #[allow(clippy::print_stderr, reason = "the steps explain a failure")]
    async fn take_all(&mut self) {
        for step in self.site.procedure.steps.iter().chain([&Step::ReplaceNode]) {
            eprintln!("{step:?}");
            self.take(*step).await;
            self.compare_all().await;
        }

        sleep(AUDIT_TIME).await;
        self.site.assert_no_difference();
    }

    async fn take(&mut self, step: Step) {
        let site = self.site;
        match step {
            Step::RollOut(build) => self.roll_out(build, &[], NODES).await,
            Step::RollOutPartly(build) => {
                let count = self.rng.within(1, 2) as usize;
                self.roll_out(build, &[], count).await;
            }
            Step::RollOutDropping(build, names) => {
                site.may_drop_notes.set(true);
                self.roll_out(build, names, NODES).await;
            }
            Step::RemoveSetting => self.restart_all().await,
            Step::IsRefused(build, reason) => self.expect_refusal(build, reason).await,
            Step::Send(extras) => site.extras.set(extras),
            Step::AwaitUse => self.await_use().await,
            Step::AwaitNoNotes => {
                let has_notes = |model: &Model| model.first_with_note().is_some();
                self.wait("the last note", || !site.models.borrow().iter().any(has_notes)).await;
            }
            Step::Raise => self.raise().await,
            Step::TryMigrations { fails } => self.try_migrations(fails).await,
            Step::AwaitProblem(name) => {
                self.wait(name, || site.running().iter().any(|node| node.has_problem(&[name])))
                    .await;
            }
            Step::AwaitMigrations => {
                let names = ["migrating", "migration_blocked", "migration_waiting"];
                let has_ended = || !site.running().iter().any(|node| node.has_problem(&names));
                self.wait("the migration's end", has_ended).await;
            }
            Step::Trim => self.trim().await,
            Step::BackUp => self.back_up().await,
            Step::Restore(build) => self.restore(build).await,
            Step::ReplaceNode => self.replace_node().await,
        }
    }

    async fn wait(&self, what: &str, holds: impl Fn() -> bool) {
        let start = Instant::now();
        while !holds() {
            let nodes = || self.site.running().iter().map(ToString::to_string).collect::<Vec<_>>();
            assert!(start.elapsed() < PATIENCE, "timed out waiting for {what}: {:#?}", nodes());
            sleep(POLL).await;
        }
    }

    async fn compare_all(&self) {
        let _turn = self.site.turns.write().await;
        for node in self.site.running() {
            read_all(self.site, &node).await;
        }
    }

    async fn await_use(&self) {
        self.site.stored.take();
        let is_used =
            |extra| self.site.stored.borrow().get(&extra).is_some_and(|count| *count >= STORED_MIN);
        let extras = self.site.extras.get();
        self.wait("the commands", || extras.iter().copied().map(Some).chain([None]).all(is_used))
            .await;
    }

    async fn start(
        &self,
        index: usize,
        build: usize,
        drop_fields: &'static [&'static str],
    ) -> Result<(), ServiceError> {
        let mut settings = self.site.cluster.settings(index);
        settings.drop_fields = drop_fields.iter().map(|name| (*name).to_owned()).collect();
        let host = PROGRAMS[build].open(settings).await?;

        let node = Node { index, build, drop_fields, host, is_serving: Cell::new(false) };
        self.site.nodes.borrow_mut().insert(index, Rc::new(node));
        Ok(())
    }

    async fn await_ready(&self, index: usize) {
        let node = self.site.node(index);
        self.wait("a ready node", || node.host.probes().report().ready).await;
        node.is_serving.set(true);
    }

    async fn start_all(&self, build: usize) {
        for index in 0..NODES {
            self.start(index, build, &[]).await.unwrap();
        }
        for index in 0..NODES {
            self.await_ready(index).await;
        }
    }

    async fn stop(&self, index: usize) -> Rc<Node> {
        self.site.assert_no_difference();
        let node = self.site.nodes.borrow_mut().remove(&index).unwrap();
        node.is_serving.set(false);
        node.host.shutdown().await.unwrap();
        node
    }

    async fn stop_when_allowed(&self, index: usize) -> Rc<Node> {
        self.wait("`--can-stop`", || self.site.node(index).host.probes().report().can_stop).await;
        self.stop(index).await
    }

    /// Gives the build to at most `count` of the nodes that lack it.
    async fn roll_out(&mut self, build: usize, drop_fields: &'static [&'static str], count: usize) {
        let mut indexes = self.rng.shuffled(&[0, 1, 2]);
        indexes.retain(|index| self.site.node(*index).build != build);

        for index in indexes.into_iter().take(count) {
            self.stop_when_allowed(index).await;
            sleep(Duration::from_millis(self.rng.pick(&[0, 200, 200, 2000]))).await;
            self.start(index, build, drop_fields).await.unwrap();
            self.await_ready(index).await;
            sleep(AUDIT_TIME * self.rng.pick(&[0, 1, 1])).await;
        }
    }

    async fn restart_all(&self) {
        for index in 0..NODES {
            let previous = self.stop_when_allowed(index).await;
            self.start(index, previous.build, &[]).await.unwrap();
            self.await_ready(index).await;
        }
    }

    /// The way back is to start the previous release on the same files.
    async fn expect_refusal(&self, build: usize, reason: &str) {
        let previous = self.stop_when_allowed(0).await;
        let error = match self.start(0, build, &[]).await {
            Ok(()) => {
                let node = self.site.nodes.borrow_mut().remove(&0).unwrap();
                let error = node.host.ready().await.expect_err("the release is refused");
                drop(node.host.shutdown().await);
                error
            }
            Err(error) => error,
        };
        assert!(error.to_string().contains(reason), "{error}");

        self.start(0, previous.build, previous.drop_fields).await.unwrap();
        self.await_ready(0).await;
    }

    async fn try_migrations(&mut self, fails: bool) {
        let mut failed = 0;
        for group in &self.site.groups {
            let node = self.site.any_node(&mut self.rng);
            let answer = ask(&node, *group, Request::TryMigrations).await;
            let Answer::MigrationsTried(report) = answer else { panic!("{answer:?}") };
            assert_eq!(report.refusal, None);
            failed += report.failed;
        }
        assert_eq!(failed > 0, fails);
    }

    async fn raise(&mut self) {
        self.site.pause.set(Duration::ZERO);
        self.site.hurry.notify_waiters();
        for group in &self.site.groups {
            let node = self.site.any_node(&mut self.rng);
            ask(&node, *group, Request::Raise { level: 1 }).await;
        }
        sleep(MIGRATION_TIME).await;
        self.site.pause.set(USUAL_PAUSE);
    }

    /// No node is behind, because each has served a read after the previous step.
    async fn trim(&self) {
        for node in self.site.running() {
            for group in &self.site.groups {
                let snapshot = ask(&node, *group, Request::Snapshot).await;
                let trim = ask(&node, *group, Request::Trim { through: None }).await;
                let (Answer::Snapshot(snapshot), Answer::Trimmed(trim)) = (&snapshot, &trim) else {
                    panic!("{snapshot:?}, {trim:?}");
                };
                assert!(trim.trimmed >= snapshot.slot, "{snapshot:?}, {trim:?}");
            }
        }
    }

    async fn back_up(&mut self) {
        let _turn = self.site.turns.write().await;
        let node = self.site.any_node(&mut self.rng);
        read_all(self.site, &node).await;

        let file = self.scratch.path().join("backup").display().to_string();
        ask(&node, GroupId::default(), Request::Export { file }).await;
        self.backed_up.clone_from(&self.site.models.borrow());
    }

    async fn restore(&self, build: usize) {
        let site = self.site;
        let _turn = site.turns.write().await;
        for index in 0..NODES {
            self.stop(index).await;
            fs::remove_dir_all(site.cluster.dir(index)).unwrap();
        }

        let backup = Backup::open(self.scratch.path().join("backup")).unwrap();
        let address = &site.cluster.settings(0).peers[0];
        paxos::service::restore(&backup, &site.cluster.dir(0), address).unwrap();
        site.models.replace(self.backed_up.clone());
        self.start_all(build).await;
    }

    /// An empty node must get the same tables from whatever the procedure has left in the logs.
    async fn replace_node(&mut self) {
        let index = self.rng.below(NODES as u64) as usize;
        let previous = self.stop_when_allowed(index).await;
        fs::remove_dir_all(self.site.cluster.dir(index)).unwrap();

        self.start(index, previous.build, previous.drop_fields).await.unwrap();
        let node = self.site.node(index);
        let has_replica = |group: &GroupId| node.host.is_caught_up(*group);
        self.wait("the new replicas", || self.site.groups.iter().all(has_replica)).await;
        self.await_ready(index).await;
    }
}
