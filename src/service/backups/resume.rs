//! Finishes a restore or a recovery on its first host, which stores all groups: lists them in the
//! new catalog, waits until they have spread, and loads the application's dump.
//!
//! # Invariants
//!
//! - The catalog records the restore before the application or another host can use it (rule B8).
//! - Every step may be repeated, and the plan is deleted only after the catalog has recorded the end.

use core::time::Duration;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::try_join_all;
use paxos_env::fs;
use tokio::time::{Instant, sleep};

use super::layout::{COPY_DIR, DUMP_FILE, PLAN_FILE, Plan, RESTORE_DIR};
use super::{Backups, down_hosts, text};
use crate::base::problem::Problem;
use crate::operations::admin::{Answer, Request};
use crate::operations::backup::Progress;
use crate::operations::backup_store::{BackupOptions, StoredBackup};
use crate::service::blocking::blocking;
use crate::service::directory::{Directory, REPLICA};
use crate::service::error::ServiceError;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::groups::{GROUPS_UNAVAILABLE, GroupSpec, Groups, RestoreStage, RestoreStep};
use crate::service::membership::admin::AdminForward;
use crate::service::reporter::Reporter;
use crate::service::state::{POLL_PAUSE, Phase, State};
use crate::types::error::StopReason;

const PROBLEM: &str = "restoring";
/// The restore goes ahead without the missing peers once no host has joined for this long.
const JOIN_PATIENCE: Duration = Duration::from_secs(20);
/// The most groups, and bytes of their snapshots, that start on the first host before they spread.
const WAVE_GROUPS_MAX: usize = 256;
const WAVE_BYTES_MAX: u64 = 512 << 20;
/// The most retired ids in one command.
const RETIRED_MAX: usize = 1024;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const FIRST_HOST_REMEDY: &str = "start all hosts, and keep the restored one running";
const JOINER_REMEDY: &str = "start all hosts, and keep the restored one running. If its directory is \
    lost, move all directories away, and begin again with `paxosctl restore` or `paxosctl recover`";

fn report(state: &State, progress: &str, remedy: &str) {
    let cause = format!("the cluster is being restored: {progress}");
    state.problems.report(Problem::unready(PROBLEM, cause, remedy));
}

/// Keeps a host whose catalog is current from becoming ready while a restore is in progress.
pub(crate) async fn wait_for_restore(state: &State) {
    let is_restoring = || state.groups.get().is_some_and(|groups| groups.catalog().is_restoring());
    if !is_restoring() {
        return;
    }

    state.phase.send_replace(Phase::Restoring);
    while is_restoring() {
        if state.problems.list().iter().all(|problem| problem.name != PROBLEM) {
            report(state, "the restored host shows the progress", JOINER_REMEDY);
        }
        sleep(POLL_PAUSE).await;
    }
    state.problems.clear(PROBLEM);
}

/// Records the directory's restore in the catalog, if it has one, and returns the remaining work.
/// Call it before the host is available to the application and to joiners.
pub(crate) async fn begin_restore(
    backups: &Arc<Backups>,
    groups: &Arc<Groups>,
    running: &AnyReplica,
    directory: &Arc<Directory>,
) -> Result<Option<Restoring>, ServiceError> {
    let home = directory.path().join(REPLICA);
    let Some(plan) = read_plan(Arc::clone(directory), running).await? else { return Ok(None) };
    let restoring = Restoring {
        backups: Arc::clone(backups),
        groups: Arc::clone(groups),
        home,
        plan,
        progress: Progress::default(),
    };

    if !restoring.plan.has_begun
        && let Err(reason) = restoring.begin(running).await
    {
        // The caller may open the directory again at once.
        groups.host.shutdown().await;

        // If the host or the replica has failed, `reason` says only that a request did.
        let stop_reasons = [groups.host.stopped().await, running.stopped().await];
        let failure = stop_reasons.into_iter().find(|stop| !matches!(stop, StopReason::Shutdown));
        return Err(failure.map_or_else(
            || directory.failed(&format!("cannot restore its groups: {reason}")),
            ServiceError::Stopped,
        ));
    }
    Ok(Some(restoring))
}

/// Returns this cluster's plan. Deletes the files of a restore that has none.
async fn read_plan(
    directory: Arc<Directory>,
    running: &AnyReplica,
) -> Result<Option<Plan>, ServiceError> {
    let cluster = running.identity.cluster;
    blocking(move || {
        let dir = directory.path().join(REPLICA).join(RESTORE_DIR);
        if fs::exists(dir.join(PLAN_FILE)).map_err(|error| directory.failed(&error))? {
            let plan: Plan = directory.read_json(&format!("{RESTORE_DIR}/{PLAN_FILE}"))?;
            if let Some(plan) = plan.of(cluster) {
                return Ok(Some(plan));
            }
        }

        // There is usually no such directory.
        let _removed = fs::remove_dir_all(dir);
        Ok(None)
    })
    .await
}

pub(crate) struct Restoring {
    backups: Arc<Backups>,
    groups: Arc<Groups>,
    home: PathBuf,
    plan: Plan,
    progress: Progress,
}

impl Restoring {
    /// This host is still the only voter, so it needs no other.
    async fn begin(&self, running: &AnyReplica) -> Result<(), String> {
        let layout = &self.plan.layout;
        if !self.groups.has_catalog() {
            return Err(
                "start a program that passes their kinds to `paxos::Opener::kinds`".to_owned()
            );
        }
        if layout.has_dump && !self.groups.kinds.is_dumped {
            return Err("the backup is a dump, and this program loads none".to_owned());
        }
        for spec in &layout.groups {
            self.groups.kinds.find(&spec.kind)?;
        }

        // The main group may have a long log to replay.
        while running.barrier().await.is_err_and(|error| error.is_retryable())
            && running.access().stop_reason().is_none()
        {
            sleep(POLL_PAUSE).await;
        }

        if layout.has_main {
            self.groups.log.enable().await.map_err(text)?;
        } else {
            let handler =
                running.admin_handler(Box::new(AdminForward(Arc::clone(&self.backups.state))));
            let raise = Request::Raise { level: layout.level };
            if let Answer::Error(fault) = handler.answer(raise).await {
                return Err(format!("they need level {}: {fault}", layout.level));
            }
        }
        self.enter(RestoreStage::Listing).await?;

        let plan = Plan { has_begun: true, ..self.plan.clone() };
        let home = self.home.clone();
        blocking(move || Ok(plan.store(&home))).await.map_err(text)?.map_err(text)
    }

    async fn enter(&self, stage: RestoreStage) -> Result<(), String> {
        self.groups.restore_step(RestoreStep::Enter(stage)).await
    }

    /// Runs until the restore is finished.
    pub(crate) async fn finish(self) {
        let work = async {
            let mut reporter = Reporter::default();
            while let Err(error) = self.try_finish().await {
                reporter.warn(&format!("cannot finish the restore yet: {error}"));
                self.progress.set_step(format!("retrying after an error: {error}"));
                sleep(RETRY_PAUSE).await;
            }
        };
        let show_progress = async {
            loop {
                sleep(Progress::INTERVAL).await;
                if self.groups.catalog().is_restoring() {
                    report(&self.backups.state, &self.progress.to_string(), FIRST_HOST_REMEDY);
                }
                // A group that loses its quorum while it grows keeps the restore from ending.
                match self.groups.unavailable_groups() {
                    Some(problem) => self.backups.state.problems.report(problem),
                    None => self.backups.state.problems.clear(GROUPS_UNAVAILABLE),
                }
            }
        };
        tokio::select! {
            () = work => {}
            () = show_progress => {}
        }

        self.backups.state.problems.clear(PROBLEM);
        self.backups.state.problems.clear(GROUPS_UNAVAILABLE);
        tracing::info!("the restore is complete");

        let dir = self.home.join(RESTORE_DIR);
        // If this fails, the next start tries again.
        let _removed = blocking(move || Ok(fs::remove_dir_all(dir))).await;
    }

    async fn try_finish(&self) -> Result<(), String> {
        self.groups.refresh().await.map_err(text)?;
        let stage = self.groups.catalog().restore_stage();
        if stage == Some(RestoreStage::Done) {
            return Ok(());
        }

        if stage == Some(RestoreStage::Listing) {
            self.wait_for_hosts().await;
            self.list_groups().await?;
        }
        if self.plan.layout.has_dump {
            self.enter(RestoreStage::Loading).await?;
            self.load_dump().await?;
        }
        self.enter(RestoreStage::Done).await
    }

    async fn wait_for_hosts(&self) {
        let discovery = &self.backups.state.discovery;
        let expected = discovery.expected_peers.max(discovery.peers.len());
        let mut joined = 0;
        let mut joined_at = Instant::now();
        while joined == 0 || (joined < expected && joined_at.elapsed() < JOIN_PATIENCE) {
            self.progress.set_step(format!("{joined} of {expected} hosts have joined"));
            sleep(POLL_PAUSE).await;

            let count = self.groups.catalog().host_count();
            if core::mem::replace(&mut joined, count) != count {
                joined_at = Instant::now();
            }
        }
    }

    /// Lists the groups in waves, so that this host never needs the memory for all of them.
    async fn list_groups(&self) -> Result<(), String> {
        let layout = &self.plan.layout;
        for retired in layout.retired.chunks(RETIRED_MAX) {
            self.groups.restore_step(RestoreStep::Retired(retired.to_vec())).await?;
        }

        let mut listed = 0;
        while listed < layout.groups.len() {
            let mut bytes = 0;
            let fitting = self.plan.sizes.iter().skip(listed).take_while(|size| {
                bytes += **size;
                bytes <= WAVE_BYTES_MAX
            });
            let count = fitting.take(WAVE_GROUPS_MAX).count().max(1);

            let wave = layout.groups.iter().skip(listed).take(count).cloned().collect();
            listed += count;
            self.spread(wave, listed).await?;
        }
        Ok(())
    }

    /// Lists some groups, which makes `listed` in all, and waits until they have their voters. A
    /// damaged group gets its voters by ordinary moves, once it has been repaired.
    async fn spread(&self, mut wave: Vec<GroupSpec>, listed: usize) -> Result<(), String> {
        let founder = self.groups.host.id();
        let avoid = down_hosts(&self.backups.state, &self.groups);
        let mut steps = Vec::new();
        for spec in wave.iter().cloned() {
            let step = RestoreStep::List { spec, founder, avoid: avoid.clone() };
            steps.push(self.groups.restore_step(step));
        }
        try_join_all(steps).await?;

        let total = self.plan.layout.groups.len();
        while !wave.is_empty() {
            let done = listed - wave.len();
            self.progress.set_step(format!("{done} of {total} groups are replicated"));
            sleep(POLL_PAUSE).await;

            let damaged = self.groups.groups_with_damage();
            for GroupSpec { group, .. } in wave.extract_if(.., |spec| damaged.contains(&spec.group))
            {
                tracing::warn!("{group} is damaged, so the restore continues without its replicas");
            }

            let catalog = self.groups.catalog();
            wave.retain(|spec| {
                catalog.entry(spec.group).is_ok_and(|entry| entry.placement(spec.group).is_moving)
            });
        }
        Ok(())
    }

    async fn load_dump(&self) -> Result<(), String> {
        let dump = self.backups.dump.get()?;
        let dir = self.home.join(RESTORE_DIR).join(COPY_DIR);
        let copy = StoredBackup::find(&dir.to_string_lossy(), &BackupOptions::default()).await;
        let mut input = copy.map_err(text)?.read(DUMP_FILE).await.map_err(text)?;

        self.progress.set_step("loading the application's dump");
        input.count_in(Arc::clone(&self.progress.bytes));
        dump.load(input).await.map_err(text)
    }
}
