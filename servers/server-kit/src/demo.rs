//! The directory, the loopback ports and the supervision of three hosts that run in one process.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fs, io};

use futures::future::{join_all, select_all, try_join_all};
use paxos::HostService;
use paxos::process::console::say;
use paxos::process::systemd;
use paxos_storage::atomic::{Access, Fsync, write_atomically};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;

use crate::listen::bind;
use crate::program::Supervisor;

/// The number of hosts.
pub const HOSTS: u16 = 3;
/// The last host's peer port must fit in 16 bits.
pub const BASE_PORT_MAX: u16 = u16::MAX - PEER_PORTS - HOSTS;
/// The distance of each kind of port from the base port.
const CLIENT_PORTS: u16 = 0;
const STATUS_PORTS: u16 = 10;
const PEER_PORTS: u16 = 20;

const BASE_PORT_FILE: &str = "base-port";
const SECRET_FILE: &str = "secret";
/// The name of either file until it is complete.
const PARTIAL_FILE: &str = "partial";

/// The directory and the ports of one host.
#[derive(Debug)]
pub struct DemoHost {
    /// Its directory.
    pub dir: PathBuf,
    /// The listener for its clients.
    pub clients: TcpListener,
    /// The address of `clients`.
    pub client_address: String,
    /// The listener for its probes.
    pub status: TcpListener,
    /// The address of `status`.
    pub status_address: String,
    /// The address for its peers, which is free.
    pub peer_address: String,
}

/// Three hosts that are ready to be opened.
#[derive(Debug)]
pub struct Demo {
    /// The port from which all others are counted.
    pub base_port: u16,
    /// The hosts.
    pub hosts: Vec<DemoHost>,
    /// The peer addresses of all hosts.
    pub peers: Vec<String>,
    data: PathBuf,
}

impl Demo {
    /// Binds the ports, and makes the directory `data` remember them.
    pub async fn prepare(
        program: &str,
        data: &Path,
        given_port: Option<u16>,
        default_port: u16,
    ) -> Result<Self, String> {
        let base_port = base_port(program, data, given_port)?.unwrap_or(default_port);

        // A port that is taken must fail the start before the directory remembers it.
        let mut hosts = Vec::new();
        for host in 1..=HOSTS {
            let address = |ports: u16| format!("127.0.0.1:{}", base_port + ports + host);
            hosts.push(DemoHost {
                dir: data.join(host.to_string()),
                clients: bind(&address(CLIENT_PORTS), "clients", "--base-port").await?,
                client_address: address(CLIENT_PORTS),
                status: bind(&address(STATUS_PORTS), "the status page", "--base-port").await?,
                status_address: address(STATUS_PORTS),
                peer_address: address(PEER_PORTS),
            });

            let peers = address(PEER_PORTS);
            UdpSocket::bind(&peers).await.map_err(|error| {
                format!(
                    "cannot listen for peers on {peers}: {error}; choose another with --base-port"
                )
            })?;
        }
        keep(data, BASE_PORT_FILE, &base_port.to_string())?;

        let peers = hosts.iter().map(|host| host.peer_address.clone()).collect();
        Ok(Self { base_port, hosts, peers, data: data.to_owned() })
    }

    /// Returns the cluster's secret. A new directory stores `initial`.
    pub fn secret<S: FromStr<Err: Display>>(&self, initial: &str) -> Result<S, String> {
        let secret = keep(&self.data, SECRET_FILE, initial)?.parse();
        secret.map_err(|error| format!("{}: {error}", self.data.join(SECRET_FILE).display()))
    }
}

/// Runs each host's server until a signal arrives or a host stops by itself, and then closes all
/// ports before any host. Prints `banner` once all are ready. `stopped` precedes a host's failure.
pub async fn serve<F: Future<Output = ()> + Send + 'static>(
    mut supervisor: Supervisor,
    stopped: &str,
    banner: &str,
    hosts: Vec<(HostService, impl FnOnce(watch::Receiver<bool>) -> F)>,
) -> Result<(), String> {
    let closing = watch::Sender::new(false);
    let (hosts, servers): (Vec<_>, Vec<_>) = hosts
        .into_iter()
        .map(|(host, server)| (host, tokio::spawn(server(closing.subscribe()))))
        .unzip();

    let running = async {
        if try_join_all(hosts.iter().map(HostService::ready)).await.is_ok() {
            say(banner);
            systemd::notify_ready();
        }
        select_all(hosts.iter().map(|host| Box::pin(host.stopped()))).await;
    };
    supervisor.run(running).await;

    let stopping = async {
        closing.send_replace(true);
        for error in join_all(servers).await.into_iter().filter_map(Result::err) {
            tracing::error!(%error, "the task of the client port failed");
        }
        let ended = join_all(hosts.iter().map(HostService::shutdown)).await;
        let ended = ended.into_iter().collect::<Result<(), _>>();
        ended.map_err(|error| format!("{stopped}: {error}"))
    };
    let probes: Vec<_> = hosts.iter().map(HostService::probes).collect();
    supervisor.stop(&probes, stopping).await
}

/// Returns the base port that the directory remembers, or else the given one.
fn base_port(program: &str, data: &Path, given: Option<u16>) -> Result<Option<u16>, String> {
    let file = data.join(BASE_PORT_FILE);
    let Some(text) = read(&file)? else {
        let mut entries = fs::read_dir(data).into_iter().flatten().flatten();
        if entries
            .any(|entry| entry.file_name() != PARTIAL_FILE && entry.file_name() != "lost+found")
        {
            return Err(format!(
                "{} exists but holds no hosts of {program}: choose another directory with --data",
                data.display()
            ));
        }
        return Ok(given);
    };

    let stored = text.trim().parse().ok().filter(|port| *port <= BASE_PORT_MAX);
    let stored: u16 = stored.ok_or_else(|| format!("{} holds no base port", file.display()))?;
    if given.is_some_and(|given| given != stored) {
        return Err(format!(
            "{} was created with base port {stored}: omit --base-port, or choose another directory \
             with --data",
            data.display()
        ));
    }

    Ok(Some(stored))
}

fn read(file: &Path) -> Result<Option<String>, String> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some).map_err(|error| format!("cannot read {}: {error}", file.display())),
    }
}

/// Returns the text of a file. If that is missing, first creates it durably with `initial`.
fn keep(data: &Path, name: &str, initial: &str) -> Result<String, String> {
    let file = data.join(name);
    let partial = data.join(PARTIAL_FILE);
    if let Some(text) = read(&file)? {
        return Ok(text);
    }
    if data.join("1").exists() {
        return Err(format!("{} is missing: restore it from a copy", file.display()));
    }

    let create = || {
        fs::create_dir_all(data)?;
        let line = [initial, "\n"].map(str::as_bytes);
        write_atomically(&file, &partial, &line, Access::Mode(0o600), Fsync::FileAndDirectory)
    };
    create().map_err(|error| format!("cannot create {}: {error}", file.display()))?;
    Ok(initial.to_owned())
}

/// Returns two lines of a hint, which build `paxosctl` and show the status of the nodes in `dir`.
///
/// They name the server's `package` and profile, so cargo reuses the library that it has built.
pub fn status_hint(package: &str, dir: &Path) -> String {
    let (flag, profile) =
        if cfg!(debug_assertions) { ("", "debug") } else { (" --release", "release") };
    format!(
        "cargo build{flag} -p {package} -p paxosctl --bin paxosctl\n  \
         target/{profile}/paxosctl status {}",
        dir.display()
    )
}
