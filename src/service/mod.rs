//! The high-level API: a node that sets up its own directory, keys and membership.
//!
//! [`open`] runs an [`App`]. An [`Opener`] also runs any [`StateMachine`], in memory or in files.
//! Every replica makes the same call with the same peers and credentials:
//!
//! | The directory | The peers | The node |
//! |---|---|---|
//! | holds a replica | anything | restarts it |
//! | is empty | are all empty, and list the same peers | founds a cluster with them |
//! | is empty | are members of a cluster with the same names | joins under a new id, and replaces the member that had its address |
//! | is empty | anything else | waits, and logs why |
//!
//! That state machine is the *main group*. [`Opener::kinds`] adds further groups on the same
//! directories, and [`Opener::host`] runs only such groups.
//!
//! [`connect`] uses the same settings in a program that runs no replica. docs/deployment.md covers
//! running a cluster, and docs/protocol.md §20 has the safety argument.

mod backups;
mod blocking;
mod control;
mod directory;
mod error;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod gossip;
mod groups;
mod handles;
mod leading;
mod lifecycle;
mod lineage;
mod membership;
mod protocol;
mod reporter;
mod routing;
pub mod screen;
mod server;
mod state;
mod survey;
mod test_cluster;
mod types;

pub use self::backups::{
    Dump, DumpError, RestoreOrder, RestoreSource, SurvivingGroup, Survivors, restore,
    restore_stored,
};
#[cfg(feature = "sim")]
pub(crate) use self::control::network::SIMULATED_CARRIER;
pub use self::directory::adapter_log::open_adapter_log;
#[cfg(feature = "sim")]
pub(crate) use self::directory::evidence::START_EMPTY;
pub use self::directory::state_dir::StateDir;
pub(crate) use self::directory::stopped::{
    has_commands, not_found, open_log, select_group, slots_after,
};
#[cfg(feature = "tables")]
pub(crate) use self::directory::{LOG, REPLICA};
pub use self::error::{OperationError, ServiceError};
pub use self::gossip::HostInfo;
pub use self::groups::{GroupError, Kinds, Placement};
pub use self::handles::app_client::AppClient;
pub use self::handles::app_node::AppNode;
pub use self::handles::host_service::HostService;
pub use self::handles::opener::Opener;
pub use self::handles::remote_admin::{RemoteAdmin, RemoteAnswers};
pub use self::handles::service::Service;
pub use self::leading::{LeaderTask, Leading};
pub use self::lineage::supersede::supersede;
pub use self::protocol::gossip_table::LOAD_BYTES_MAX;
#[cfg(feature = "tables")]
pub(crate) use self::routing::WatchPages;
use self::routing::connector;
pub use self::routing::{
    AppType, Changes, Group, GroupType, HostClient, Machine, SessionToken, connect_host,
};
pub use self::state::health::Health;
pub use self::test_cluster::TestCluster;
#[cfg(feature = "tables")]
pub(crate) use self::types::sealed::Sealed;
use crate::app::App;
use crate::low_level::remote::client::RemoteClient;
pub use crate::runtime::switch::{CALL_BYTES_MAX, CallError};
use crate::settings::Settings;
use crate::types::machine::StateMachine;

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
    Opener::new(settings).app(state).await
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
pub async fn connect<A: AppType>(settings: Settings) -> Result<AppClient<A>, ServiceError> {
    HostClient::connect_main(settings).await.map(|group| AppClient { group })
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
pub(crate) mod tests;
