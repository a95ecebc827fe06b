//! The directories, ports, processes and logs of a cluster's servers.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::ops::{Index, IndexMut, Range};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::OnceLock;

use tempfile::TempDir;

use crate::ports::{PEER_PORT_OFFSET, free_ports, loopback};
use crate::process::{Process, send_signal};

/// The most bytes of a log that are searched for panics.
const LOG_BYTES_MAX: u64 = 64 << 20;

/// Numbered servers, whose commands the caller builds. `servers[number]` is a server's process.
///
/// The directory and the ports are reserved on first use. Dropping the servers kills them, and then
/// deletes the directory.
#[derive(Debug)]
pub struct Servers<N = usize> {
    numbers: Range<N>,
    processes: BTreeMap<N, Process>,
    logs: BTreeMap<N, PathBuf>,
    root: OnceLock<TempDir>,
    dir_prefix: &'static str,
    first_client_port: OnceLock<u16>,
    first_status_port: OnceLock<u16>,
}

impl<N: Copy + Display + Into<usize> + Ord> Servers<N> {
    /// Returns servers with these numbers, and starts none.
    pub fn new(numbers: Range<N>) -> Self {
        Self {
            numbers,
            processes: BTreeMap::new(),
            logs: BTreeMap::new(),
            root: OnceLock::new(),
            dir_prefix: "",
            first_client_port: OnceLock::new(),
            first_status_port: OnceLock::new(),
        }
    }

    /// Puts the servers' directories in `root`, which may already hold their data.
    #[must_use]
    pub fn with_root(self, root: TempDir) -> Self {
        Self { root: root.into(), ..self }
    }

    /// Puts a text before the number in each server's [directory](Self::dir).
    #[must_use]
    pub fn with_dir_prefix(self, dir_prefix: &'static str) -> Self {
        Self { dir_prefix, ..self }
    }

    /// Returns the temporary directory that holds the servers' directories.
    pub fn root(&self) -> &Path {
        self.root.get_or_init(|| TempDir::new().expect("a temporary directory")).path()
    }

    /// Keeps the temporary directory after the drop.
    pub fn keep_root(&mut self) {
        if let Some(root) = self.root.get_mut() {
            root.disable_cleanup(true);
        }
    }

    /// Returns a server's directory, without creating it.
    pub fn dir(&self, number: N) -> PathBuf {
        self.root().join(format!("{}{number}", self.dir_prefix))
    }

    /// Returns a server's address for clients. Consecutive servers have consecutive ports.
    pub fn client_address(&self, number: N) -> SocketAddr {
        loopback(self.port(&self.first_client_port, number))
    }

    /// Returns a server's address for peers, whose port is [`PEER_PORT_OFFSET`] above the clients'.
    pub fn peer_address(&self, number: N) -> SocketAddr {
        loopback(self.client_address(number).port() + PEER_PORT_OFFSET)
    }

    /// Returns a server's address for probes and metrics.
    pub fn status_address(&self, number: N) -> SocketAddr {
        loopback(self.port(&self.first_status_port, number))
    }

    /// Returns the addresses for peers of these servers, separated by commas.
    pub fn peer_list(&self, numbers: impl IntoIterator<Item = N>) -> String {
        let peers = numbers.into_iter().map(|number| self.peer_address(number).to_string());
        peers.collect::<Vec<_>>().join(",")
    }

    fn port(&self, first: &OnceLock<u16>, number: N) -> u16 {
        assert!(self.numbers.contains(&number), "there is no server {number}");
        let offset = |number: N| (number.into() - self.numbers.start.into()) as u16;
        first.get_or_init(|| free_ports(offset(self.numbers.end))) + offset(number)
    }

    /// Kills a server if it runs, and starts it. Its process collects the output of this run.
    #[track_caller]
    pub fn start(&mut self, number: N, command: &mut Command) {
        self.kill(number);
        self.insert(number, Process::spawn(command));
    }

    /// Like [`Servers::start`], but appends the output to the file `log`.
    pub fn start_logged(&mut self, number: N, command: &mut Command, log: &Path) -> io::Result<()> {
        self.kill(number);
        self.logs.insert(number, log.to_owned());
        self.insert(number, Process::spawn_logged(command, log)?);
        Ok(())
    }

    /// Takes over a process that the caller has started.
    pub fn insert(&mut self, number: N, process: Process) {
        self.processes.insert(number, process);
    }

    /// Hands a server's process over to the caller.
    pub fn remove(&mut self, number: N) -> Option<Process> {
        self.processes.remove(&number)
    }

    /// Returns whether a server has a process, even one that has exited.
    pub fn is_started(&self, number: N) -> bool {
        self.processes.contains_key(&number)
    }

    /// Returns the servers that have a process, in order.
    pub fn started(&self) -> Vec<N> {
        self.processes.keys().copied().collect()
    }

    /// Calls [`Process::wait_until_ready`] for each process.
    pub fn wait_until_ready(&mut self, line: &str) {
        self.processes.values_mut().for_each(|process| process.wait_until_ready(line));
    }

    /// Like [`Process::signal`], but returns the error, and skips a server without a process.
    pub fn try_signal(&self, number: N, name: &str) -> Result<(), String> {
        self.processes.get(&number).map_or(Ok(()), |process| send_signal(process.id(), name))
    }

    /// Kills and removes a server's process, if it has one.
    pub fn kill(&mut self, number: N) {
        self.remove(number);
    }

    /// Kills and removes all processes.
    pub fn kill_all(&mut self) {
        self.processes.clear();
    }

    /// Kills a server, and deletes its directory.
    #[track_caller]
    pub fn wipe(&mut self, number: N) {
        self.kill(number);
        fs::remove_dir_all(self.dir(number)).expect("the server has a directory");
    }

    /// Returns the servers whose processes have exited, with their exit statuses.
    pub fn exits(&mut self) -> Vec<(N, ExitStatus)> {
        let processes = self.processes.iter_mut();
        processes.filter_map(|(number, process)| Some((*number, process.exit_status()?))).collect()
    }

    /// Returns the lines about panics in the files of [`Servers::start_logged`], and the errors of
    /// reading those files. A server may outlive the panic of one of its tasks.
    pub fn panics(&self) -> Vec<(N, String)> {
        let mut panics = Vec::new();
        for (&number, log) in &self.logs {
            let mut bytes = Vec::new();
            let read =
                File::open(log).and_then(|file| file.take(LOG_BYTES_MAX).read_to_end(&mut bytes));
            panics.extend(read.err().map(|error| (number, format!("{}: {error}", log.display()))));

            let text = String::from_utf8_lossy(&bytes);
            let lines = text.lines().filter(|line| line.contains("panicked at"));
            panics.extend(lines.map(|line| (number, line.to_owned())));
        }
        panics
    }
}

impl<N: Ord> Index<N> for Servers<N> {
    type Output = Process;

    fn index(&self, number: N) -> &Process {
        self.processes.get(&number).expect("the server has a process")
    }
}

impl<N: Ord> IndexMut<N> for Servers<N> {
    fn index_mut(&mut self, number: N) -> &mut Process {
        self.processes.get_mut(&number).expect("the server has a process")
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use crate::{command, wait_for};

    #[test]
    fn exit_is_reported_until_a_restart_and_a_panic_also_after_it() -> io::Result<()> {
        let mut servers: Servers = Servers::new(1..2);
        let log = servers.root().join("log");
        servers.start_logged(1, command("echo").arg("panicked at x"), &log)?;
        assert_eq!(wait_for("the exit", || servers.exits().pop()).0, 1);

        servers.start_logged(1, command("sleep").arg("60"), &log)?;
        assert_eq!(servers.exits(), []);
        assert_eq!(servers.panics(), [(1, "panicked at x".to_owned())]);
        Ok(())
    }
}
