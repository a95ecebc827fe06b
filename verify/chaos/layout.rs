//! Prepares the replicas' directories, addresses and small file system.
//!
//! Each replica reaches every peer through the proxy. Resources are announced to the guard before
//! they are created.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use testkit::proxy::Proxy;
use testkit::{PEER_PORT_OFFSET, free_ports};

use crate::capabilities::{Capabilities, must};
use crate::guard::{Guard, Resource};

/// The file that fills the small file system.
const BALLAST: &str = "ballast";

/// The parameters of a cluster layout.
#[derive(Debug)]
pub(crate) struct Plan<'run> {
    pub(crate) kv: &'run Path,
    pub(crate) dir: &'run Path,
    pub(crate) nodes: usize,
    /// The lease duration in milliseconds, if leases are used.
    pub(crate) lease: Option<&'run str>,
    pub(crate) seed: u64,
    /// The replica that gets a small file system, if supported, and its size in bytes.
    pub(crate) small_disk: (usize, u64),
}

/// The paths and addresses of one replica.
#[derive(Debug)]
pub(crate) struct NodePaths {
    pub(crate) dir: PathBuf,
    /// The arguments of `kv`.
    pub(crate) arguments: Vec<String>,
    /// The file that receives the replica's output.
    pub(crate) output: PathBuf,
    pub(crate) clients: SocketAddr,
}

/// A cluster that is prepared but not started.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) homes: Vec<NodePaths>,
    pub(crate) proxy: Proxy,
    pub(crate) small_disk: Option<SmallDisk>,
}

/// A size-limited file system that holds one replica's directory.
#[derive(Debug)]
pub(crate) struct SmallDisk {
    /// The index of that replica.
    pub(crate) node: usize,
    place: PathBuf,
}

/// Prepares a cluster.
pub(crate) fn lay_out(
    plan: &Plan<'_>,
    capabilities: &Capabilities,
    guard: &Guard,
) -> Result<Layout, String> {
    let dir = plan.dir.join("c");
    guard.announce(&Resource::Servers(dir.clone()))?;
    let failed = |error: io::Error| format!("cannot bind: {error}");
    let addresses: Vec<_> = (0..plan.nodes).map(addresses).collect();
    let listens: Vec<_> = addresses.iter().map(|(_, listen)| *listen).collect();
    let (proxy, fronts) = Proxy::start(&listens, loopback(100), plan.seed).map_err(failed)?;

    if let Some(lease) = plan.lease {
        let place = dir.display().to_string();
        let init = ["init", &place, "--replicas", &plan.nodes.to_string(), "--lease", lease];
        must(&plan.kv.display().to_string(), &init)?;
    }

    let mut homes = Vec::new();
    for (place, own) in addresses.into_iter().enumerate() {
        let home = dir.join((place + 1).to_string());
        // `kv run` has no setting for leases.
        let arguments = if plan.lease.is_some() {
            rewrite(&home.join("config.toml"), own, &fronts)?;
            vec!["serve".into(), home.display().to_string()]
        } else {
            run_arguments(&home, own, &fronts)
        };
        homes.push(NodePaths {
            dir: home,
            arguments,
            output: plan.dir.join(format!("node-{}.log", place + 1)),
            clients: own.0,
        });
    }
    let small_disk = capabilities
        .small_disks
        .then(|| SmallDisk::mount(plan, &homes[plan.small_disk.0].dir, guard))
        .transpose()?;
    Ok(Layout { homes, proxy, small_disk })
}

fn run_arguments(
    home: &Path,
    (clients, listen): (SocketAddr, SocketAddr),
    peers: &[SocketAddr],
) -> Vec<String> {
    let peers: Vec<_> = peers.iter().map(SocketAddr::to_string).collect();
    vec![
        "run".into(),
        "--dir".into(),
        home.display().to_string(),
        format!("--clients={clients}"),
        format!("--listen={listen}"),
        format!("--peers={}", peers.join(",")),
    ]
}

impl SmallDisk {
    /// Moves a replica's directory to a new tmpfs.
    fn mount(plan: &Plan<'_>, home: &Path, guard: &Guard) -> Result<Self, String> {
        let (node, bytes) = plan.small_disk;
        let place = plan.dir.join("small");
        let failed = |error: io::Error| format!("{}: {error}", place.display());
        fs::create_dir(&place).map_err(failed)?;
        guard.announce(&Resource::Mount(place.clone()))?;
        let size = format!("size={bytes}");
        must("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &place.display().to_string()])?;

        let moved = place.join("home");
        fs::create_dir_all(home).map_err(failed)?;
        must("mv", &[&home.display().to_string(), &moved.display().to_string()])?;
        std::os::unix::fs::symlink(&moved, home).map_err(failed)?;
        Ok(Self { node, place })
    }

    /// Uses up all free space.
    pub(crate) fn fill(&self) -> Result<(), String> {
        let ballast = self.place.join(BALLAST);
        let failed = |error: io::Error| format!("{}: {error}", ballast.display());
        let mut file = File::create(&ballast).map_err(failed)?;
        match io::copy(&mut io::repeat(0), &mut file) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            Err(error) => Err(failed(error)),
            Ok(_) => unreachable!("the source of zeros is endless"),
        }
    }

    pub(crate) fn is_filled(&self) -> bool {
        self.place.join(BALLAST).exists()
    }

    /// Frees the space that `fill` used.
    pub(crate) fn drain(&self) -> Result<(), String> {
        match fs::remove_file(self.place.join(BALLAST)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.to_string()),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Returns a replica's client and peer addresses.
fn addresses(place: usize) -> (SocketAddr, SocketAddr) {
    let ip = loopback(place);
    let port = free_ports(1);
    ((ip, port).into(), (ip, port + PEER_PORT_OFFSET).into())
}

/// Returns a loopback address derived from the pid, or 127.0.0.1 if the system has no others.
fn loopback(place: usize) -> IpAddr {
    let id = std::process::id();
    let own = Ipv4Addr::new(127, (id % 250) as u8 + 2, (id / 250 % 250) as u8, place as u8 + 1);
    let there = TcpListener::bind((own, 0)).is_ok();
    IpAddr::V4(if there { own } else { Ipv4Addr::LOCALHOST })
}

/// Replaces the addresses in a config file.
fn rewrite(
    file: &Path,
    (clients, listen): (SocketAddr, SocketAddr),
    peers: &[SocketAddr],
) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", file.display());
    let text = fs::read_to_string(file).map_err(failed)?;
    let mut members = peers.iter();
    let mut written = String::new();
    for line in text.lines() {
        let name = line.split(" = ").next().unwrap_or_default();
        let address = match name {
            "clients" => Some(&clients),
            "listen" => Some(&listen),
            "address" => members.next(),
            _ => None,
        };
        match address {
            Some(address) => written.extend([name, " = \"", &address.to_string(), "\"\n"]),
            None => written.extend([line, "\n"]),
        }
    }
    fs::write(file, written).map_err(failed)
}
