//! The `shard-store run` processes, their addresses and their logs.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use std::{env, thread};

use serde_json::Value;
use tempfile::TempDir;
use testkit::proxy::Proxy;
use testkit::{Servers, http};

pub(crate) const FOUNDERS: usize = 3;
pub(crate) const HOSTS: usize = 5;
const SECRET: &str = "5f0c1d6a8e2b47c3a9d4e7f1b6c8a0355f0c1d6a8e2b47c3a9d4e7f1b6c8a035";
/// Five unoptimized hosts would saturate a small machine with heartbeats at the default rate.
const DEBUG_TIMERS: [(&str, &str); 2] =
    [("PAXOS_HEARTBEAT_INTERVAL", "350ms"), ("PAXOS_ELECTION_TIMEOUT", "1500ms")];

#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    listen: SocketAddr,
    pub(crate) clients: SocketAddr,
    advertise: SocketAddr,
    status: SocketAddr,
}

impl Addresses {
    /// Fetches `/status.json`, or returns `None` if the host does not answer.
    pub(crate) fn status(&self) -> Option<Value> {
        let request = "GET /status.json HTTP/1.0\r\n\r\n";
        let response = http::exchange(self.status, request, Duration::from_secs(3)).ok()?;
        serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
    }
}

pub(crate) struct Cluster {
    pub(crate) addresses: Vec<Addresses>,
    pub(crate) proxy: Proxy,
    pub(crate) hosts: Servers,
    /// The number of hosts that were ever started.
    pub(crate) size: usize,
    split_bytes: u64,
}

impl Cluster {
    /// Reserves addresses for all hosts and starts the founders.
    pub(crate) fn found(split_bytes: u64) -> Self {
        let root = TempDir::with_prefix("shard-store-chaos-").expect("a temporary directory");
        let hosts = Servers::new(0..HOSTS).with_root(root);
        let listens: Vec<_> = (0..HOSTS).map(|host| hosts.peer_address(host)).collect();
        let (proxy, fronts) =
            Proxy::start(&listens, Ipv4Addr::LOCALHOST.into(), 0).expect("free UDP ports");
        let addresses_of = |host: usize| Addresses {
            listen: listens[host],
            advertise: fronts[host],
            clients: hosts.client_address(host),
            status: hosts.status_address(host),
        };
        let addresses = (0..HOSTS).map(addresses_of).collect();

        let mut cluster = Self { addresses, proxy, hosts, size: 0, split_bytes };
        (0..FOUNDERS).for_each(|_| cluster.add_host());
        cluster
    }

    pub(crate) fn add_host(&mut self) {
        self.start(self.size);
        self.size += 1;
    }

    pub(crate) fn start(&mut self, host: usize) {
        let program = env::var_os("SHARD_STORE_BIN");
        let is_debug = cfg!(debug_assertions) && program.is_none();
        let at = self.addresses[host];
        let peers = self.addresses[..FOUNDERS].iter().map(|at| at.advertise.to_string());

        let mut command =
            testkit::command(program.unwrap_or(env!("CARGO_BIN_EXE_shard-store").into()));
        command
            .args(["run", "--clock-bound", "1ms", "--dir"])
            .arg(self.hosts.dir(host))
            .args(["--listen", &at.listen.to_string(), "--advertise", &at.advertise.to_string()])
            .args(["--clients", &at.clients.to_string(), "--status", &at.status.to_string()])
            .args(["--peers", &peers.collect::<Vec<_>>().join(",")])
            .args(["--split-bytes", &self.split_bytes.to_string()])
            .env("PAXOS_SECRET", SECRET)
            .envs(DEBUG_TIMERS.into_iter().filter(|_| is_debug));
        let log = self.hosts.dir(host).with_extension("log");
        self.hosts.start_logged(host, &mut command, &log).expect("shard-store starts");
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self, host: usize) {
        self.assert_running();
        self.hosts.remove(host).expect("a running host").kill();
    }

    /// Fails if a host has exited by itself.
    pub(crate) fn assert_running(&mut self) {
        assert_eq!(self.hosts.exits(), [], "hosts exited by themselves");
    }

    /// Writes a file beside the logs. It is kept if the run fails.
    pub(crate) fn save(&self, name: &str, text: &str) {
        fs::write(self.hosts.root().join(name), text).expect("a writable directory");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            self.hosts.keep_root();
            println!("the hosts' logs and data are kept in {}", self.hosts.root().display());
        }
    }
}
