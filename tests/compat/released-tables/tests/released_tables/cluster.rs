//! Starts the program's nodes, and sends them requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use testkit::{PATIENCE, Process, Servers, http, retry_within};

const SECRET: &str = "3f9c1e7ab2d84c56e01f7b93a6d2c8e45b1f0a97d3c6e284";

/// The addresses of a cluster's nodes, which differ from those that a fixture has recorded.
pub struct Cluster {
    pub peers: Vec<String>,
    servers: Servers,
}

impl Cluster {
    pub fn new(size: usize) -> Self {
        let servers = Servers::new(0..size);
        Self {
            peers: (0..size).map(|index| servers.peer_address(index).to_string()).collect(),
            servers,
        }
    }

    /// Returns the program with the settings that nodes and remote clients share.
    pub fn program(&self) -> Command {
        let mut command = testkit::command(env!("CARGO_BIN_EXE_table-store"));
        command.env("PAXOS_PEERS", self.peers.join(",")).env("PAXOS_SECRET", SECRET);
        command
    }

    pub fn start(&self, index: usize, dir: &Path) -> Node {
        self.start_as(self.program(), index, dir)
    }

    /// Starts a node from a [`Cluster::program`] with other settings.
    pub fn start_as(&self, mut command: Command, index: usize, dir: &Path) -> Node {
        let clients = self.servers.client_address(index);
        let status = self.servers.status_address(index);

        command.args(["serve", &clients.to_string()]);
        command.env("PAXOS_DIR", dir).env("PAXOS_LISTEN", &self.peers[index]);
        command.env("PAXOS_STATUS", status.to_string()).env("PAXOS_ADMIN", "off");
        command.env("PAXOS_WAL_SEGMENT_BYTES", "256KiB").env("PAXOS_REQUEST_TIMEOUT", "60s");
        Node { process: Process::spawn(&mut command), clients, status }
    }
}

pub struct Node {
    process: Process,
    clients: SocketAddr,
    status: SocketAddr,
}

impl Node {
    /// Returns the HTTP response from the status port, or the error.
    pub fn page(&self, path: &str) -> String {
        http::get(self.status, path).unwrap_or_else(|error| error.to_string())
    }

    /// Waits until the node is ready, and connects to it.
    pub fn connect(&self) -> Connection {
        let ready = retry_within(PATIENCE, || {
            let page = self.page("/readyz");
            if http::status(&page) == Some(200) { Ok(()) } else { Err(page) }
        });
        ready.unwrap_or_else(|page| panic!("not ready: {page}\n{}", self.process.output()));

        let stream = TcpStream::connect(self.clients).unwrap();
        stream.set_read_timeout(Some(2 * PATIENCE)).unwrap();
        Connection(BufReader::new(stream))
    }

    /// Waits until the node has refused to start with this text.
    pub fn expect_refusal(mut self, text: &str) {
        self.process.wait_for_output(text);
        assert_ne!(self.process.wait(), 0);
    }

    pub fn stop(mut self) {
        self.process.stop();
    }
}

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn ask(&mut self, request: &str) -> String {
        self.send(request);
        self.reply()
    }

    pub fn send(&mut self, request: &str) {
        self.0.get_mut().write_all(format!("{request}\r\n").as_bytes()).unwrap();
    }

    /// Returns the next reply's line, or the value that follows it.
    pub fn reply(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let line = line.trim_end();
        let Some(Ok(length)) = line.strip_prefix('$').map(str::parse::<usize>) else {
            return line.into();
        };

        let mut value = vec![0; length + 2];
        self.0.read_exact(&mut value).unwrap();
        String::from_utf8_lossy(&value[..length]).into()
    }

    pub fn digest(&mut self) -> String {
        let info = self.ask("INFO all");
        info.split_once("state_hash:").expect(&info).1.into()
    }
}
