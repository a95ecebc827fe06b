//! On-disk state machines, as the main group and as a created one: rebuilds, backups and recoveries.

mod damage;
mod recovered;

use std::collections::BTreeSet;
use std::future;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use paxos::service::{Machine, Opener};
use paxos::sim::simulate;
use paxos::{
    Batch, GroupId, Kinds, Service, ServiceError, Settings, Slot, SnapshotError, SnapshotStream,
    StateDigest, StateDir, StateFiles, StateMachine, TestCluster, async_trait,
};
use paxos_env::fs;
use testkit::{PATIENCE, eventually, until_within};
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::timeout;

use self::damage::{SumFiles, check_sectors};
use crate::support::operator::Operator;

const MAIN: GroupId = GroupId::new(0);
const CREATED: GroupId = GroupId::new(1);
const FILE: &str = "sum";
const YES: &str = "--yes-lose-what-only-others-have";

/// A sum that reaches its file, with the applied slot, only at a sync.
struct DiskSum {
    dir: StateDir,
    applied: Slot,
    sum: u64,
}

impl DiskSum {
    fn open(dir: &StateDir) -> io::Result<Self> {
        let [applied, sum] = match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => [0, 0],
            bytes => serde_json::from_slice(&bytes?)?,
        };
        Ok(Self { dir: dir.clone(), applied: Slot::new(applied), sum })
    }

    fn save(&mut self, slot: Slot) -> io::Result<()> {
        self.applied = slot;
        fs::write(self.dir.join(FILE), format!("[{}, {}]", slot.number(), self.sum))
    }
}

#[async_trait]
impl StateMachine for DiskSum {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = (u64, StateDir);

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<()> {
        self.dir.or_stop(check_sectors(&self.dir));
        self.applied = batch.slot;
        self.sum += batch.commands.iter().sum::<u64>();
        vec![(); batch.commands.len()]
    }

    async fn query(&self, (): ()) -> Self::Answer {
        (self.sum, self.dir.clone())
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(self.sum.into()))
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, io::Result<()>>> {
        Some(future::ready(self.save(slot.max(self.applied))).boxed())
    }

    fn files(&self) -> Option<Arc<dyn StateFiles>> {
        Some(Arc::new(SumFiles(self.dir.clone())))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        check_sectors(&self.dir).map_err(SnapshotError::Io)?;
        Ok(stream::iter([Ok(self.sum.to_string().into())]).boxed())
    }

    async fn restore(&mut self, slot: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let image = from.map_ok(Vec::from).try_concat().await.map_err(SnapshotError::Io)?;
        self.sum = serde_json::from_slice(&image).unwrap();
        self.save(slot).map_err(SnapshotError::Io)
    }
}

type Node = Service<DiskSum>;

fn kinds() -> Kinds {
    Kinds::new().on_disk_with(
        "sum",
        |_, dir| DiskSum::open(dir),
        |builder| builder.adjust_options(|options| options.digest_slots = 4),
    )
}

async fn open(settings: Settings) -> Result<Node, ServiceError> {
    Opener::new(settings).kinds(kinds()).on_disk(DiskSum::open).await
}

/// Returns the sum and the directory of the node's own replica, once that is current.
async fn read(node: &Node, group: GroupId) -> (u64, StateDir) {
    let read = async || {
        let replica = node.host().node::<DiskSum>(group).await.ok()?;
        replica.client().query(()).await.ok()
    };
    eventually("a local read", read).await
}

async fn add(node: &Node, group: GroupId, amount: u64) {
    let attempt = async || {
        let handle = node.host().group::<Machine<DiskSum>>(group).await.ok()?;
        match handle.with_timeout(PATIENCE).execute(amount).await {
            Err(error) if error.is_retryable() => None,
            outcome => Some(outcome),
        }
    };
    eventually("a write", attempt).await.unwrap();
}

async fn has_problem(node: &Node, name: &str) {
    let is_listed = || node.probes().report().problems.iter().any(|problem| problem.name == name);
    until_within(PATIENCE, name, is_listed).await;
}

async fn is_deleted(dir: &Path) {
    until_within(PATIENCE, "a deletion", || !fs::is_present(dir)).await;
}

/// Three nodes whose groups hold 42: 40 only in the machines' files, and 2 only in the log.
struct Site {
    cluster: TestCluster,
    nodes: Vec<Node>,
    root: PathBuf,
    groups: &'static [GroupId],
    _turn: Option<SemaphorePermit<'static>>,
}

impl Site {
    async fn new(groups: &'static [GroupId]) -> Self {
        // Unoptimised handshakes are slow, and all nodes of a test share one thread.
        static RUNNING: Semaphore = Semaphore::const_new(4);

        let turn = if paxos_env::is_simulated() { None } else { RUNNING.acquire().await.ok() };
        let mut settings = Settings::default();
        settings.network.handshake_timeout = Duration::from_secs(10);
        settings.network.backoff.1 = Duration::from_millis(200);
        settings.wal.segment_bytes = 256 << 10;
        settings.wal.prewrite = false;

        let cluster = TestCluster::with_settings(3, settings).unwrap();
        let nodes = cluster.start_with(open).await.unwrap();
        let root = cluster.dir(0).parent().unwrap().to_owned();
        let site = Self { cluster, nodes, root, groups, _turn: turn };
        if groups.contains(&CREATED) {
            eventually("a group", async || site.nodes[0].host().create(CREATED, "sum").await.ok())
                .await;
        }

        for &group in groups {
            add(&site.nodes[0], group, 40).await;
            site.trim(group).await;
            add(&site.nodes[0], group, 2).await;
        }
        site.check().await;
        site
    }

    async fn trim(&self, group: GroupId) {
        for node in &self.nodes {
            read(node, group).await;
            let replica = node.host().node::<DiskSum>(group).await.unwrap();
            replica.snapshot().await.unwrap();
            replica.trim(None).await.unwrap();
        }
    }

    /// Checks every replica's sum, and waits until all of them vote.
    async fn check(&self) {
        for node in &self.nodes {
            for &group in self.groups {
                assert_eq!(read(node, group).await.0, 42, "{group}");
            }
            let is_settled =
                || node.host().placements().iter().all(|at| !at.is_moving && at.voters.len() == 3);
            until_within(PATIENCE, "three voters", is_settled).await;
        }
    }

    async fn dir(&self, index: usize, group: GroupId) -> StateDir {
        read(&self.nodes[index], group).await.1
    }

    async fn restart(&mut self, index: usize) {
        let restarted = self.cluster.restart_with(index, open).await;
        self.nodes[index] = restarted.unwrap_or_else(|error| panic!("{error}: {:?}", self.nodes));
    }

    async fn stop_all(&self) {
        for index in 0..3 {
            self.cluster.stop(index).await;
        }
    }

    /// Starts node 0 from its directory and the others empty, and checks the sums.
    async fn regrow(&mut self) {
        for index in [1, 2] {
            fs::remove_dir_all(self.cluster.dir(index)).unwrap();
        }
        let starting = (0..3).map(|index| self.cluster.restart_with(index, open));
        self.nodes = try_join_all(starting).await.unwrap();
        self.check().await;
    }

    /// Stops the first two replicas of the created group, and only then reports their damage, so that
    /// they do not vote.
    async fn stop_two_on_damage(&self, dirs: &[StateDir]) {
        for node in &self.nodes[..2] {
            let replica = node.host().node::<DiskSum>(CREATED).await.unwrap();
            replica.begin_shutdown();
            replica.stopped().await;
        }
        for dir in dirs {
            dir.report(&ErrorKind::InvalidData.into());
        }
    }

    /// Returns why a node refuses to start.
    async fn refusal(&self, index: usize) -> String {
        let impatient = |mut settings: Settings| {
            settings.node.request_timeout = Duration::from_millis(600);
            settings.network.handshake_timeout = Duration::from_secs(1);
            open(settings)
        };
        self.cluster.open_with(index, impatient).await.unwrap_err().to_string()
    }

    fn operator(&self) -> Operator<'_> {
        Operator(&self.root)
    }
}

/// A state that is missing, too old, unreadable, ahead of the log, and of another cluster.
const FAULTS: [fn(&Path) -> io::Result<()>; 5] = [
    |dir| fs::remove_dir_all(dir),
    |dir| fs::write(dir.join(FILE), "[1, 7]"),
    |dir| fs::write(dir.join(FILE), "garbage"),
    |dir| fs::write(dir.join(FILE), "[1000000000, 7]"),
    |dir| fs::write(dir.join("paxos-owner"), "version 1 cluster 7 group 0 replica 3\n"),
];

async fn rebuilds_after_each_fault(groups: &'static [GroupId]) -> BTreeSet<paxos::ReplicaId> {
    let mut site = Site::new(groups).await;
    let mut host_ids = BTreeSet::new();
    for fault in FAULTS {
        let dir = site.dir(2, groups[0]).await;
        // After this write, a received image no longer covers the trimmed log.
        add(&site.nodes[0], groups[0], 0).await;
        site.trim(groups[0]).await;
        site.cluster.stop(2).await;
        fault(&dir).unwrap();

        site.restart(2).await;
        site.check().await;
        if *site.dir(2, groups[0]).await != *dir {
            is_deleted(&dir).await;
        }
        is_deleted(&site.cluster.dir(2).join("replaced-replica")).await;
        host_ids.extend(site.nodes[2].id());
    }
    host_ids
}

#[test]
#[ignore = "slow"]
fn node_with_an_unusable_main_state_joins_again() {
    simulate(async {
        assert_eq!(rebuilds_after_each_fault(&[MAIN]).await.len(), FAULTS.len());
    });
}

#[test]
#[ignore = "slow"]
fn unusable_replica_is_rebuilt_and_its_host_stays() {
    simulate(async {
        assert_eq!(rebuilds_after_each_fault(&[CREATED]).await.len(), 1);
    });
}

#[test]
fn reported_damage_rebuilds_a_replica_and_a_full_disk_does_not() {
    simulate(async {
        let mut site = Site::new(&[MAIN, CREATED]).await;
        let dir = site.dir(0, CREATED).await;
        dir.report(&ErrorKind::StorageFull.into());
        has_problem(&site.nodes[0], "stopped").await;
        site.restart(0).await;

        let reopened = site.dir(0, CREATED).await;
        assert_eq!(*reopened, *dir);
        reopened.report(&ErrorKind::InvalidData.into());
        is_deleted(&dir.join("paxos-damaged")).await;
        site.check().await;
    });
}

#[test]
fn diverged_replica_is_rebuilt_and_a_retired_one_is_deleted() {
    simulate(async {
        let mut site = Site::new(&[CREATED]).await;
        let dir = site.dir(2, CREATED).await;
        site.cluster.stop(2).await;
        let mut machine = DiskSum::open(&dir).unwrap();
        machine.sum += 1;
        machine.save(machine.applied).unwrap();

        site.restart(2).await;
        let write_until_rebuilt = async || {
            add(&site.nodes[0], CREATED, 0).await;
            (!fs::is_present(&dir)).then_some(())
        };
        eventually("a rebuild", write_until_rebuilt).await;
        site.check().await;

        let dir = site.dir(2, CREATED).await;
        eventually("a retirement", async || site.nodes[0].host().retire(CREATED).await.ok()).await;
        is_deleted(&dir).await;

        // A crash between the retirement and the deletion leaves the directory behind.
        let unknown = dir.with_file_name("9-3");
        fs::create_dir(&dir).and_then(|()| fs::create_dir(&unknown)).unwrap();
        site.restart(2).await;
        is_deleted(&dir).await;
        assert!(fs::is_present(&unknown));
    });
}

#[test]
#[ignore = "slow"]
fn node_that_a_group_needs_keeps_its_files() {
    simulate(async {
        let mut site = Site::new(&[MAIN, CREATED]).await;
        let dir = site.dir(2, MAIN).await;
        let old_id = site.nodes[2].id();
        site.dir(1, CREATED).await.report(&ErrorKind::StorageFull.into());
        has_problem(&site.nodes[1], "stopped").await;
        site.cluster.stop(2).await;
        let intact = fs::read(dir.join(FILE)).unwrap();
        fs::write(dir.join(FILE), "garbage").unwrap();

        let refusal = site.refusal(2).await;
        assert!(refusal.contains("The files are kept"), "{refusal}");

        fs::write(dir.join(FILE), intact).unwrap();
        site.restart(2).await;
        assert_eq!(site.nodes[2].id(), old_id);
        assert_eq!(read(&site.nodes[2], MAIN).await.0, 42);
    });
}

#[tokio::test]
async fn group_with_two_stopped_replicas_waits_for_recover_groups() {
    let site = Site::new(&[CREATED]).await;
    let (led_tx, mut led_rx) = watch::channel(CREATED);
    let mut tasks = Vec::new();
    for host in site.nodes.iter().map(Node::host) {
        let led_tx = led_tx.clone();
        let group = host.group::<Machine<DiskSum>>(CREATED).await.unwrap();
        tasks.push(group.while_leading(move |_| {
            led_tx.send_replace(host.current_id(CREATED));
            async {}
        }));
    }

    let dirs = [site.dir(0, CREATED).await, site.dir(1, CREATED).await];
    site.stop_two_on_damage(&dirs).await;
    has_problem(&site.nodes[0], "state_damaged").await;

    let is_listed = async || {
        site.operator().run("recover-groups 0").await.1.contains("host 3 has it").then_some(())
    };
    eventually("the lost group", is_listed).await;
    // Each run asks the hosts anew, and a late answer or a last campaign can hide the loss from one.
    let is_refused = async || {
        let (code, text) = site.operator().run(&format!("recover-groups 0 {YES}")).await;
        assert!(!text.contains("replaced by"), "{text}");
        (code != 0 && text.contains("replicas on hosts 1, 2")).then_some(())
    };
    eventually("a refusal", is_refused).await;
    assert!(dirs.iter().all(|dir| fs::is_present(dir.join(FILE))));

    site.operator().prints(&format!("recover-groups 0 --group 1 {YES}"), "replaced by").await;
    site.check().await;
    is_deleted(&dirs[0]).await;
    timeout(PATIENCE, led_rx.wait_for(|led| *led != CREATED)).await.unwrap().unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn backup_restores_all_groups_and_a_stopped_node_is_not_exported() {
    let mut site = Site::new(&[MAIN, CREATED]).await;
    site.cluster.stop(2).await;
    for export in ["export --group 1 2 file", "export --as-is --group 1 2 file"] {
        site.operator().refuses(export, "the application's own files").await;
    }
    assert!(!fs::is_present(site.root.join("file")));

    site.operator().prints("backup 0 backups", "backups").await;
    site.stop_all().await;
    fs::remove_dir_all(site.cluster.dir(0)).unwrap();
    let address = site.cluster.settings(0).listen.unwrap();
    site.operator().prints(&format!("restore backups 0 --address {address}"), "cluster").await;
    site.regrow().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn main_group_without_a_quorum_is_recovered_from_an_intact_survivor() {
    let mut site = Site::new(&[MAIN]).await;
    let intact = site.dir(0, MAIN).await;
    let damaged = site.dir(1, MAIN).await;
    site.cluster.stop(2).await;
    site.cluster.stop(1).await;
    fs::write(damaged.join(FILE), "garbage").unwrap();
    let refusal = site.refusal(1).await;
    assert!(refusal.contains("no member confirms a quorum"), "{refusal}");

    site.stop_all().await;
    site.operator().refuses(&format!("recover 1 {YES}"), "missing or damaged").await;
    fs::remove_dir_all(site.cluster.dir(2).join("replica/state")).unwrap();
    site.operator().refuses(&format!("recover 2 {YES}"), "missing or damaged").await;
    site.operator().prints(&format!("recover 0 {YES}"), "new cluster").await;
    site.regrow().await;
    assert!(fs::is_present(intact.join(FILE)));
}

#[tokio::test]
#[ignore = "slow"]
async fn recovery_takes_each_state_from_the_survivor_that_has_it() {
    let mut site = Site::new(&[MAIN, CREATED]).await;
    let lost = [site.dir(0, CREATED).await, site.dir(1, MAIN).await];
    site.stop_all().await;
    lost.iter().try_for_each(fs::remove_dir_all).unwrap();

    site.operator().refuses(&format!("recover 0 {YES}"), "no survivor").await;
    site.operator().prints(&format!("recover 0 --with 1 {YES}"), "new cluster").await;
    site.regrow().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn survivor_whose_state_is_ahead_of_its_recorded_prefix_seeds_the_successor() {
    let mut site = Site::new(&[CREATED]).await;
    let mut dirs = Vec::new();
    for index in 0..3 {
        dirs.push(site.dir(index, CREATED).await);
    }

    // The log records a commit only with the next write or heartbeat.
    let survivor = site.nodes[2].host().node::<DiskSum>(CREATED).await.unwrap();
    add(&site.nodes[2], CREATED, 0).await;
    dirs[2].report(&ErrorKind::StorageFull.into());
    timeout(PATIENCE, survivor.stopped()).await.unwrap();
    let applied = survivor.status().replica.applied;
    DiskSum { dir: dirs[2].clone(), applied, sum: 42 }.save(applied).unwrap();
    site.stop_two_on_damage(&dirs[..2]).await;
    site.restart(2).await;

    let is_listed = async || {
        site.operator().run("recover-groups 0").await.1.contains("host 3 has it").then_some(())
    };
    eventually("the lost group", is_listed).await;
    site.operator().prints(&format!("recover-groups 0 --group 1 {YES}"), "replaced by").await;
    site.check().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn sync_that_fails_from_damage_is_repeated_on_a_new_copy() {
    let site = Site::new(&[CREATED]).await;
    let dir = site.dir(0, CREATED).await;
    fs::remove_file(dir.join(FILE)).unwrap();
    std::os::unix::fs::symlink("missing/file", dir.join(FILE)).unwrap();

    let replica = site.nodes[0].host().node::<DiskSum>(CREATED).await.unwrap();
    timeout(PATIENCE, replica.snapshot()).await.unwrap().unwrap();
    assert!(!dir.join(FILE).is_symlink());
    site.check().await;
}

#[test]
#[ignore = "slow"]
fn faulty_release_does_not_cost_the_original_files() {
    simulate(async {
        let mut site = Site::new(&[MAIN]).await;
        let dir = site.dir(2, MAIN).await;
        let never_opens = |settings| {
            Opener::new(settings).on_disk::<DiskSum>(|_| Err(ErrorKind::NotFound.into()))
        };
        let error = site.cluster.open_with(2, never_opens).await.unwrap_err().to_string();
        assert!(error.contains("an empty directory fails too"), "{error}");
        assert!(fs::is_present(dir.join(FILE)));

        let is_ahead =
            |dir: &StateDir| Ok(DiskSum { applied: Slot::new(1 << 40), ..DiskSum::open(dir)? });
        let relative = dir.strip_prefix(site.cluster.dir(2).join("replica")).unwrap();
        let original = site.cluster.dir(2).join("replaced-replica").join(relative);
        for _ in 0..2 {
            let starting =
                site.cluster.restart_with(2, |settings| Opener::new(settings).on_disk(is_ahead));
            starting.await.unwrap_err();
            assert!(fs::is_present(original.join(FILE)));
        }

        site.restart(2).await;
        site.check().await;
        is_deleted(&original).await;
    });
}
