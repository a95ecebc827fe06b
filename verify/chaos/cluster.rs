//! Starts, signals and inspects the replica processes.
//!
//! # Invariants
//!
//! - Every process that exits is reaped.
//! - An exit that no injected fault explains is a violation.
//! - No process outlives the guard.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use testkit::proxy::Proxy;
use testkit::{Servers, retry_within};

use crate::capabilities::STRACE;
use crate::info::Info;
use crate::layout::{Layout, NodePaths, SmallDisk};

/// The timeout of an `INFO` request.
const INFO_TIMEOUT: Duration = Duration::from_millis(500);
/// The end of the output of a replica that could not start on a full disk.
const NO_SPACE: &str = "No space left on device (os error 28)";
/// The amount of output shown for a replica that exited.
const TAIL_BYTES: u64 = 2_000;

/// A system call fault injected with strace.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Injection {
    /// The argument of strace's `-e inject=`.
    pub(crate) rule: String,
    /// Whether the replica is expected to exit.
    pub(crate) fatal: bool,
}

#[derive(Debug)]
struct Running {
    injection: Option<Injection>,
    paused: bool,
    /// Started on a full disk, where it cannot even persist its new incarnation.
    disk_full: bool,
}

#[derive(Debug)]
struct Node {
    home: NodePaths,
    running: Option<Running>,
}

/// A replica that exited without being killed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Exit {
    pub(crate) node: usize,
    /// Whether an injected fault explains the exit.
    pub(crate) expected: bool,
    pub(crate) text: String,
}

/// All replicas.
#[derive(Debug)]
pub(crate) struct Cluster {
    kv: PathBuf,
    secret: String,
    nodes: Vec<Node>,
    servers: Servers,
    pub(crate) proxy: Proxy,
    small_disk: Option<SmallDisk>,
}

impl Cluster {
    /// Creates the cluster without starting any replica.
    pub(crate) fn new(layout: Layout, kv: &Path) -> Self {
        let nodes: Vec<_> =
            layout.homes.into_iter().map(|home| Node { home, running: None }).collect();
        Self {
            kv: kv.to_owned(),
            secret: paxos::Secret::generate_text(),
            servers: Servers::new(0..nodes.len()),
            nodes,
            proxy: layout.proxy,
            small_disk: layout.small_disk,
        }
    }

    /// Returns each replica's client address.
    pub(crate) fn clients(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.home.clients).collect()
    }

    /// Starts a replica, unless it is already running.
    pub(crate) fn start(&mut self, at: usize, injection: Option<Injection>) -> Result<(), String> {
        let full = |disk: &SmallDisk| disk.node == at && disk.is_filled();
        let disk_full = self.small_disk.as_ref().is_some_and(full);
        let node = &mut self.nodes[at];
        if node.running.is_some() {
            return Ok(());
        }
        let mut words: Vec<String> = Vec::new();
        if let Some(Injection { rule, .. }) = &injection {
            let call = rule.split(':').next().unwrap_or_default();
            words.push("strace".into());
            words.extend(STRACE.map(str::to_owned));
            words.extend(["-e".into(), format!("trace={call}"), "-e".into()]);
            words.push(format!("inject={rule}"));
        }
        words.push(self.kv.display().to_string());
        words.extend(node.home.arguments.iter().cloned());
        let failed = |error: io::Error| format!("cannot start replica {}: {error}", at + 1);
        let mut command = testkit::command(&words[0]);
        command.args(&words[1..]).envs(std::env::var_os("KV_LOG").map(|level| ("KV_LOG", level)));
        command.env("PAXOS_SECRET", &self.secret);
        self.servers.start_logged(at, &mut command, &node.home.output).map_err(failed)?;
        node.running = Some(Running { injection, paused: false, disk_full });
        Ok(())
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self, at: usize) {
        self.servers.kill(at);
        self.nodes[at].running = None;
    }

    /// Sends SIGSTOP.
    pub(crate) fn pause(&mut self, at: usize) -> Result<(), String> {
        self.signal(at, "STOP", true)
    }

    /// Sends SIGCONT.
    pub(crate) fn resume(&mut self, at: usize) -> Result<(), String> {
        self.signal(at, "CONT", false)
    }

    fn signal(&mut self, at: usize, signal: &str, paused: bool) -> Result<(), String> {
        let Some(running) = &mut self.nodes[at].running else {
            return Ok(());
        };
        running.paused = paused;
        // The child has not been reaped, so its pid cannot have been reused.
        self.servers.try_signal(at, signal)
    }

    /// Ends every fault, and restarts the replicas that are stopped or run under strace.
    pub(crate) fn heal(&mut self) -> Result<(), String> {
        self.proxy.heal();
        for at in 0..self.nodes.len() {
            let running = self.nodes[at].running.as_ref();
            if running.is_some_and(|running| running.injection.is_some()) {
                self.kill(at);
            } else if running.is_some_and(|running| running.paused) {
                self.resume(at)?;
            }
        }
        self.small_disk.as_ref().map_or(Ok(()), SmallDisk::drain)?;
        (0..self.nodes.len()).try_for_each(|at| self.start(at, None))
    }

    /// Returns the replicas that exited by themselves since the last call.
    pub(crate) fn ends(&mut self) -> Vec<Exit> {
        let mut ends = Vec::new();
        for (at, status) in self.servers.exits() {
            self.servers.remove(at);
            let node = &mut self.nodes[at];
            if let Some(running) = node.running.take() {
                let injection = running.injection.as_ref();
                let text = exit_text(at, status, &node.home.output);
                let refused = running.disk_full && text.ends_with(NO_SPACE);
                let struck = injection.is_some_and(|injection| injection.fatal);
                let expected = (struck || refused) && status.code() == Some(1);
                ends.push(Exit { node: at, expected, text });
            }
        }
        ends
    }

    /// Returns the first replica that reports itself as leader.
    pub(crate) fn leader(&self) -> Option<usize> {
        let infos: Vec<_> = self.nodes.iter().map(info).collect();
        let leads = |info: &Option<Info>| {
            info.as_ref().and_then(|info| info.line("role")) == Some("leader")
        };
        infos.iter().position(leads)
    }

    /// Waits until all replicas report the same applied slot and state hash.
    pub(crate) fn wait_until_equal(&self, timeout: Duration) -> Result<String, String> {
        retry_within(timeout, || {
            let images: Vec<_> = self.nodes.iter().map(image).collect();
            let equal = images.iter().all(|image| image.is_some() && *image == images[0]);
            if let (true, Some((applied, hash))) = (equal, &images[0]) {
                return Ok(format!("applied {applied}, state {hash}"));
            }
            Err(format!("the replicas still differ {timeout:?} after the last fault: {images:?}"))
        })
    }

    /// Returns the panic lines in the replicas' output.
    pub(crate) fn panics(&self) -> Vec<String> {
        let panics = self.servers.panics().into_iter();
        panics.map(|(at, line)| format!("replica {}: {line}", at + 1)).collect()
    }

    /// Fills the small file system.
    pub(crate) fn fill(&self) -> Result<(), String> {
        self.small_disk.as_ref().map_or(Ok(()), SmallDisk::fill)
    }

    /// Returns whether the replica on the small file system reports a full disk.
    pub(crate) fn says_full(&self) -> bool {
        let node = self.small_disk.as_ref().map(|disk| &self.nodes[disk.node]);
        let info = node.and_then(info);
        info.is_some_and(|info| info.line("storage_full") == Some("1"))
    }
}

fn info(node: &Node) -> Option<Info> {
    let awake = node.running.as_ref().is_some_and(|running| !running.paused);
    awake.then(|| Info::fetch("paxos", node.home.clients, INFO_TIMEOUT)).flatten()
}

/// Returns the last applied slot and the state hash.
fn image(node: &Node) -> Option<(String, String)> {
    let info = info(node)?;
    Some((info.line("applied")?.to_owned(), info.line("state_hash")?.to_owned()))
}

fn exit_text(at: usize, status: ExitStatus, output: &Path) -> String {
    let mut tail = Vec::new();
    if let Ok(mut file) = File::open(output) {
        let length = file.metadata().map_or(0, |metadata| metadata.len());
        let from = file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)));
        // Report the exit even if the output is unreadable.
        let _read = from.and_then(|_| file.read_to_end(&mut tail));
    }
    let tail = String::from_utf8_lossy(&tail).into_owned();
    let last: Vec<_> = tail.lines().rev().take(5).collect();
    let last: Vec<_> = last.into_iter().rev().collect();
    format!("replica {} exited ({status}); its last output:\n    {}", at + 1, last.join("\n    "))
}
