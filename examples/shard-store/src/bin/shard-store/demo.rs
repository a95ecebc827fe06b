//! Three hosts in one process, on loopback, with nothing to configure.

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use paxos::{Secret, Settings};
use resp_server::descriptors::Allowance;
use resp_server::limits::CONNECTIONS_MAX;
use shard_store::{Hosted, Options};
use tokio::net::UdpSocket;

use crate::cli::DemoOptions;
use crate::host::{Host, bind};

const HOSTS: u16 = 3;
const BASE_PORT_DEFAULT: u16 = 7400;
/// The distance of each kind of port from the base port.
const CLIENT_PORTS: u16 = 0;
const STATUS_PORTS: u16 = 10;
const PEER_PORTS: u16 = 20;
/// The hosts share one clock, so any bound holds.
const CLOCK_BOUND: Duration = Duration::from_millis(1);

const BASE_PORT_FILE: &str = "base-port";
const SECRET_FILE: &str = "secret";
/// The name of either file until it is complete.
const PARTIAL_FILE: &str = "partial";

/// Opens the hosts, and returns them with the text to print when they are ready.
pub(crate) async fn open(options: &DemoOptions) -> Result<(Vec<Host>, String), String> {
    let data = &options.data;
    let allowance = Allowance::claim(HOSTS.into(), CONNECTIONS_MAX)?;
    let base = base_port(data, options.base_port)?;
    let address = |ports: u16, host: u16| format!("127.0.0.1:{}", base + ports + host);
    // A port that is taken must fail the start before the directory remembers it.
    let mut listeners = Vec::new();
    for host in 1..=HOSTS {
        let clients = bind(&address(CLIENT_PORTS, host), "clients", "--base-port").await?;
        let status = bind(&address(STATUS_PORTS, host), "the status page", "--base-port").await?;
        let peers = address(PEER_PORTS, host);
        UdpSocket::bind(&peers).await.map_err(|error| {
            format!("cannot listen for peers on {peers}: {error}; choose another with --base-port")
        })?;
        listeners.push((host, clients, status));
    }
    keep(data, BASE_PORT_FILE, &base.to_string())?;
    let secret: Secret = keep(data, SECRET_FILE, &Secret::generate_text())?
        .parse()
        .map_err(|error| format!("{}: {error}", data.join(SECRET_FILE).display()))?;

    let mut hosts = Vec::new();
    let mut banner = String::new();
    for (host, clients, status) in listeners {
        let peers = (1..=HOSTS).map(|peer| address(PEER_PORTS, peer));
        let dir = data.join(host.to_string());
        let mut settings =
            Settings::new(&dir, peers, secret.clone()).listen(address(PEER_PORTS, host));
        settings.auto_raise = true;
        settings.network = allowance.transport_limits();

        let hosted = Hosted::open(settings, Options::new(CLOCK_BOUND)).await;
        let hosted = hosted.map_err(|error| error.to_string())?;
        hosts.push(Host { hosted, clients, status: Some(status), clients_max: allowance.clients });

        let clients = address(CLIENT_PORTS, host);
        let status = address(STATUS_PORTS, host);
        let dir = dir.display();
        writeln!(banner, "clients on {clients}, status page on http://{status}/, data in {dir}")
            .expect("writing to a string does not fail");
    }
    let first = base + 1;
    let last = base + HOSTS;
    let banner = format!(
        "{banner}\ntry, in another shell:\n  \
         redis-cli -p {first} mset alice 100 bob 0\n  \
         redis-cli -p {last} mget alice bob\n  \
         python3 examples/shard-store/transfer.py --port {first}\n\
         Ctrl-C stops the cluster. Its data is kept for the next start.\n\
         shard-store: ready"
    );
    Ok((hosts, banner))
}

/// Returns the base port that the directory remembers, or else the given or default one.
fn base_port(data: &Path, given: Option<u16>) -> Result<u16, String> {
    let file = data.join(BASE_PORT_FILE);
    let Some(text) = read(&file)? else {
        let mut entries = fs::read_dir(data).into_iter().flatten().flatten();
        if entries
            .any(|entry| entry.file_name() != PARTIAL_FILE && entry.file_name() != "lost+found")
        {
            return Err(format!(
                "{} exists but holds no hosts of shard-store: choose another directory with --data",
                data.display()
            ));
        }
        return Ok(given.unwrap_or(BASE_PORT_DEFAULT));
    };

    let stored = text.trim().parse().ok().filter(|port| *port <= u16::MAX - PEER_PORTS - HOSTS);
    let stored: u16 = stored.ok_or_else(|| format!("{} holds no base port", file.display()))?;
    if given.is_some_and(|given| given != stored) {
        return Err(format!(
            "{} was created with base port {stored}: omit --base-port, or choose another directory \
             with --data",
            data.display()
        ));
    }

    Ok(stored)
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
        let mut options = OpenOptions::new();
        let mut new = options.write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        writeln!(new, "{initial}")?;
        new.sync_all()?;
        fs::rename(&partial, &file)?;
        File::open(data)?.sync_all()
    };
    create().map_err(|error| format!("cannot create {}: {error}", file.display()))?;
    Ok(initial.to_owned())
}
