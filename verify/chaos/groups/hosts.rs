//! Starts, signals and queries the host processes.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use testkit::proxy::Proxy;
use testkit::{Rng, Servers};

use super::server;
use crate::guard::{Guard, Resource};
use crate::layout::{addresses, loopback};

/// The number of hosts. Every group has a replica on each.
pub(super) const HOSTS: usize = 3;
/// The longest wait for the hosts to reach a state, with no fault active.
const SETTLE_WITHIN: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Sends one request over a new connection, and returns the reply. The outer error means that
/// nothing was sent.
pub(super) fn ask(
    address: SocketAddr,
    request: &str,
    timeout: Duration,
) -> io::Result<io::Result<String>> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let mut reply = String::new();
    let sent = stream.write_all(format!("{request}\n").as_bytes());
    Ok(sent.and_then(|()| BufReader::new(stream).read_line(&mut reply)).and_then(|_| {
        reply.strip_suffix('\n').map(str::to_owned).ok_or(io::ErrorKind::UnexpectedEof.into())
    }))
}

/// One host's counts of its groups.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Status {
    pub(super) running: usize,
    pub(super) leading: usize,
    pub(super) quiescent: usize,
    pub(super) failed: usize,
}

pub(super) struct Hosts<'run> {
    dir: PathBuf,
    pub(super) clients: Vec<SocketAddr>,
    listens: Vec<SocketAddr>,
    /// The addresses that the hosts dial.
    peers: Vec<SocketAddr>,
    secret: String,
    /// Settings beyond the addresses, as environment variables.
    settings: &'static [(&'static str, &'static str)],
    pub(super) proxy: Option<Proxy>,
    pub(super) servers: Servers,
    pub(super) interrupted: &'run AtomicBool,
}

impl<'run> Hosts<'run> {
    /// Starts the hosts. With a seed, their packets go through a proxy.
    pub(super) fn start(
        (dir, guard): (&Path, &Guard),
        proxy_seed: Option<u64>,
        settings: &'static [(&'static str, &'static str)],
        interrupted: &'run AtomicBool,
    ) -> Result<Self, String> {
        guard.announce(&Resource::Servers(dir.to_owned()))?;
        let failed = |error: io::Error| format!("cannot bind: {error}");
        let (clients, listens): (Vec<_>, Vec<_>) =
            (0..HOSTS).map(|place| addresses(place, None)).unzip();
        let proxy = proxy_seed.map(|seed| Proxy::start(&listens, loopback(100), seed));
        let (proxy, peers) = proxy.transpose().map_err(failed)?.unzip();
        let mut rng = Rng::new(std::process::id().into(), 0);
        let mut hosts = Self {
            dir: dir.to_owned(),
            clients,
            peers: peers.unwrap_or_else(|| listens.clone()),
            listens,
            secret: [(); 4].map(|()| format!("{:016x}", rng.next_u64())).concat(),
            settings,
            proxy,
            servers: Servers::new(0..HOSTS),
            interrupted,
        };
        (0..HOSTS).try_for_each(|at| hosts.restart(at))?;
        Ok(hosts)
    }

    fn log(&self, at: usize) -> PathBuf {
        self.dir.join(format!("host-{}.log", at + 1))
    }

    /// Starts a host, unless it is running.
    pub(super) fn restart(&mut self, at: usize) -> Result<(), String> {
        if self.servers.is_started(at) {
            return Ok(());
        }
        let failed = |error: io::Error| format!("cannot start host {}: {error}", at + 1);
        let peers: Vec<_> = self.peers.iter().map(SocketAddr::to_string).collect();
        let mut command = testkit::command(std::env::current_exe().map_err(failed)?);
        command
            .args([server::ARGUMENT, "serve"])
            .arg(self.dir.join((at + 1).to_string()))
            .arg(self.clients[at].to_string())
            .env("PAXOS_PEERS", peers.join(","))
            .env("PAXOS_ADVERTISE", &peers[at])
            .env("PAXOS_LISTEN", self.listens[at].to_string())
            .env("PAXOS_SECRET", &self.secret)
            .envs(self.settings.iter().copied());
        self.servers.start_logged(at, &mut command, &self.log(at)).map_err(failed)
    }

    pub(super) fn pid(&self, at: usize) -> Option<u32> {
        self.servers.is_started(at).then(|| self.servers[at].id())
    }

    /// Describes each host that has exited by itself since the last call.
    pub(super) fn exits(&mut self) -> Vec<String> {
        let mut exits = Vec::new();
        for (at, status) in self.servers.exits() {
            self.servers.remove(at);
            let log = self.log(at);
            exits.push(format!("host {} exited ({status}); see {}", at + 1, log.display()));
        }
        exits
    }

    /// Returns the panic lines in the hosts' output.
    pub(super) fn panics(&self) -> Vec<String> {
        self.servers.panics().into_iter().map(|(_, line)| line).collect()
    }

    /// Returns a host's status, or all zeros if it does not answer.
    pub(super) fn status(&self, at: usize) -> Status {
        let reply = ask(self.clients[at], "status", Duration::from_secs(5)).and_then(|reply| reply);
        let numbers: Vec<usize> =
            reply.unwrap_or_default().split(' ').flat_map(str::parse).collect();
        let [running, leading, quiescent, failed] = numbers[..] else { return Status::default() };
        Status { running, leading, quiescent, failed }
    }

    /// Repeats a request at the first host until it succeeds.
    pub(super) fn insist(&self, request: &str) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            match ask(self.clients[0], request, SETTLE_WITHIN).and_then(|reply| reply) {
                Ok(reply) if reply == "ok" => return Ok(()),
                reply if self.is_overdue(begin) => return Err(format!("{request}: {reply:?}")),
                _ => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    fn is_overdue(&self, begin: Instant) -> bool {
        begin.elapsed() > SETTLE_WITHIN || self.interrupted.load(Ordering::Relaxed)
    }

    /// Waits until the statuses of the running hosts satisfy `holds`.
    pub(super) fn wait(&self, what: &str, holds: impl Fn(&[Status]) -> bool) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            let running = self.servers.started().into_iter();
            let statuses: Vec<_> = running.map(|at| self.status(at)).collect();
            if holds(&statuses) {
                return Ok(());
            }
            if self.is_overdue(begin) {
                return Err(format!("no {what} within {SETTLE_WITHIN:?}: {statuses:?}"));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until each host runs exactly `groups` groups, all of them quiescent and led.
    pub(super) fn wait_for_quiescence(&self, groups: usize) -> Result<(), String> {
        self.wait(&format!("quiescence of {groups} groups"), |all| {
            let is_idle =
                |of: &Status| (of.running, of.quiescent, of.failed) == (groups, groups, 0);
            leaders(all) == groups && all.iter().all(is_idle)
        })
    }
}

pub(super) fn leaders(statuses: &[Status]) -> usize {
    statuses.iter().map(|status| status.leading).sum()
}
