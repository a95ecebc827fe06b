//! The high-level API: a node that sets up its own directory, keys and membership.
//!
//! [`open`] runs an [`App`], [`open_machine`] any [`StateMachine`], and [`open_on_disk`] one that
//! keeps its state in files. Every replica makes the same call with the same peers and credentials:
//!
//! | The directory | The peers | The node |
//! |---|---|---|
//! | holds a replica | anything | restarts it |
//! | is empty | are all empty, and list the same peers | founds a cluster with them |
//! | is empty | are members of a cluster with the same names | joins under a new id, and replaces the member that had its address |
//! | is empty | anything else | waits, and logs why |
//!
//! That state machine is the *main group*. [`open_with`] adds further groups on the same directories,
//! and [`open_host`] runs only such groups.
//!
//! [`connect`] uses the same settings in a program that runs no replica. docs/deployment.md covers
//! running a cluster, and docs/protocol.md §20 has the safety argument.

mod address;
mod admin;
mod admit;
mod app_client;
mod app_group;
mod app_node;
mod auto_raise;
mod backup_schedule;
mod backups;
mod bootstrap;
mod calls;
mod catch_up;
mod certificates;
mod client_link;
mod conflict;
mod connector;
mod contact;
mod credentials;
mod decommission;
mod directory;
mod discovery;
mod error;
mod first_level;
mod forward;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod gossip;
mod groups;
mod handle;
mod health;
mod host_service;
mod launch;
mod leading;
mod lineage;
mod message;
mod network;
mod newcomers;
mod opened;
mod peers;
mod plan;
mod profile;
mod rejoin;
mod reporter;
mod rotation;
mod routing;
mod runner;
mod running;
mod server;
mod startup;
mod state;
mod state_dir;
mod storage;
#[cfg(feature = "sim")]
mod test_cluster;
mod voters;

use std::io;
use std::sync::Arc;

pub use self::app_client::AppClient;
pub use self::app_group::AppGroup;
pub use self::app_node::AppNode;
pub use self::backups::{
    Dump, DumpError, RestoreOrder, SurvivingGroup, Survivors, restore, restore_stored,
};
pub use self::error::{OperationError, ServiceError};
pub use self::gossip::{HostInfo, LOAD_BYTES_MAX};
pub use self::groups::{GroupError, Kinds, Placement};
pub use self::handle::Service;
pub use self::health::Health;
pub use self::host_service::{HostService, open_host};
use self::launch::{Launch, Main};
pub use self::leading::{LeaderTask, Leading};
pub use self::lineage::supersede::supersede;
pub use self::routing::{
    Changes, Group, GroupType, HostClient, Machine, SessionToken, connect_host,
};
pub use self::state_dir::StateDir;
#[cfg(feature = "sim")]
pub use self::test_cluster::TestCluster;
use crate::app::{App, Replicated};
use crate::machine::StateMachine;
use crate::remote::client::RemoteClient;
use crate::settings::Settings;
pub use crate::switch::{CALL_BYTES_MAX, CallError};

/// Starts a replica of `state`, which must be the same initial value on every replica and at every
/// start. The node rebuilds the current state from its directory.
///
/// This does not wait for other nodes: use [`Service::ready`] for that. The node reports what it is
/// waiting for through `tracing` and in [`Service::health`]. Call it in a tokio runtime with I/O
/// and time enabled.
///
/// # Example
///
/// ```no_run
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Guests(Vec<String>);
///
/// impl paxos::App for Guests {
///     type Command = String;
///     type Reply = usize;
///
///     fn apply(&mut self, _: &paxos::Context, name: String) -> usize {
///         self.0.push(name);
///         self.0.len()
///     }
/// }
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// // Reads PAXOS_DIR, PAXOS_PEERS and PAXOS_SECRET.
/// let node = paxos::open(paxos::Settings::from_env()?, Guests::default()).await?;
/// node.ready().await?;
/// let place = node.execute("Ada".to_owned()).await?;
/// let count = node.read(|guests| guests.0.len()).await?;
/// assert!(count >= place);
/// node.shutdown().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Fails if a setting is missing or invalid, the port is in use, or the directory is in use,
/// damaged, or was created with another codec or secret.
pub async fn open<A: App>(settings: Settings, state: A) -> Result<AppNode<A>, ServiceError> {
    open_with(settings, state, Kinds::new()).await
}

/// Like [`open`], for a program that also creates groups of these kinds, through [`Service::host`].
///
/// A running cluster changes from [`open`] to this one node at a time, on its directories. The first
/// group can be created once all members have changed, and from then on they cannot change back.
///
/// # Errors
///
/// As [`open`].
pub async fn open_with<A: App>(
    settings: Settings,
    state: A,
    kinds: Kinds,
) -> Result<AppNode<A>, ServiceError> {
    let machine = Replicated::new(state).drop_fields(&settings.drop_fields);
    let queries = machine.queries();
    let service = open_machine_with(settings, machine, kinds).await?;
    service.serve_clients();
    Ok(AppNode::new(service, queries))
}

/// Like [`open`], for a [`StateMachine`]. Remote clients are refused until
/// [`Service::serve_clients`] is called.
///
/// # Errors
///
/// As [`open`].
pub async fn open_machine<M: StateMachine>(
    settings: Settings,
    machine: M,
) -> Result<Service<M>, ServiceError> {
    open_machine_with(settings, machine, Kinds::new()).await
}

/// Like [`open_with`], for a [`StateMachine`]. Remote clients are refused until
/// [`Service::serve_clients`] is called.
///
/// # Errors
///
/// As [`open`].
pub async fn open_machine_with<M: StateMachine>(
    settings: Settings,
    machine: M,
    kinds: Kinds,
) -> Result<Service<M>, ServiceError> {
    let launch = Launch::with_main(Main::Given(machine), kinds);
    let (state, runner) = runner::start(settings, launch).await?;
    Ok(Service::new(state, runner))
}

/// Like [`open_machine`], for a state machine that keeps its state in files and implements
/// [`StateMachine::sync_state`], so that it may be larger than memory. See docs/on-disk-state.md.
///
/// `open` may block. It gets the replica's directory, once the node is a member of a cluster. If the
/// files there are missing, [damaged](StateDir::report) or do not fit the log, the node joins again
/// under a new id, and `open` gets a new directory.
///
/// # Errors
///
/// As [`open`], if `open` fails, and if the files are unusable while the other nodes have no quorum
/// without this one. The files are then kept.
pub async fn open_on_disk<M: StateMachine>(
    settings: Settings,
    open: impl Fn(&StateDir) -> io::Result<M> + Send + Sync + 'static,
) -> Result<Service<M>, ServiceError> {
    open_on_disk_with(settings, open, Kinds::new()).await
}

/// Like [`open_on_disk`], for a program that also creates groups, as with [`open_with`].
///
/// # Errors
///
/// As [`open_on_disk`].
pub async fn open_on_disk_with<M: StateMachine>(
    settings: Settings,
    open: impl Fn(&StateDir) -> io::Result<M> + Send + Sync + 'static,
    kinds: Kinds,
) -> Result<Service<M>, ServiceError> {
    let launch = Launch::with_main(Main::OnDisk(Arc::new(open)), kinds);
    let (state, runner) = runner::start(settings, launch).await?;
    Ok(Service::new(state, runner))
}

/// Connects to a cluster of `A` from a program that runs no replica.
///
/// Only the peers, the credentials and the codec of `settings` are needed. One reachable peer is
/// enough: the client learns the other members from it, and follows membership changes. It
/// never moves to another cluster, not even a restored one: see [`crate::Rejection::ClusterReplaced`].
///
/// # Errors
///
/// Fails if a setting is missing, the cluster uses another codec, or no member answers within the
/// request timeout.
pub async fn connect<A: App>(settings: Settings) -> Result<AppClient<A>, ServiceError> {
    HostClient::connect_main(settings).await.map(AppClient::new)
}

/// Like [`connect`], for a [`StateMachine`] whose nodes call [`Service::serve_clients`].
///
/// # Errors
///
/// As [`connect`].
pub async fn connect_machine<M: StateMachine>(
    settings: Settings,
) -> Result<RemoteClient<M>, ServiceError> {
    connector::connect(settings).await
}

#[cfg(test)]
mod tests;
