//! The `shard-store run` processes, their addresses and their logs.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::{self, Child, Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use serde_json::Value;
use tempfile::TempDir;

use crate::proxy::Proxy;

pub(crate) const FOUNDERS: usize = 3;
pub(crate) const HOSTS: usize = 5;
const SECRET: &str = "5f0c1d6a8e2b47c3a9d4e7f1b6c8a0355f0c1d6a8e2b47c3a9d4e7f1b6c8a035";
/// Five unoptimized hosts would saturate a small machine with heartbeats at the default rate.
const DEBUG_TIMERS: [(&str, &str); 2] =
    [("PAXOS_HEARTBEAT_INTERVAL", "350ms"), ("PAXOS_ELECTION_TIMEOUT", "1500ms")];

#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) listen: SocketAddr,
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
    children: Vec<Option<Child>>,
    split_bytes: u64,
    dir: TempDir,
}

impl Cluster {
    /// Reserves addresses for all hosts and starts the founders.
    pub(crate) fn found(split_bytes: u64) -> Self {
        // A loopback address of our own, and ports below the ephemeral range, stay free while a
        // host is down.
        let [low, middle, high, _] = process::id().to_le_bytes();
        let ip = Ipv4Addr::new(127, high + 128, middle, low);
        let mut free = (21_000..32_000)
            .map(|port| SocketAddr::from((ip, port)))
            .filter(|at| TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok());
        let proxy = Proxy::default();
        let reserve = |_| {
            let [listen, clients, status] = [(); 3].map(|()| free.next().expect("a free port"));
            Addresses { listen, clients, status, advertise: proxy.add(listen) }
        };
        let addresses = (0..HOSTS).map(reserve).collect();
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
        let log = File::options().create(true).append(true).open(self.log(host)).expect("a log");
        let child = Command::new(program.unwrap_or(env!("CARGO_BIN_EXE_shard-store").into()))
            .args(["run", "--clock-bound", "1ms", "--dir"])
            .arg(self.dir.path().join(host.to_string()))
            .args(["--listen", &at.listen.to_string(), "--advertise", &at.advertise.to_string()])
            .args(["--clients", &at.clients.to_string(), "--status", &at.status.to_string()])
            .args(["--peers", &peers.collect::<Vec<_>>().join(",")])
            .args(["--split-bytes", &self.split_bytes.to_string()])
            .env_remove("PAXOS_SECRET_FILE")
            .env("PAXOS_SECRET", SECRET)
            .envs(DEBUG_TIMERS.into_iter().filter(|_| is_debug))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file descriptor"))
            .stderr(log)
            .spawn();
        self.children[host] = Some(child.expect("shard-store starts"));
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self, host: usize) {
        self.assert_running();
        let mut child = self.children[host].take().expect("a running host");
        child.kill().and_then(|()| child.wait()).expect("the host is killed");
    }

    /// Sends a signal such as `STOP`. The standard library can only send SIGKILL.
    pub(crate) fn signal(&self, host: usize, signal: &str) {
        let pid = self.children[host].as_ref().expect("a running host").id();
        let status = Command::new("sh").arg("-c").arg(format!("kill -{signal} {pid}")).status();
        assert!(status.expect("sh starts").success(), "cannot send {signal} to host {host}");
    }

    /// Fails if a host has exited by itself.
    pub(crate) fn assert_running(&mut self) {
        for (host, child) in self.children.iter_mut().enumerate() {
            let status = child.as_mut().and_then(|child| child.try_wait().expect("our child"));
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
        for child in self.children.iter_mut().flatten() {
            let _may_have_exited = child.kill().and_then(|()| child.wait());
        }
        if thread::panicking() {
            self.dir.disable_cleanup(true);
            println!("the hosts' logs and data are kept in {}", self.dir.path().display());
        }
    }
}
