//! Helpers that start, observe and kill `kv` processes.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::OnceLock;

use tempfile::TempDir;
use testkit::{PATIENCE, Process, cargo_build, wait_for};

use crate::run::SECRET;
use crate::support::client::{Answer, Client};

/// Returns the path of the `kv` executable.
pub(crate) fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_kv"))
}

/// Returns the path of `paxosctl`, which belongs to another package.
pub(crate) fn paxosctl_binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        let profile = binary().parent().unwrap();
        let mut cargo = cargo_build(profile);
        // With an example, cargo selects the tests' features, and builds no library again.
        cargo.args(["--bin", "paxosctl", "--example", "kv"]);
        assert!(cargo.status().unwrap().success());
        profile.join("paxosctl")
    })
}

/// Runs `kv` to completion.
pub(crate) fn run<A: AsRef<OsStr>>(arguments: &[A]) -> Output {
    testkit::command(binary()).args(arguments).output().unwrap()
}

/// Returns a base port with free ports for nine replicas, not shared with another test.
pub(crate) fn free_base_port() -> u16 {
    testkit::free_ports(9) - 1
}

/// Starts `kv`, and collects its output.
pub(crate) fn start_kv<A: AsRef<OsStr>>(arguments: &[A]) -> Process {
    Process::spawn(testkit::command(binary()).args(arguments))
}

/// A cluster's directories and the replicas that are running.
#[derive(Debug)]
pub(crate) struct Cluster {
    scratch: TempDir,
    base_port: u16,
    /// Whether the replicas use `kv serve` instead of `kv run`.
    is_laid_out: bool,
    /// The `PAXOS_*` variables of each later start.
    pub(crate) settings: Vec<(&'static str, &'static str)>,
    /// Replica i's process is at index i - 1.
    pub(crate) processes: Vec<Option<Process>>,
}

impl Cluster {
    /// Reserves the ports of a cluster of `kv run`.
    pub(crate) fn new(replicas: u16) -> Self {
        Self {
            scratch: tempfile::tempdir().unwrap(),
            base_port: free_base_port(),
            is_laid_out: false,
            settings: Vec::new(),
            processes: (0..replicas).map(|_| None).collect(),
        }
    }

    /// Starts a cluster of `kv run`, and waits until it is founded.
    pub(crate) fn started(replicas: u16) -> Self {
        let mut cluster = Self::new(replicas);
        cluster.ids().for_each(|id| cluster.start(id));
        for id in cluster.ids() {
            assert_eq!(wait_for("a replica", || cluster.info(id, "replica_id")), id.to_string());
        }
        cluster.leader();
        cluster
    }

    /// Creates a cluster with `kv init`, for the tests of `kv serve` and its files.
    pub(crate) fn laid_out(replicas: u16) -> Self {
        let cluster = Self { is_laid_out: true, ..Self::new(replicas) };
        let output = run(&[
            "init",
            cluster.scratch().join("c").to_str().unwrap(),
            "--replicas",
            &replicas.to_string(),
            "--base-port",
            &cluster.base_port.to_string(),
        ]);
        assert!(output.status.success(), "{output:?}");
        cluster
    }

    /// Like [`Cluster::laid_out`], and starts all replicas.
    pub(crate) fn served(replicas: u16) -> Self {
        let mut cluster = Self::laid_out(replicas);
        cluster.ids().for_each(|id| cluster.start(id));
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
        let mut kv = testkit::command(binary());
        if self.is_laid_out {
            kv.arg("serve").arg(self.home(id));
        } else {
            let peer = |id| format!("127.0.0.1:{}", self.port(id) + testkit::PEER_PORT_OFFSET);
            let peers: Vec<_> = self.ids().map(peer).collect();
            kv.args(["run", "--dir"]).arg(self.home(id)).env("PAXOS_SECRET", SECRET);
            kv.args(["--listen", &peer(id), "--peers", &peers.join(",")]);
            kv.args(["--clients", &format!("127.0.0.1:{}", self.port(id))]);
        }

        let process = Process::spawn(kv.args(more).envs(self.settings.iter().copied()));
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
        // A node of `kv run` answers before it has a replica.
        if text.is_empty() || text.contains("role:waiting") {
            return None;
        }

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
