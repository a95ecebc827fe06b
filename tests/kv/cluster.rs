//! Helpers that start, observe and kill `kv` processes.

use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, JoinHandle};

use tempfile::TempDir;

use crate::client::{Answer, Client};
use crate::examples::{PATIENCE, built, wait_for};

/// Returns the path of the `kv` executable.
pub(crate) fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| built(&["kv"]).join("kv"))
}

/// Runs `kv` to completion.
pub(crate) fn run<A: AsRef<OsStr>>(arguments: &[A]) -> Output {
    let mut child = Command::new(binary());
    child.args(arguments).stdin(Stdio::null());
    child.output().unwrap()
}

/// Returns a base port with free ports for nine replicas, not shared with another test.
pub(crate) fn free_base_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Stay below the ephemeral range. Each test process starts at a different offset.
    let start = (std::process::id() % 50) as u16;
    for _ in 0..50 {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let base = 11_000 + (start + step) % 50 * 400;
        let clients_free = (1..=9).all(|id| TcpListener::bind(("127.0.0.1", base + id)).is_ok());
        let peers_free = (101..=109).all(|id| {
            let address = ("127.0.0.1", base + id);
            UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()
        });
        if clients_free && peers_free {
            return base;
        }
    }
    panic!("no free ports");
}

/// A running process whose output is collected. Killed on drop.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    output: Arc<Mutex<String>>,
    /// The threads that collect the output.
    readers: Vec<JoinHandle<()>>,
}

impl Process {
    pub(crate) fn start<A: AsRef<OsStr>>(arguments: &[A]) -> Self {
        Self::spawn(Command::new(binary()).args(arguments))
    }

    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let output = Arc::new(Mutex::new(String::new()));
        let readers = vec![
            collect(child.stdout.take().unwrap(), &output),
            collect(child.stderr.take().unwrap(), &output),
        ];
        Self { child, output, readers }
    }

    /// Starts `kv` with standard output and standard error on `stream`, which is not collected.
    pub(crate) fn start_writing_to<A: AsRef<OsStr>>(arguments: &[A], stream: &OwnedFd) -> Self {
        let mut command = Command::new(binary());
        command.args(arguments).stdin(Stdio::null());
        command.stdout(stream.try_clone().unwrap()).stderr(stream.try_clone().unwrap());
        Self { child: command.spawn().unwrap(), output: Arc::default(), readers: Vec::new() }
    }

    pub(crate) fn output(&self) -> String {
        self.output.lock().unwrap().clone()
    }

    /// Sends a signal, such as `TERM`.
    pub(crate) fn signal(&self, signal: &str) {
        let status = Command::new("kill")
            .args([format!("-{signal}"), self.child.id().to_string()])
            .status()
            .unwrap();
        assert!(status.success());
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Returns whether the process has exited.
    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Waits for the exit and all output, and returns the exit code.
    pub(crate) fn wait(&mut self) -> i32 {
        let status = wait_for("the end of the process", || self.child.try_wait().unwrap());
        self.readers.drain(..).for_each(|reader| reader.join().unwrap());
        status.code().unwrap_or(-1)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _killed = self.child.kill();
        let _ended = self.child.wait();
        if thread::panicking() {
            println!("--- process {}\n{}", self.child.id(), self.output());
        }
    }
}

fn collect(stream: impl Read + Send + 'static, output: &Arc<Mutex<String>>) -> JoinHandle<()> {
    let output = Arc::clone(output);
    thread::spawn(move || {
        for line in BufReader::new(stream).lines() {
            let Ok(line) = line else { break };
            let mut output = output.lock().unwrap();
            output.push_str(&line);
            output.push('\n');
        }
    })
}

/// A cluster's directories and the replicas that are running.
#[derive(Debug)]
pub(crate) struct Cluster {
    scratch: TempDir,
    base_port: u16,
    /// Replica i's process is at index i - 1.
    pub(crate) processes: Vec<Option<Process>>,
}

impl Cluster {
    /// Creates a cluster without starting it.
    pub(crate) fn laid_out(replicas: u16) -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let base_port = free_base_port();
        let output = run(&[
            "init",
            scratch.path().join("c").to_str().unwrap(),
            "--replicas",
            &replicas.to_string(),
            "--base-port",
            &base_port.to_string(),
        ]);
        assert!(output.status.success(), "{output:?}");
        Self { scratch, base_port, processes: (0..replicas).map(|_| None).collect() }
    }

    /// Creates a cluster and starts all replicas.
    pub(crate) fn started(replicas: u16) -> Self {
        let mut cluster = Self::laid_out(replicas);
        for id in 1..=replicas {
            cluster.start(id);
        }
        cluster
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u16> + use<> {
        1..=self.processes.len() as u16
    }

    /// Returns a replica's directory.
    pub(crate) fn home(&self, id: u16) -> PathBuf {
        self.scratch.path().join("c").join(id.to_string())
    }

    /// Returns a scratch directory outside the replicas' directories.
    pub(crate) fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    pub(crate) fn port(&self, id: u16) -> u16 {
        self.base_port + id
    }

    pub(crate) fn start(&mut self, id: u16) {
        self.start_with(id, &[]);
    }

    /// Starts a replica with extra arguments.
    pub(crate) fn start_with(&mut self, id: u16, more: &[&str]) {
        let home = self.home(id);
        let more = more.iter().map(OsStr::new);
        let arguments: Vec<_> =
            ["serve".as_ref(), home.as_os_str()].into_iter().chain(more).collect();
        let process = Process::start(&arguments);
        self.processes[usize::from(id) - 1] = Some(process);
    }

    pub(crate) fn process(&mut self, id: u16) -> &mut Process {
        self.processes[usize::from(id) - 1].as_mut().unwrap()
    }

    /// Kills a replica with SIGKILL.
    pub(crate) fn kill(&mut self, id: u16) {
        self.process(id).kill();
    }

    /// Connects to a replica, waiting until it accepts.
    pub(crate) fn client(&self, id: u16) -> Client {
        wait_for("a connection", || Client::connect(("127.0.0.1", self.port(id)), PATIENCE).ok())
    }

    /// Returns a field of `INFO paxos`, or `None` if the replica does not answer.
    pub(crate) fn info(&self, id: u16, name: &str) -> Option<String> {
        self.info_of("paxos", id, name)
    }

    /// Returns a field of an `INFO` section.
    pub(crate) fn info_of(&self, section: &str, id: u16, name: &str) -> Option<String> {
        let address = ("127.0.0.1", self.port(id));
        let mut client = Client::connect(address, PATIENCE).ok()?;
        let Answer::Bulk(text) = client.say(&format!("INFO {section}")).ok()? else {
            return None;
        };
        let text = String::from_utf8(text).unwrap();
        let start = format!("{name}:");
        let line = text.lines().find_map(|line| line.strip_prefix(&start));
        Some(line.unwrap_or_else(|| panic!("no {name} in {text}")).to_owned())
    }

    /// Waits until a replica reports that it is the leader.
    pub(crate) fn leader(&self) -> u16 {
        wait_for("a leader", || {
            self.ids().find(|&id| self.info(id, "role").as_deref() == Some("leader"))
        })
    }

    /// Waits until all replicas have the same state hash at the same slot.
    pub(crate) fn wait_until_equal(&self) {
        wait_for("equal state hashes at one slot", || {
            let images = self.ids().map(|id| {
                let before = self.info(id, "applied")?;
                let hash = self.info(id, "state_hash")?;
                (self.info(id, "applied")? == before).then_some((before, hash))
            });
            let images = images.collect::<Option<Vec<_>>>()?;
            images.iter().all(|image| *image == images[0]).then_some(())
        });
    }
}

/// Replaces text in a file, and panics if it is missing.
pub(crate) fn edit(file: &Path, from: &str, to: &str) {
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(from), "{from} in {text}");
    fs::write(file, text.replace(from, to)).unwrap();
}

/// Returns the `nth` quoted value of `key` in a replica's config.
pub(crate) fn setting(home: &Path, key: &str, nth: usize) -> String {
    let text = fs::read_to_string(home.join("config.toml")).unwrap();
    let start = format!("{key} = \"");
    let mut lines = text.lines().filter_map(|line| line.strip_prefix(&start));
    lines.nth(nth).unwrap().trim_end_matches('"').to_owned()
}

/// Copies a directory recursively, skipping sockets.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else if entry.file_type().unwrap().is_file() {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
