//! The `shard-store run` processes, their addresses and their logs.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;
use std::{env, thread};

use serde_json::Value;
use tempfile::TempDir;
use testkit::proxy::Proxy;
use testkit::{Process, free_address};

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
        let timeout = Duration::from_secs(3);
        let mut stream = TcpStream::connect_timeout(&self.status, timeout).ok()?;
        stream.set_read_timeout(Some(timeout)).ok()?;
        stream.write_all(b"GET /status.json HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
    }
}

pub(crate) struct Cluster {
    pub(crate) addresses: Vec<Addresses>,
    pub(crate) proxy: Proxy,
    children: Vec<Option<Process>>,
    split_bytes: u64,
    dir: TempDir,
}

impl Cluster {
    /// Reserves addresses for all hosts and starts the founders.
    pub(crate) fn found(split_bytes: u64) -> Self {
        let listens = [(); HOSTS].map(|()| free_address());
        let (proxy, fronts) =
            Proxy::start(&listens, Ipv4Addr::LOCALHOST.into(), 0).expect("free UDP ports");
        let reserve = |(listen, advertise)| Addresses {
            listen,
            advertise,
            clients: free_address(),
            status: free_address(),
        };
        let addresses = listens.into_iter().zip(fronts).map(reserve).collect();

        let dir = TempDir::with_prefix("shard-store-chaos-").expect("a temporary directory");
        let mut cluster = Self { addresses, proxy, children: Vec::new(), split_bytes, dir };
        (0..FOUNDERS).for_each(|_| cluster.add_host());
        cluster
    }

    /// The number of hosts that were ever started.
    pub(crate) fn size(&self) -> usize {
        self.children.len()
    }

    pub(crate) fn add_host(&mut self) {
        self.children.push(None);
        self.start(self.size() - 1);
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
            .arg(self.dir.path().join(host.to_string()))
            .args(["--listen", &at.listen.to_string(), "--advertise", &at.advertise.to_string()])
            .args(["--clients", &at.clients.to_string(), "--status", &at.status.to_string()])
            .args(["--peers", &peers.collect::<Vec<_>>().join(",")])
            .args(["--split-bytes", &self.split_bytes.to_string()])
            .env("PAXOS_SECRET", SECRET)
            .envs(DEBUG_TIMERS.into_iter().filter(|_| is_debug));
        let child = Process::spawn_logged(&mut command, &self.log(host));
        self.children[host] = Some(child.expect("shard-store starts"));
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self, host: usize) {
        self.assert_running();
        self.children[host].take().expect("a running host").kill();
    }

    /// Sends a signal such as `STOP`.
    pub(crate) fn signal(&self, host: usize, signal: &str) {
        self.children[host].as_ref().expect("a running host").signal(signal);
    }

    /// Fails if a host has exited by itself.
    pub(crate) fn assert_running(&mut self) {
        for (host, child) in self.children.iter_mut().enumerate() {
            let status = child.as_mut().and_then(Process::exit_status);
            assert_eq!(status, None, "host {host} exited by itself");
        }
    }

    /// Fails if a host logged a panic, which may have stopped only one of its tasks.
    pub(crate) fn assert_no_panic(&self) {
        for host in 0..self.size() {
            let log = fs::read(self.log(host)).expect("a log");
            let log = String::from_utf8_lossy(&log);
            let panic = log.lines().find(|line| line.contains("panicked at"));
            assert_eq!(panic, None, "host {host} panicked");
        }
    }

    /// Writes a file beside the logs. It is kept if the run fails.
    pub(crate) fn save(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join(name), text).expect("a writable directory");
    }

    fn log(&self, host: usize) -> PathBuf {
        self.dir.path().join(format!("{host}.log"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.children.clear();
        if thread::panicking() {
            self.dir.disable_cleanup(true);
            println!("the hosts' logs and data are kept in {}", self.dir.path().display());
        }
    }
}
