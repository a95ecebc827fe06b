//! The flags of `kv` processes, and clients that observe them.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::OnceLock;

use testkit::{PATIENCE, Process, Servers, cargo_build, wait_for};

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
        cargo.args(["--bin", "paxosctl"]);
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
    pub(crate) servers: Servers<u16>,
    /// The highest id, which is at most nine.
    pub(crate) replicas: u16,
    /// Whether the replicas use `kv serve` instead of `kv run`.
    is_laid_out: bool,
    /// The `PAXOS_*` variables of each later start.
    pub(crate) settings: Vec<(&'static str, &'static str)>,
}

impl Cluster {
    /// Returns a cluster of `kv run`, and starts no replica.
    pub(crate) fn new(replicas: u16) -> Self {
        let servers = Servers::new(1..10).with_dir_prefix("c/");
        Self { servers, replicas, is_laid_out: false, settings: Vec::new() }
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
            &cluster.port(0).to_string(),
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
        1..=self.replicas
    }

    /// Returns a replica's directory.
    pub(crate) fn home(&self, id: u16) -> PathBuf {
        self.servers.dir(id)
    }

    /// Returns a scratch directory outside the replicas' directories.
    pub(crate) fn scratch(&self) -> &Path {
        self.servers.root()
    }

    pub(crate) fn port(&self, id: u16) -> u16 {
        self.servers.client_address(1).port() - 1 + id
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
            kv.args(["run", "--dir"]).arg(self.home(id)).env("PAXOS_SECRET", SECRET);
            kv.args(["--listen", &self.servers.peer_address(id).to_string()]);
            kv.args(["--peers", &self.servers.peer_list(self.ids())]);
            kv.args(["--clients", &self.servers.client_address(id).to_string()]);
        }

        self.servers.start(id, kv.args(more).envs(self.settings.iter().copied()));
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
