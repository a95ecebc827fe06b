//! `consistent-core restore`, and the creation of a cluster's first member from a [`Store`].
//!
//! The library creates a member only from one of its own backups, and reads or writes those only
//! through a node. A single-member node in memory therefore converts between a backup and a store.

use std::error::Error;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use clap::Args;
use futures::stream::{self, StreamExt as _};
use paxos::StateMachine as _;
use paxos::low_level::memory_transport::MemoryNetwork;
use paxos::low_level::node::{Format, Node, NodeOptions};
use paxos::operations::backup::{Backup, Progress};
use paxos::process::console::say;
use paxos::service::RestoreOrder;
use paxos::storage::MemoryStorage;
use paxos::types::cluster::{
    ClusterId, Epoch, GroupId, Member, Membership, QuorumRule, ReplicaId, Slot,
};

use crate::backup;
use crate::config::deployment;
use crate::config::options::Options;
use crate::config::url::Url;
use crate::member::machine::{Answer, Machine, Query};
use crate::program::replica;
use crate::store::entry::{LeaseId, Revision};
use crate::store::image::Writer;
use crate::store::{Command, Store};

const REPLICA: ReplicaId = ReplicaId::new(1);
/// An observer that never runs.
const ABSENT: ReplicaId = ReplicaId::new(2);
/// The library's backup, while it is being turned into a member.
const STAGED: &str = "restore.backup";
/// The magic number of etcd's database files, and its offset in them.
const BOLT_MAGIC: (usize, [u8; 4]) = (16, 0xED0C_DAED_u32.to_le_bytes());
/// Leaves room for any number of later writes in a revision's 63 bits.
const BUMP_MAX: i64 = 1 << 56;
/// Time to replay a backup's log.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(3600);

/// The first member of the new cluster.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub(crate) struct Target {
    /// The member's directory
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The member's peer URL. `run` replaces it with its own
    #[arg(long, value_name = "URL", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: Url,
    /// Raises the revision by at least N. Not needed: no revision is used twice anyway
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = 0..=BUMP_MAX)]
    bump_revision: i64,
    /// No effect: give it to `run`
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// No effect: give it to `run`
    #[arg(long, value_name = "LIST")]
    initial_cluster: Option<String>,
    /// No effect: give it to `run`
    #[arg(long, value_name = "TEXT")]
    initial_cluster_token: Option<String>,
}

/// Creates the first member of a new cluster from a backup file, or the URL of a scheduled backup.
pub(crate) async fn restore(
    file: &Path,
    before: Option<SystemTime>,
    target: &Target,
) -> Result<(), String> {
    target.check()?;
    let failed = |why: &dyn Error| format!("cannot restore {}: {why}", file.display());
    let url = file.to_str().filter(|text| text.contains("://") || file.is_dir());
    if url.is_none() {
        fs::metadata(file).map_err(|error| failed(&error))?;
        if before.is_some() {
            return Err("--before needs a URL or a directory, not a file".to_owned());
        }
    }

    let mut order = target.record_order()?;
    let progress = Progress::default();
    let loaded = match url {
        Some(url) => tokio::select! {
            loaded = Box::pin(download(url, before, &target.data_dir, order, &progress)) => loaded,
            never = show(&progress) => match never {},
        },
        None => load(file, &mut order).await.map(|store| (store, order)).map_err(Into::into),
    };
    let (mut store, order) = loaded.map_err(|error| failed(&*error))?;
    // The old cluster's members and alarms do not apply to the new one.
    store.clear_attributes();
    Box::pin(target.write(&target.bump(store)?, order, async { Ok(()) })).await
}

async fn show(progress: &Progress) -> ! {
    let mut shown = String::new();
    loop {
        tokio::time::sleep(Progress::INTERVAL).await;
        if std::mem::replace(&mut shown, progress.to_string()) != shown {
            say(format_args!("{shown}"));
        }
    }
}

async fn download(
    url: &str,
    before: Option<SystemTime>,
    dir: &Path,
    order: RestoreOrder,
    progress: &Progress,
) -> Result<(Store, RestoreOrder), Box<dyn Error + Send + Sync>> {
    let options = paxos::Settings::backup_from_env()?;
    let (mut order, backup) = order.find(url, &options, before, progress).await?;
    order.replaces_source_of(&backup);

    let manifest = backup.manifest();
    let (Some("consistent-core"), [file]) = (manifest.application.as_deref(), &manifest.files[..])
    else {
        return Err("it is not a backup of consistent-core".into());
    };

    say(format_args!("reading {}", backup.url()));
    progress.set_step(format!("fetching and verifying {} MiB", file.bytes >> 20));
    let staged = dir.join(STAGED);
    backup.download(&file.name, &staged).await?;

    let store = load_export(&staged, &mut order).await;
    let _removed = fs::remove_file(&staged);
    Ok((store?, order))
}

async fn load(path: &Path, order: &mut RestoreOrder) -> Result<Store, String> {
    let mut file = BufReader::new(File::open(path).map_err(|error| error.to_string())?);
    let head = file.fill_buf().map_err(|error| error.to_string())?;
    if head.starts_with(&backup::MAGIC) {
        backup::read(file).map_err(|error| error.to_string())
    } else if head.starts_with(&paxos::operations::backup::MAGIC) {
        load_export(path, order).await
    } else if head.get(BOLT_MAGIC.0..).is_some_and(|rest| rest.starts_with(&BOLT_MAGIC.1)) {
        Err("it is a snapshot of etcd. Restore it with etcd's tools, start etcd on the result, and \
             use `consistent-core import`"
            .to_owned())
    } else {
        Err("it is not from `etcdctl snapshot save` on this store, or `paxosctl export`".to_owned())
    }
}

async fn load_export(path: &Path, order: &mut RestoreOrder) -> Result<Store, String> {
    let backup = Backup::open(path).map_err(|error| error.to_string())?;
    backup.check_application("consistent-core").map_err(|error| error.to_string())?;
    order.replaces_source_of_export(&backup);

    let storage = memory_storage(ClusterId::new(!backup.info().origin.cluster.bits()));
    backup.found(&mut storage.clone()).map_err(|error| error.to_string())?;

    let foreign = |why: String| format!("it is not a backup of consistent-core: {why}");
    let node = memory_node(storage, Machine::new(Arc::default())).await.map_err(foreign)?;
    let answer = node.client().with_timeout(REPLAY_TIMEOUT).query(Query::Store).await;
    let stopped = node.shutdown().await;
    match answer {
        Ok(Answer::Store(store)) => Ok(store),
        _ => Err(foreign(stopped.to_string())),
    }
}

fn memory_storage(cluster: ClusterId) -> MemoryStorage {
    // A sole member would raise the revision, so each restore of one file would get other data.
    let [voters, observers] = [REPLICA, ABSENT].map(|id| vec![Member::new(id)]);
    let window = Membership::voters_only([REPLICA]).expect("one voter is valid").window();
    let membership = Membership::new(Epoch::FIRST, voters, observers, QuorumRule::Majority, window)
        .expect("one voter and one observer are a valid membership");
    let group = GroupId::default();
    MemoryStorage::formatted(Format { cluster, group, replica: REPLICA, membership })
}

async fn memory_node(storage: MemoryStorage, machine: Machine) -> Result<Node<Machine>, String> {
    let options =
        NodeOptions { snapshot_write_bytes_per_second: u64::MAX, ..NodeOptions::default() };
    let builder = Node::builder()
        .storage(storage)
        .transport(MemoryNetwork::new().transport(REPLICA))
        .config(replica::protocol_config(&Options::default()))
        .options(options);
    builder.start(machine).await.map_err(|error| error.to_string())
}

/// Derives the backup's cluster id from its contents, so that members that restore the same data
/// recognize each other.
fn source_of(store: &Store) -> Result<ClusterId, String> {
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    for piece in Writer::new(store) {
        hash.update(&piece.map_err(|error| error.to_string())?);
    }

    let digest = hash.finish();
    let first = digest.as_ref().first_chunk().expect("SHA-256 yields 32 bytes");
    Ok(ClusterId::new(u128::from_le_bytes(*first)))
}

/// Writes a backup of `store` in the library's format.
async fn export(store: &Store, file: &Path) -> Result<(), String> {
    let mut machine = Machine::new(Arc::default());
    let image = stream::iter(Writer::new(store)).boxed();
    machine.restore(Slot::ZERO, image).await.map_err(|error| error.to_string())?;

    let node = memory_node(memory_storage(source_of(store)?), machine).await?;
    // A snapshot needs an applied slot. This command changes nothing.
    let client = node.client().with_timeout(REPLAY_TIMEOUT);
    client.execute(Command::Revoke(LeaseId::NONE)).await.map_err(|error| error.to_string())?;

    let exported = node.export(file).await;
    node.shutdown().await;
    exported.map(drop).map_err(|error| error.to_string())
}

impl Target {
    /// Checks what can be checked before the data is read.
    pub(crate) fn check(&self) -> Result<(), String> {
        let dir = &self.data_dir;
        if deployment::holds_member(dir) {
            return Err(format!(
                "{} holds a member: move it away first, and keep it, because its writes since the \
                 snapshot are not restored",
                dir.display()
            ));
        }
        self.initial_advertise_peer_urls.check_dialable()
    }

    /// Keeps the member from starting empty if the work is interrupted.
    pub(crate) fn record_order(&self) -> Result<RestoreOrder, String> {
        let address = &self.initial_advertise_peer_urls.address;
        RestoreOrder::record(&self.data_dir, address).map_err(|error| error.to_string())
    }

    /// Creates the member from an imported `store`, unless `confirm` fails before the last step.
    pub(crate) async fn create(
        &self,
        store: Store,
        order: RestoreOrder,
        confirm: impl Future<Output = Result<(), String>>,
    ) -> Result<(), String> {
        let mut store = self.bump(store)?;
        store.mark_as_imported();
        self.write(&store, order, confirm).await
    }

    /// Returns the current keys and leases of `store`, at a revision that `--bump-revision` has raised.
    fn bump(&self, store: Store) -> Result<Store, String> {
        if self.bump_revision == 0 {
            return Ok(store);
        }

        let revision = store.revision().0.checked_add(self.bump_revision);
        let revision = revision.ok_or("--bump-revision is too large")?;
        let leases = store.leases().map(|(id, lease)| (id, lease.ttl));
        Store::imported(Revision(revision), leases, store.entries().cloned())
    }

    async fn write(
        &self,
        store: &Store,
        order: RestoreOrder,
        confirm: impl Future<Output = Result<(), String>>,
    ) -> Result<(), String> {
        let dir = &self.data_dir;
        let staged = dir.join(STAGED);
        // Left by an interrupted attempt. If it cannot be removed, the export reports it.
        let _removed = fs::remove_file(&staged);
        export(store, &staged).await?;

        let backup = Backup::open(&staged).map_err(|error| error.to_string());
        let restored = confirm
            .await
            .and(backup)
            .and_then(|backup| order.restore(&backup).map_err(|error| error.to_string()));
        let _removed = fs::remove_file(&staged);
        let cluster = restored?;
        let dir = dir.display();
        let keys = store.size().0;

        let leases = store.leases_len();
        let revision = store.revision().0;
        say(format_args!(
            "{dir} holds {keys} keys and {leases} leases at revision {revision}, as the only member \
             of cluster {cluster}.\nStart it with `consistent-core run`. The other members join it, \
             whether they are empty or restored from the same file. Each must list this member in \
             --initial-cluster."
        ));
        Ok(())
    }
}
