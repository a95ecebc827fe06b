//! `kv init` and `kv adopt`: creates replica directories and rewrites their config.
//!
//! `kv init` never modifies existing files, and a directory cannot be served until it is complete.
//!
//! The log is formatted here, and `kv serve` only opens it. A replica whose log is missing may have
//! forgotten votes, so it must not start as if it were new.

use std::io::{self, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use paxos::Consistency;
use paxos::low_level::node::Format;
use paxos::operations::backup::Backup;
use paxos::quic::{Carrier, Identity, listen_address};
use paxos::storage::atomic::{Access, Fsync, write_atomically};
use paxos::storage::inspect::Inspection;
use paxos::storage::{StagedDir, Wal, private};
use paxos::types::cluster::{ClusterId, GroupId, KeyPin, Member, ReplicaId};

use crate::directory::config::{self, FILE, Settings};
use crate::program::cli::{LOOPBACK, SnapshotPolicy};
use crate::replica::wal_options;

const KEY_FILE: &str = "key.pem";
const DATA_DIR: &str = "data";
/// Offset of the peer ports from the client ports.
const PEER_PORTS: u16 = 100;

/// Parameters of a new cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan<'a> {
    /// The host of each replica, in id order.
    pub(crate) hosts: &'a [String],
    pub(crate) base_port: u16,
    pub(crate) lease: Option<Duration>,
    /// The backup to bootstrap from.
    pub(crate) from: Option<&'a Backup>,
}

/// Creates `dir/1`, `dir/2` and so on, one directory per host.
pub(crate) fn init(dir: &Path, plan: Plan<'_>) -> Result<(), String> {
    init_if(dir, plan, || Ok(()))
}

/// Like [`init`], but creates nothing if one of the ports is in use. Otherwise the stored ports
/// would block a retry with another `--base-port`.
pub(crate) fn init_on_free_ports(dir: &Path, replicas: u16, base_port: u16) -> Result<(), String> {
    let probe_all = || (1..=replicas).try_for_each(|id| probe(id, base_port));
    let hosts = vec![LOOPBACK.to_owned(); replicas.into()];
    init_if(dir, Plan { hosts: &hosts, base_port, lease: None, from: None }, probe_all)
}

fn init_if(
    dir: &Path,
    plan: Plan<'_>,
    ready: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    let staged = stage(dir)?;
    lay_out(staged.path(), plan)?;
    ready()?;
    staged.commit().map_err(|error| cannot("create", dir, &error))
}

/// Starts to fill a directory that is missing or empty.
pub(crate) fn stage(dir: &Path) -> Result<StagedDir, String> {
    StagedDir::begin(dir).map_err(|error| match dir.parent() {
        Some(parent) if error.kind() == io::ErrorKind::NotFound => {
            format!("cannot create {}: create {} first", dir.display(), parent.display())
        }
        _ => cannot("create", dir, &error),
    })
}

/// Generates the key of a replica in its directory, and returns its pin.
pub(crate) fn generate_key(home: &Path) -> Result<KeyPin, String> {
    let path = home.join(KEY_FILE);
    let identity = Identity::load_or_generate(&path).map_err(|error| error.to_string())?;
    private::inherit_owner(&path).map_err(|error| cannot("set the owner of", &path, &error))?;
    Ok(identity.pin())
}

/// Checks that a replica's ports are free by binding them briefly.
fn probe(id: u16, base_port: u16) -> Result<(), String> {
    let refused = |who: &str, address: &str, error: &io::Error| {
        let why = if error.kind() == io::ErrorKind::AddrInUse {
            "the port is in use: stop the process that uses it, or choose another --base-port"
                .to_owned()
        } else {
            error.to_string()
        };
        format!("replica {id}: cannot listen for {who} on {address}: {why}")
    };
    let clients = clients_of(id, base_port);
    TcpListener::bind(&clients).map_err(|error| refused("clients", &clients, &error))?;

    let peers = listen_of(id, base_port);
    UdpSocket::bind(&peers).map_err(|error| refused("peers", &peers, &error))?;
    Ok(())
}

fn lay_out(dir: &Path, plan: Plan<'_>) -> Result<(), String> {
    let Plan { hosts, base_port, lease, from } = plan;
    let mut members = Vec::new();
    let mut cluster = 0;
    for (id, host) in (1..).zip(hosts) {
        let home = dir.join(id.to_string());
        private::create_dir(&home).map_err(|error| cannot("create", &home, &error))?;

        let pin = generate_key(&home)?;
        // The keys are random, so a cluster id derived from their hashes is unique.
        let half = pin.first_chunk().expect("a pin has 32 bytes");
        cluster ^= u128::from_le_bytes(*half).rotate_left(u32::from(id));
        members.push(Member {
            id: ReplicaId::new(id),
            addresses: vec![format!("{host}:{}", peers_port(id, base_port))],
            keys: vec![pin],
        });
    }

    let membership = config::membership(members).map_err(|error| error.to_string())?;
    let membership = config::with_lease(membership, lease);
    for (id, host) in (1..).zip(hosts) {
        let home = dir.join(id.to_string());
        let format = Format {
            cluster: ClusterId::new(cluster),
            group: GroupId::new(0),
            replica: ReplicaId::new(id),
            membership: membership.clone(),
        };

        let listen = format!("{host}:{}", peers_port(id, base_port));
        let mut wal = write_home(&home, format, &clients_of(id, base_port), &listen)?;
        if let Some(backup) = from {
            backup.found(&mut wal).map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}

/// Writes the config file and formats the log in a replica's directory.
pub(crate) fn write_home(
    home: &Path,
    format: Format,
    clients: &str,
    listen: &str,
) -> Result<Wal, String> {
    let settings = Settings {
        format,
        clients: clients.to_owned(),
        listen: listen_address(listen),
        data: home.join(DATA_DIR),
        key: home.join(KEY_FILE),
        file: home.join(FILE),
        carriers: vec![Carrier::default()],
        reads: Consistency::default(),
        snapshots: SnapshotPolicy::default(),
        trace_out: None,
        admin: None,
    };

    let text = settings.text(DATA_DIR, KEY_FILE);
    private::create_file(&settings.file)
        .and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
        .map_err(|error| cannot("write", &settings.file, &error))?;
    Wal::format(&settings.data, &settings.format, wal_options()).map_err(|error| error.to_string())
}

/// Rewrites the cluster id and members in a replica's config from its log, as needed after
/// `paxosctl recover`. Keeps ports and paths, and returns the new settings.
pub(crate) fn adopt(dir: &Path) -> Result<Settings, String> {
    let settings = config::load(dir)?;
    let inspection = Inspection::open(&settings.data).map_err(|error| error.to_string())?;
    let format = inspection.format().clone();
    if format.replica != settings.format.replica {
        return Err(format!(
            "{} belongs to {}, but {} is for {}: use the files of one replica",
            settings.data.display(),
            format.replica,
            settings.file.display(),
            settings.format.replica
        ));
    }

    let named = |path: &Path| {
        let within = path.strip_prefix(dir).unwrap_or(path);
        let text = within.to_str().map(ToOwned::to_owned);
        text.ok_or_else(|| format!("{} is not UTF-8", path.display()))
    };

    let text = Settings { format: format.clone(), ..settings.clone() };
    let text = text.text(&named(&settings.data)?, &named(&settings.key)?);
    replace_file(&settings.file, &text).map_err(|error| cannot("write", &settings.file, &error))?;
    Ok(Settings { format, ..settings })
}

/// Replaces a file atomically, keeping its owner and mode.
fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let unfinished = path.with_extension("toml.unfinished");
    let parts = [text.as_bytes()];
    write_atomically(path, &unfinished, &parts, Access::Unchanged, Fsync::FileAndDirectory)
}

/// Returns a replica's default client address.
pub(crate) fn clients_of(id: u16, base_port: u16) -> String {
    format!("{LOOPBACK}:{}", base_port + id)
}

/// Returns the default peer address of a replica on this machine.
pub(crate) fn listen_of(id: u16, base_port: u16) -> String {
    format!("{LOOPBACK}:{}", peers_port(id, base_port))
}

const fn peers_port(id: u16, base_port: u16) -> u16 {
    base_port + PEER_PORTS + id
}

pub(crate) fn cannot(what: &str, path: &Path, error: &io::Error) -> String {
    format!("cannot {what} {}: {error}", path.display())
}
