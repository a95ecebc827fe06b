//! The settings of a node or a remote client, from code, a TOML file or environment variables.
//!
//! A new node needs three: a directory, the peers' addresses and credentials. docs/settings.md
//! lists every key.
//!
//! ```
//! use paxos::Settings;
//!
//! let settings = Settings::from_toml(
//!     r#"
//!     dir = "/var/lib/queue"
//!     peers = ["db1:7101", "db2:7101", "db3:7101"]
//!     election_timeout = "800ms"
//!
//!     [wal]
//!     segment_bytes = "64MiB"
//!     "#,
//! )?
//! .with_env()?; // PAXOS_SECRET, and any overrides
//! settings.check()?;
//! # Ok::<(), paxos::settings::SettingsError>(())
//! ```
//!
//! A key's environment variable is its name in upper case after `PAXOS_`: `election_timeout` is
//! `PAXOS_ELECTION_TIMEOUT`, and `wal.segment_bytes` is `PAXOS_WAL_SEGMENT_BYTES`.

mod adapters;
mod address;
mod apply;
mod backup;
mod check;
mod deserialize;
mod env;
mod error;
mod file;
mod keys;
mod literal;
mod process;
mod secret;
#[cfg(test)]
mod tests;
mod value;

use core::fmt;
use core::time::Duration;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use paxos_core::config::Config;
use paxos_core::quorum::VOTERS_MAX;
use paxos_storage::WalOptions;
use paxos_transport_quic::{Carrier, Limits};

pub(crate) use self::adapters::Adapters;
use self::apply::Origins;
pub use self::error::SettingsError;
pub use self::process::LogFormat;
pub use self::secret::Secret;
use crate::equal_states::audit::AuditOptions;
use crate::low_level::host::HostOptions;
use crate::low_level::remote::server::options::ServeOptions;
use crate::operations::backup_store::BackupOptions;
use crate::types::options::NodeOptions;
pub use paxos_transport_quic::Rights;

/// Everything needed to start a node or connect a remote client.
///
/// Create it with [`Settings::from_env`], [`Settings::from_file`] or [`Settings::new`], then change
/// any field. It also implements `Deserialize`, so it can be a table in your own config file. Your
/// parser's errors may then quote that file, so use `secret_file` there instead of `secret`.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent setting")]
pub struct Settings {
    /// The node's data directory. A remote client needs none.
    pub dir: Option<PathBuf>,
    /// Addresses as `HOST:PORT`. For a node these are the cluster's founders, the same on every
    /// node.
    pub peers: Vec<String>,
    /// The proof of belonging to the cluster.
    pub credentials: Option<Credentials>,
    /// The old secret, while the cluster moves to a new one.
    pub previous_secret: Option<Secret>,
    /// The names of which a node's certificate must have one, if the authority also certifies other
    /// programs: DNS names, IP addresses or `*.DOMAIN`. Default empty, which allows any. A node needs
    /// both lists, or neither.
    pub member_names: Vec<String>,
    /// Likewise for the certificates of remote clients.
    pub client_names: Vec<String>,
    /// The address to listen on. Default: all interfaces, at the peers' port.
    pub listen: Option<String>,
    /// The address that other nodes dial to reach this one, if it is not in `peers`.
    pub advertise: Option<String>,
    /// The protocols to listen on and to dial, the preferred one first. With only TCP, no UDP socket
    /// is opened. Default empty: those that the directory last ran with, or else QUIC.
    pub transport: Vec<Carrier>,
    /// The cluster's name. Nodes, directories and remote clients with different names stay apart.
    pub cluster_name: Option<String>,
    /// The application's name, which is checked like `cluster_name`.
    pub application: Option<String>,
    /// The fewest nodes that found a cluster. If it exceeds the length of `peers`, each DNS record
    /// of a name is a peer. Default 0: whatever `peers` lists.
    pub expected_peers: usize,
    /// Whether this node may found a cluster if its directory is empty. Default true.
    pub founding: bool,
    /// Whether each group's level is raised as soon as all its members support the new one, which
    /// ends rollback. Default false.
    pub auto_raise: bool,
    /// Whether this node joins as a member that never votes. Default false.
    pub observer: bool,
    /// The most voters. Further nodes join as standbys. Default 31.
    pub voters_max: usize,
    /// The time after which the leader removes a member that stays down. Default never.
    pub remove_after: Option<Duration>,
    /// The time after which a call of the state machine that has not returned fails `/livez`, if
    /// another replica has progressed. A replay or a restore does not count. Default never.
    pub livez_stall: Option<Duration>,
    /// The time between the starts of two passes of the scrub, which looks for damage in the log, the
    /// snapshots and the state machines' files. `None` turns it off. Default 6 hours.
    pub scrub_interval: Option<Duration>,
    /// The most that the scrub reads, for all groups together. Default 8 MiB.
    pub scrub_bytes_per_second: u64,
    /// The encoding of commands and snapshots. It is fixed when the directory is created.
    pub codec: Codec,
    /// Fields of an app's state whose data a snapshot may lose when it is restored, for a rollback
    /// to a release that lacks them. See [`crate::App::REMOVED_FIELDS`]. On tables, a start deletes
    /// the named fields and tables that the release lacks.
    pub drop_fields: Vec<String>,
    /// Whether an `App` serves even if replaying its log has changed the state that it had before
    /// this start. Set it for one start. Default false.
    pub accept_changed_replay: bool,
    /// Whether a leader chooses between differing states of an `App` although an absent voter could
    /// decide. The group stays available, but may keep the wrong state. Default false.
    pub repair_without_evidence: bool,
    /// The location of the admin socket, which `paxosctl` uses.
    pub admin: AdminSocket,
    /// The address on which `process::run` serves probes and metrics. Default none.
    pub status: Option<String>,
    /// Whether the server of the probes also shows the cluster in a browser. Default true.
    pub console: bool,
    /// The form of the log that `process::run` writes.
    pub log_format: LogFormat,
    /// The least severe level in that log. Default none, which stands for `info`.
    pub log_level: Option<tracing::Level>,
    /// The levels of single targets in that log, in the syntax of `RUST_LOG`, such as
    /// `paxos::requests=debug`. Default empty.
    pub log_filter: String,
    /// See [`crate::Builder::commit_delay`]. Default zero.
    pub commit_delay: Duration,
    /// See [`crate::Builder::queue_delay_max`]. It applies to each group. Default none.
    pub queue_delay_max: Option<Duration>,
    /// The protocol's timeouts and limits.
    pub config: Config,
    /// The node's timeouts and limits.
    pub node: NodeOptions,
    /// The write-ahead log's options. Segments are 8 MiB by default.
    pub wal: WalOptions,
    /// The transport's timeouts and limits.
    pub network: Limits,
    /// The destination and the schedule of backups.
    pub backup: BackupOptions,
    /// The limits for remote clients.
    pub remote: ServeOptions,
    /// The budgets that the groups of [`crate::Opener::host`] share.
    pub host: HostOptions,
    /// The number of voters of a group that this host creates, if there are enough hosts. Default 3.
    pub group_replicas: usize,
    /// This host's failure domain. Each group's voters are spread over the zones. Default none: the
    /// host fails independently of all others.
    pub zone: Option<String>,
    /// The time after which the replicas of a host that stays down are rebuilt on others. Default
    /// five minutes.
    pub dead_after: Option<Duration>,
    pub(crate) adapters: Adapters,
    pub(crate) origins: Origins,
    /// The keys whose variable had a comment after its value.
    pub(crate) commented: Vec<&'static str>,
}

/// The way nodes and remote clients authenticate each other.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Credentials {
    /// One secret that all of them share. A remote client may have [`Secret::for_clients`] instead.
    Secret(Secret),
    /// Certificates from one authority, as PEM files.
    Certificates {
        /// The authority's certificate.
        authority: PathBuf,
        /// This node's or client's certificate chain.
        certificate: PathBuf,
        /// Its private key.
        key: PathBuf,
    },
}

impl From<Secret> for Credentials {
    fn from(secret: Secret) -> Self {
        Self::Secret(secret)
    }
}

/// The encoding of commands and snapshots.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Codec {
    /// CBOR, which stores names: a new release may reorder variants and add defaulted fields.
    #[default]
    Cbor,
    /// Postcard, which stores positions. It is more compact, but misreads old data if fields or
    /// variants move.
    Postcard,
}

impl Codec {
    /// Returns the name used in settings: `cbor` or `postcard`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cbor => "cbor",
            Self::Postcard => "postcard",
        }
    }
}

impl fmt::Display for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The location of a node's admin socket.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum AdminSocket {
    /// `admin.sock` in the data directory.
    #[default]
    InDir,
    /// No admin socket.
    Off,
    /// The socket is at this path.
    At(PathBuf),
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            dir: None,
            peers: Vec::new(),
            credentials: None,
            previous_secret: None,
            member_names: Vec::new(),
            client_names: Vec::new(),
            listen: None,
            advertise: None,
            transport: Vec::new(),
            cluster_name: None,
            application: None,
            expected_peers: 0,
            founding: true,
            auto_raise: false,
            observer: false,
            voters_max: VOTERS_MAX,
            remove_after: None,
            livez_stall: None,
            scrub_interval: Some(Duration::from_hours(6)),
            scrub_bytes_per_second: 8 << 20,
            codec: Codec::default(),
            drop_fields: Vec::new(),
            accept_changed_replay: false,
            repair_without_evidence: false,
            admin: AdminSocket::default(),
            status: None,
            console: true,
            log_format: LogFormat::default(),
            log_level: None,
            log_filter: String::new(),
            commit_delay: Duration::ZERO,
            queue_delay_max: None,
            config: Config::default(),
            node: NodeOptions::default(),
            wal: WalOptions { segment_bytes: 8 << 20, ..WalOptions::default() },
            network: Limits::default(),
            backup: BackupOptions::default(),
            remote: ServeOptions::default(),
            host: HostOptions::default(),
            group_replicas: 3,
            zone: None,
            dead_after: Some(Duration::from_secs(300)),
            adapters: Adapters::default(),
            origins: Origins::default(),
            commented: Vec::new(),
        }
    }
}

impl Settings {
    pub(crate) fn audit_options(&self) -> Option<AuditOptions> {
        Some(AuditOptions {
            data_dir: self.dir.clone()?,
            accept_changed_replay: self.accept_changed_replay,
            repair_without_evidence: self.repair_without_evidence,
        })
    }

    /// Creates settings from the three that a new node needs, with defaults for the rest.
    pub fn new(
        dir: impl Into<PathBuf>,
        peers: impl IntoIterator<Item = impl Into<String>>,
        credentials: impl Into<Credentials>,
    ) -> Self {
        Self {
            dir: Some(dir.into()),
            peers: peers.into_iter().map(Into::into).collect(),
            credentials: Some(credentials.into()),
            ..Self::default()
        }
    }

    /// Sets the address to listen on, as `HOST:PORT`.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Sets the address that other nodes dial to reach this one, as `HOST:PORT`.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.advertise = Some(address.into());
        self
    }

    /// Reads settings from the environment: `PAXOS_DIR`, `PAXOS_PEERS` (separated by commas),
    /// `PAXOS_SECRET` or `PAXOS_SECRET_FILE`, and any others. See [`Settings::with_env`].
    pub fn from_env() -> Result<Self, SettingsError> {
        Self::default().with_env()
    }

    /// Reads settings from a TOML file. Relative paths in it are relative to its directory.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, SettingsError> {
        let path = path.as_ref();
        let text = file::read(path).map_err(|why| {
            SettingsError::new(format!("cannot read {}: {why}", error::escaped_path(path)))
        })?;
        Self::default().apply(file::entries(&text, Some(path))?)
    }

    /// Reads settings from TOML text. Relative paths in it are relative to the working directory.
    pub fn from_toml(text: &str) -> Result<Self, SettingsError> {
        Self::default().apply(file::entries(text, None)?)
    }

    /// Overrides these settings with the TOML file that `PAXOS_CONFIG` names, if any, and then with
    /// the other `PAXOS_` variables.
    ///
    /// An empty variable counts as unset. An unknown one is an error, except for those that
    /// Kubernetes sets for a Service.
    pub fn with_env(self) -> Result<Self, SettingsError> {
        self.with_vars(std::env::vars_os())
    }

    /// Like [`Settings::with_env`], with the given names and values instead of the environment.
    pub fn with_vars(
        self,
        variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Result<Self, SettingsError> {
        let variables: Vec<_> =
            variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let (from_file, from_variables) = env::entries(variables.iter().cloned())?;
        Ok(self.apply(from_file)?.apply(from_variables)?.with_aws_defaults(&variables))
    }
}
