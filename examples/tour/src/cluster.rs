//! Runs the nodes as child processes of this program, and sends them requests through pipes.

use std::collections::BTreeMap;
use std::net::{TcpListener, UdpSocket};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs};

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::Result;

pub(crate) const NODES: [usize; 3] = [1, 2, 3];

/// Set in a node's process, to the directory that holds the files of all nodes.
const ROOT_VARIABLE: &str = "TOUR_NODE_OF";

pub(crate) struct Cluster {
    root: TempDir,
    addresses: Vec<String>,
    pub(crate) consoles: Vec<String>,
    secret: String,
    processes: BTreeMap<usize, Child>,
}

impl Cluster {
    pub(crate) fn new() -> Result<Self> {
        let mut addresses = free_addresses(2 * NODES.len())?;
        Ok(Self {
            root: TempDir::with_prefix("paxos-tour-")?,
            consoles: addresses.split_off(NODES.len()),
            addresses,
            secret: paxos::Secret::generate_text(),
            processes: BTreeMap::new(),
        })
    }

    pub(crate) fn peers(&self) -> String {
        self.addresses.join(",")
    }

    pub(crate) fn directory(&self, node: usize) -> PathBuf {
        self.root.path().join(node.to_string())
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        self.processes.keys().copied().collect()
    }

    pub(crate) fn start(&mut self, node: usize, transport: &str) -> Result {
        let process = isolated(&mut Command::new(env::current_exe()?))
            .env(ROOT_VARIABLE, self.root.path())
            .env("PAXOS_DIR", self.directory(node))
            .env("PAXOS_LISTEN", &self.addresses[node - 1])
            .env("PAXOS_PEERS", self.peers())
            .env("PAXOS_STATUS", &self.consoles[node - 1])
            .env("PAXOS_SECRET", &self.secret)
            .env("PAXOS_TRANSPORT", transport)
            .env("PAXOS_REQUEST_TIMEOUT", "1m")
            .env("PAXOS_ADMIN", "off")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        self.processes.insert(node, process);
        Ok(())
    }

    /// Sends SIGKILL, so the node has no chance to save anything or to tell its peers.
    pub(crate) async fn kill(&mut self, node: usize) -> Result {
        self.process(node).kill().await?;
        self.processes.remove(&node);
        Ok(())
    }

    pub(crate) async fn ask(&mut self, node: usize, request: &str) -> Result<String> {
        let process = self.process(node);
        let input = process.stdin.as_mut().expect("the input is a pipe");
        let output = process.stdout.as_mut().expect("the output is a pipe");

        input.write_all(format!("{request}\n").as_bytes()).await?;
        let answer = BufReader::new(output).lines().next_line().await?;
        let answer = answer.ok_or_else(|| format!("node {node} has exited"))?;
        if let Some(error) = answer.strip_prefix("error: ") {
            return Err(format!("`{request}` failed on node {node}: {error}").into());
        }
        Ok(answer)
    }

    pub(crate) async fn wait_until_ready(&mut self) -> Result {
        for node in self.running() {
            self.ask(node, "ready").await?;
        }
        Ok(())
    }

    /// Waits until a node leads, and returns it.
    pub(crate) async fn leader(&mut self) -> Result<usize> {
        loop {
            for node in self.running() {
                if self.ask(node, "leads").await? == "true" {
                    return Ok(node);
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Kills the nodes and deletes their files.
    pub(crate) async fn remove(mut self) -> Result {
        for node in self.running() {
            self.kill(node).await?;
        }
        Ok(self.root.close()?)
    }

    fn process(&mut self, node: usize) -> &mut Child {
        self.processes.get_mut(&node).expect("the node is running")
    }
}

/// Gives a node none of the user's settings, and its own process group. Ctrl-C then reaches only the
/// tour, which stops the nodes.
#[cfg(unix)]
fn isolated(command: &mut Command) -> &mut Command {
    command.env_clear().process_group(0)
}

#[cfg(windows)]
fn isolated(command: &mut Command) -> &mut Command {
    const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;

    // Sockets need this variable.
    let root = env::var_os("SystemRoot").map(|root| ("SystemRoot", root));
    command.env_clear().envs(root).creation_flags(CREATE_NEW_PROCESS_GROUP)
}

pub(crate) fn is_node() -> bool {
    env::var_os(ROOT_VARIABLE).is_some()
}

/// Cleans up for a tour that was killed, which ends the input of its nodes. Each of them calls this
/// after it has stopped, so the last call finds no other writer.
pub(crate) fn remove_abandoned_files() {
    if let Some(root) = env::var_os(ROOT_VARIABLE) {
        let _ = fs::remove_dir_all(root);
    }
}

/// Returns addresses that are free for UDP and TCP. Their ports lie below those of outgoing
/// connections, so they stay free while a node is down. Each tour starts its search elsewhere.
fn free_addresses(count: usize) -> Result<Vec<String>> {
    let start = std::process::id() as usize * count;
    let addresses = (start..start + 750).map(|at| format!("127.0.0.1:{}", 32_000 + at % 750));
    let is_free =
        |address: &String| UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok();

    let free: Vec<_> = addresses.filter(is_free).take(count).collect();
    if free.len() < count {
        return Err("cannot find enough free ports from 32000 to 32749 on 127.0.0.1".into());
    }
    Ok(free)
}
