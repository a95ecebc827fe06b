//! The commands of `paxosctl`, through the library calls that it makes.

use core::cell::Cell;
use core::time::Duration;
use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
use paxos_storage::sim::SimFs;
use tokio::time::timeout;

use super::connection::{COMMAND_TIMEOUT, exchange};
use super::settings::wal_options;
use crate::operations::admin::{
    Answer, ChangeRequest, LostGroupReport, MembersReport, OfflineExport, RecoveryMethod,
    RecoveryRequest, Request,
};
use crate::operations::backup::{self, BackupInfo, Progress};
use crate::operations::backup_store::BackupOptions;
use crate::service::{RestoreOrder, Survivors};
use crate::sim::cluster::app::{Build, MAIN, triggers_bug};
use crate::sim::cluster::checks::copies::{
    Holding, check_recovered_segments, format_of, holdings_of_survivor, surviving,
};
use crate::sim::cluster::checks::history::Heads;
use crate::sim::cluster::checks::lineage::{Order, Origin};
use crate::sim::cluster::checks::recorder::Head;
use crate::sim::cluster::checks::timers;
use crate::sim::cluster::node::{DIR, LOG, Node};
use crate::sim::cluster::plan::Action;
use crate::sim::cluster::site::Site;

/// The directory for backups and exports on each machine.
pub(crate) const BACKUP_DIR: &str = "/backups";

/// A backup that the operator knows of.
#[derive(Clone)]
pub(crate) struct Saved {
    /// A URL, or the path of an export.
    pub(crate) location: String,
    /// A disk with its files, unless it is in the bucket.
    pub(crate) disk: Option<SimFs>,
    pub(crate) cluster: ClusterId,
    /// The writes that were acknowledged before it began.
    pub(crate) heads: Heads,
}

/// Returns a time before the start of a backup, from its name. Each world begins at midnight.
fn start_of_backup(prefix: &str, request_timeout: Duration) -> Option<Duration> {
    let digits: u64 = prefix.split_once('T')?.1.get(..6)?.parse().ok()?;
    let seconds = digits / 10_000 * 3600 + digits / 100 % 100 * 60 + digits % 100;
    // A backup gets its name after it has read the catalog.
    Duration::from_secs(seconds).checked_sub(request_timeout)
}

pub(crate) async fn members(node: &Node) -> Option<Box<MembersReport>> {
    let Ok((Answer::Members(report), _)) = exchange(node, &Request::Members).await else {
        return None;
    };
    Some(report)
}

/// Does what `paxosctl recover` does. Returns the damage that it reports for each group.
async fn run_recovery(
    copies: &[PathBuf],
) -> Result<BTreeMap<GroupId, Vec<String>>, Box<dyn Error>> {
    let progress = Progress::default();
    let mut reported = BTreeMap::new();
    match RecoveryMethod::choose(Path::new(LOG), copies.len(), true)? {
        RecoveryMethod::Resumed(_) => {}
        RecoveryMethod::OneLog(survey) => {
            reported.insert(MAIN, survey.state_damage());
            survey.recover(wal_options())?;
        }
        RecoveryMethod::Survivors => {
            let survivors = Survivors::inspect_async(Path::new(DIR), copies, &progress).await?;
            reported
                .extend(survivors.groups().iter().map(|kept| (kept.group, kept.damage.clone())));
            survivors.recover(wal_options(), true, &progress)?;
        }
    }
    Ok(reported)
}

impl Site {
    fn note_result<T>(&self, node: &Node, command: &str, result: &Result<T, String>) {
        let outcome = result.as_ref().map_or_else(String::as_str, |_| "ok");
        self.note(format_args!("  paxosctl {command} on {node}: {outcome}"));
    }

    pub(crate) async fn ask(&self, node: &Node, request: Request) -> Result<Answer, String> {
        let line = request.to_line();
        let result = exchange(node, &request).await.map(|(answer, _)| answer);
        self.note_result(node, line.trim(), &result);
        result
    }

    /// Tells the checks of an order to do without a member, and so without what only it has answered.
    fn note_giving_up(&self, node: &Node, id: ReplicaId) {
        let is_faulty = |other: &&Node| other.id() != Some(id) && other.build() == Build::Faulty;
        let cluster = node.cluster().filter(|_| self.wanted().iter().any(is_faulty));
        self.history.borrow_mut().may_skip_answered.extend(cluster);

        // That member may have proposed the command of a timer that a skipped command had set.
        let main = node.with_host(|host| Some(host.parts.state.node()?.access())).flatten();
        if let Some(shared) = main.filter(|_| cluster.is_some()) {
            let committed = shared.published(|published| published.status.committed);
            timers::excuse((shared.applied().next().number()..=committed.number()).map(Slot::new));
        }
    }

    pub(crate) async fn change(&self, node: &Node, change: ChangeRequest) -> bool {
        if let ChangeRequest::Remove { id } = change {
            self.note_giving_up(node, id);
        }
        self.ask(node, Request::Change(change)).await.is_ok()
    }

    /// Exports the main group of a running node to a file on its machine.
    pub(crate) async fn export(
        &self,
        node: &Node,
        file: &str,
        as_is: bool,
    ) -> Result<BackupInfo, String> {
        let request = if as_is { Request::ExportAsIs } else { Request::ExportCurrent };
        let result = exchange(node, &request).await.and_then(|(_, bytes)| {
            let source = Path::new(DIR);
            let received = node.with_host(|_| backup::receive(source, &bytes[..], Path::new(file)));
            let received = received.filter(|_| node.machine.is_on()).ok_or("interrupted")?;
            received.map_err(|error| error.to_string())
        });
        self.note_result(node, request.verb(), &result);
        result
    }

    pub(crate) async fn export_stopped(
        &self,
        node: &Node,
        file: &str,
        as_is: bool,
    ) -> Result<BackupInfo, String> {
        let holdings = holdings_of_survivor(&node.machine.disk(), Path::new(LOG));
        timers::excuse(holdings.iter().flat_map(Holding::slots_after_a_vote));

        let file = Path::new(file);
        let tool = async {
            let export =
                OfflineExport::select(Path::new(LOG), None).ok_or("it has several groups")?;
            Ok(if as_is { export.write_as_is(file) } else { export.write(file) }?)
        };
        self.run_tool(node, if as_is { "export --as-is" } else { "export" }, tool).await
    }

    /// Runs a command in a process of its own, on the machine of a stopped node.
    pub(crate) async fn run_tool<T>(
        &self,
        node: &Node,
        command: &str,
        tool: impl Future<Output = Result<T, Box<dyn Error>>>,
    ) -> Result<T, String> {
        if node.is_busy() {
            return Err("the directory is in use".to_owned());
        }
        let process = node.machine.start("paxosctl");
        node.tool.replace(Some(process.clone()));

        let mut running = Box::pin(process.scope(tool));
        let ended = timeout(COMMAND_TIMEOUT, &mut running).await;
        process.kill();
        process.enter(|| drop(running));
        node.machine.cancel_power_cut();

        let result = ended.ok().flatten().unwrap_or_else(|| Err("interrupted".into()));
        let result = result.map_err(|error| error.to_string());
        self.note_result(node, command, &result);
        result
    }

    pub(crate) async fn restore(&self, node: &Node, saved: &Saved) -> Result<(), String> {
        let disk = node.machine.disk();
        if let Some(source) = &saved.disk {
            source.copy_tree(BACKUP_DIR, &disk, BACKUP_DIR).map_err(|error| error.to_string())?;
        }
        let generation = node.data.borrow().generation;
        let is_ordered = Cell::new(false);

        let tool = async {
            let order = RestoreOrder::record(Path::new(DIR), &node.address())?;
            is_ordered.set(node.machine.is_on());
            let options = BackupOptions::default();
            order.restore_from(&saved.location, &options, None, &Progress::default()).await?;
            Ok(())
        };
        let result = self.run_tool(node, &format!("restore {}", saved.location), tool).await;

        if is_ordered.get() && node.data.borrow().generation == generation {
            let format = format_of(&disk, LOG);
            // A restore that finds no backup withdraws its order.
            let may_be_withdrawn = saved.disk.is_none()
                && !self
                    .scheduled()
                    .iter()
                    .any(|kept| kept.location == saved.location.trim_end_matches('/'));
            node.data.borrow_mut().has_unfinished_restore = format.is_none() && !may_be_withdrawn;
            if let Some(format) = format {
                self.derive(
                    node,
                    format.cluster,
                    saved.cluster,
                    Origin::Restored,
                    saved.heads.clone(),
                );
            }
        }
        result
    }

    /// Lists the backups in the bucket.
    pub(crate) fn scheduled(&self) -> Vec<Saved> {
        let saved = |prefix: &str| {
            let cluster = *super::remedies::clusters_in(prefix).first()?;
            let location = format!("{}/{}", self.bucket.url(), prefix.trim_end_matches('/'));
            let began = start_of_backup(prefix, self.request_timeout_max());
            let began = began.filter(|_| !self.has_begun(Action::ClockJump));
            let heads = self.history.borrow().heads_at(cluster, began.unwrap_or_default());
            Some(Saved { location, disk: None, cluster, heads })
        };
        self.bucket.backups().iter().filter_map(|prefix| saved(prefix)).collect()
    }

    fn derive(&self, node: &Node, new: ClusterId, old: ClusterId, origin: Origin, kept: Heads) {
        let mut lineage = self.lineage.borrow_mut();
        if !lineage.has_started(new) {
            lineage.derive(new, old, origin, node.is_drill.get());
            self.history.borrow_mut().begin(new, kept);
        }
        node.data.borrow_mut().member_since = None;
    }

    /// A survivor with the faulty build skips a command of its log that only a lost node has applied.
    pub(crate) fn before_possible_skip(&self, head: Head) -> Head {
        let may_panic = self.build.get() == Build::Faulty
            || self.wanted().iter().any(|node| node.build() == Build::Faulty);
        head.prefix_while(|entry| !(may_panic && triggers_bug(&entry.id)))
    }

    /// Recovers the directory of `node`, with copies of those of `others`.
    pub(crate) async fn recover(&self, node: &Node, others: &[&Node]) -> Result<(), String> {
        let disk = node.machine.disk();
        let old = format_of(&disk, LOG);
        let generation = node.data.borrow().generation;
        let mut holdings = holdings_of_survivor(&disk, Path::new(LOG));
        let mut copies = Vec::new();
        for other in others {
            let copy = PathBuf::from(format!("/copies/{other}"));
            if other.machine.disk().copy_tree(DIR, &disk, &copy).is_ok() {
                holdings.extend(holdings_of_survivor(&other.machine.disk(), Path::new(LOG)));
                copies.push(copy);
            }
        }

        timers::excuse(holdings.iter().flat_map(Holding::slots_after_a_vote));

        let has_run = Cell::new(false);
        let tool = async {
            has_run.set(true);
            let reported = run_recovery(&copies).await?;
            if self.setup.layout.has_segments && node.machine.is_on() {
                self.check(check_recovered_segments(&disk, &holdings, &reported));
            }
            Ok(())
        };
        let result = self.run_tool(node, &format!("recover with {copies:?}"), tool).await;
        disk.remove_tree("/copies");

        let places = [LOG.to_owned(), format!("{LOG}.recovering"), format!("{LOG}/.recovering")];
        let mut formats = places.iter().filter_map(|log| format_of(&disk, log));
        if let Some(old) =
            old.filter(|_| has_run.get() && node.data.borrow().generation == generation)
            && let Some(new) = formats.find(|new| new.cluster != old.cluster)
        {
            let mut kept = surviving(&self.history.borrow().heads(old.cluster), &holdings);
            for head in kept.values_mut() {
                *head = self.before_possible_skip(*head);
            }
            self.derive(node, new.cluster, old.cluster, Origin::Recovered, kept);
            let order = Order {
                new: new.cluster,
                old: old.cluster,
                holder: node.index,
                survivor: Some(old.replica),
                at: self.now(),
            };
            self.lineage.borrow_mut().orders.push(order);
        }
        result
    }

    /// Returns whether the order was stored.
    pub(crate) async fn supersede(&self, node: &Node, clusters: Vec<ClusterId>) -> bool {
        let Some(own) = format_of(&node.machine.disk(), LOG) else { return false };
        self.lineage.borrow_mut().supersede(own.cluster, &clusters);

        let is_stored = if node.process().is_some() {
            self.ask(node, Request::Supersede { clusters: clusters.clone() }).await.is_ok()
        } else {
            let tool = async { Ok(crate::service::supersede(Path::new(DIR), &clusters)?) };
            self.run_tool(node, &format!("supersede {}", clusters[0]), tool).await.is_ok()
        };

        let order = |old| Order {
            new: own.cluster,
            old,
            holder: node.index,
            survivor: None,
            at: self.now(),
        };
        self.lineage
            .borrow_mut()
            .orders
            .extend(clusters.into_iter().filter(|_| is_stored).map(order));
        is_stored
    }

    async fn lost_groups(&self, node: &Node, request: RecoveryRequest) -> Vec<LostGroupReport> {
        let Ok(Answer::LostGroups(reports)) = self.ask(node, Request::RecoverGroups(request)).await
        else {
            return Vec::new();
        };
        reports
    }

    /// Lists the lost groups, and recovers each. Returns the reports of those attempts.
    pub(crate) async fn recover_groups(&self, node: &Node) -> Vec<LostGroupReport> {
        let mut reports = Vec::new();
        for lost in self.lost_groups(node, RecoveryRequest::default()).await {
            let is_lost = |group: &GroupId| {
                node.with_host(|host| host.current_id(*group)) == Some(lost.group)
            };
            let group =
                crate::sim::cluster::clients::groups_of(self, node).into_iter().find(is_lost);
            let Some((cluster, group)) = node.cluster().zip(group) else { continue };

            // Until the answer, it is unknown which survivor is used.
            let acknowledged =
                self.history.borrow().heads(cluster).remove(&group).unwrap_or_default();
            self.history.borrow_mut().fork(cluster, group, Head::default());
            let request = RecoveryRequest {
                confirmed: true,
                only: Some(lost.group),
                file: None,
                allow_empty: true,
            };
            for report in self.lost_groups(node, request).await {
                self.note(format_args!("  {report:?}"));
                let kept = acknowledged.prefix_while(|entry| entry.cx.slot() <= report.committed);
                self.history.borrow_mut().fork(cluster, group, self.before_possible_skip(kept));
                if report.successor.is_some() {
                    self.history.borrow_mut().note_successor(cluster, group, acknowledged);
                }
                reports.push(report);
            }
        }
        reports
    }
}
