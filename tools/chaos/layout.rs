//! Prepares the replicas' directories, addresses, namespaces and small file system.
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
use crate::namespace::{self, Netns};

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
    /// The file that receives the replica's output.
    pub(crate) output: PathBuf,
    pub(crate) clients: SocketAddr,
    pub(crate) space: Option<Netns>,
}

/// A cluster that is prepared but not started.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) homes: Vec<NodePaths>,
    pub(crate) proxy: Proxy,
    pub(crate) small_disk: Option<SmallDisk>,
}

/// A size-limited file system that holds one replica's log.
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
    let (kv, dir) = (plan.kv.display().to_string(), plan.dir.join("c"));
    let (place, count) = (dir.display().to_string(), plan.nodes.to_string());
    // The ports that `kv init` writes are replaced below.
    let mut init = vec!["init", &place, "--replicas", &count];
    if let Some(lease) = plan.lease {
        init.extend(["--lease", lease]);
    }
    must(&kv, &init)?;
    guard.announce(&Resource::Servers(dir.clone()))?;
    let mut spaces = Vec::new();
    for place in 0..plan.nodes {
        let space = capabilities.namespaces.then(|| namespace::make(place, guard)).transpose()?;
        if let (Some(filter), Some(space)) = (capabilities.filter, &space) {
            namespace::prepare_filter(filter, &space.name)?;
        }
        spaces.push(space);
    }
    let failed = |error: io::Error| format!("cannot bind: {error}");
    let addresses: Vec<_> =
        (0..plan.nodes).map(|place| addresses(place, spaces[place].as_ref())).collect();
    let listens: Vec<_> = addresses.iter().map(|(_, listen)| *listen).collect();
    let side = |place: usize, space: Option<&Netns>| {
        space.map_or_else(|| loopback(place + 100), |space| space.outside)
    };
    let sides: Vec<_> = (0..plan.nodes).map(|place| side(place, spaces[place].as_ref())).collect();
    let proxy = Proxy::start(&listens, &sides, plan.seed).map_err(failed)?;
    let mut homes = Vec::new();
    for (place, space) in spaces.into_iter().enumerate() {
        let home = dir.join((place + 1).to_string());
        let peers: Vec<_> = (0..plan.nodes)
            .map(|to| if to == place { listens[to] } else { proxy.pair(place, to).front })
            .collect();
        rewrite(&home.join("config.toml"), addresses[place], &peers)?;
        homes.push(NodePaths {
            dir: home,
            output: plan.dir.join(format!("node-{}.log", place + 1)),
            clients: addresses[place].0,
            space,
        });
    }
    let small_disk = capabilities
        .small_disks
        .then(|| SmallDisk::mount(plan, &homes[plan.small_disk.0].dir, guard))
        .transpose()?;
    Ok(Layout { homes, proxy, small_disk })
}

impl SmallDisk {
    /// Moves a replica's log to a new tmpfs.
    fn mount(plan: &Plan<'_>, home: &Path, guard: &Guard) -> Result<Self, String> {
        let (node, bytes) = plan.small_disk;
        let place = plan.dir.join("small");
        let failed = |error: io::Error| format!("{}: {error}", place.display());
        fs::create_dir(&place).map_err(failed)?;
        guard.announce(&Resource::Mount(place.clone()))?;
        let size = format!("size={bytes}");
        must("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &place.display().to_string()])?;
        let (from, to) = (home.join("data"), place.join("data"));
        must("cp", &["-a", &from.display().to_string(), &to.display().to_string()])?;
        fs::remove_dir_all(&from).map_err(failed)?;
        std::os::unix::fs::symlink(&to, &from).map_err(failed)?;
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

/// Returns a replica's client and peer addresses. In a namespace, fixed ports are always free.
pub(crate) fn addresses(place: usize, space: Option<&Netns>) -> (SocketAddr, SocketAddr) {
    let (ip, port) = match space {
        Some(space) => (space.inside, 7001),
        None => (loopback(place), free_ports(1)),
    };
    ((ip, port).into(), (ip, port + PEER_PORT_OFFSET).into())
}

/// Returns a loopback address derived from the pid, or 127.0.0.1 if the system has no others.
pub(crate) fn loopback(place: usize) -> IpAddr {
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
