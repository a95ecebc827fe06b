//! Directories as services have them: volumes in a closed parent, owned by another user than the
//! administrator. When the tests do not run as root, both roles are played by the current user.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;
use testkit::{PATIENCE, Process, wait_for};

use crate::support::client::{Answer, Client};
use crate::support::cluster::{Cluster, binary, free_base_port, paxosctl_binary, start_kv};

const YES: &str = "--yes-lose-what-only-others-have";
const NOBODY: u32 = 65534;

/// A scratch directory with copies of the programs that the service's user can run.
struct Host {
    scratch: TempDir,
    service: u32,
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

impl Host {
    fn new() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let mut copy = testkit::command("cp");
        assert!(
            copy.arg(binary())
                .arg(paxosctl_binary())
                .arg(scratch.path())
                .status()
                .unwrap()
                .success()
        );
        for name in ["", "kv", "paxosctl"] {
            set_mode(&scratch.path().join(name), 0o755);
        }
        let own = fs::metadata(scratch.path()).unwrap().uid();
        Self { scratch, service: if own == 0 { NOBODY } else { own } }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// Creates a directory of the service with an unreadable `lost+found`.
    fn volume(&self, name: &str) {
        fs::create_dir_all(self.path(name).join("lost+found")).unwrap();
        set_mode(&self.path(name).join("lost+found"), 0o000);
        chown(self.path(name), Some(self.service), None).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = testkit::command(self.path(words.next().unwrap()));
        command.args(words).current_dir(self.scratch.path());
        command
    }

    fn as_service(&self, line: &str) -> Output {
        self.command(line).uid(self.service).output().unwrap()
    }

    fn assert_private_to_service(&self, dir: &Path) {
        for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
            let path = entry.path();
            let found = entry.metadata().unwrap();
            if entry.file_name() != "lost+found" {
                assert_eq!(
                    (found.uid(), found.mode() & 0o077),
                    (self.service, 0),
                    "{}",
                    path.display()
                );
                if found.is_dir() {
                    self.assert_private_to_service(&path);
                }
            }
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _opened =
            testkit::command("chmod").args(["-R", "u+rwX"]).arg(self.scratch.path()).status();
    }
}

#[track_caller]
fn succeeds(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

/// Serves a single replica for one `INCR`, and returns the new count.
fn increment(home: &Path, base_port: u16) -> Answer {
    let mut process = start_kv(&["serve", home.to_str().unwrap()]);
    let address = ("127.0.0.1", base_port + 1);
    let mut client = wait_for("a connection", || Client::connect(address, PATIENCE).ok());
    wait_for("a leader", || (client.say("SET ready 1").unwrap() == Answer::ok()).then_some(()));
    client.say("INCR n").unwrap();
    let count = client.say("GET n").unwrap();
    process.stop();
    count
}

fn count(number: u8) -> Answer {
    Answer::Bulk(number.to_string().into_bytes())
}

#[test]
fn init_and_join_accept_a_volume_in_a_closed_parent() {
    let host = Host::new();
    let cluster = Cluster::served(1);
    cluster.leader();
    let members = host.command("paxosctl members --json").arg(cluster.home(1)).output().unwrap();
    fs::write(host.path("members.json"), members.stdout).unwrap();
    set_mode(&host.path("members.json"), 0o644);
    host.volume("mnt/a");
    host.volume("mnt/b");
    set_mode(&host.path("mnt"), 0o111);
    succeeds(&host.as_service("kv init mnt/a --replicas 2"));
    succeeds(&host.as_service("kv join mnt/b --of members.json --replica 2 --listen 127.0.0.1:9"));
    for (volume, home) in [("mnt/a", "mnt/a/2"), ("mnt/b", "mnt/b")] {
        host.assert_private_to_service(&host.path(volume));
        succeeds(&host.as_service(&format!("paxosctl log inspect {home}")));
    }
}

#[test]
fn offline_tools_of_an_administrator_leave_everything_to_the_service() {
    let host = Host::new();
    let port = free_base_port();
    let as_admin = |line: &str| succeeds(&host.command(line).output().unwrap());
    host.volume("srv");
    as_admin(&format!("kv init srv/c --replicas 1 --base-port {port}"));
    assert_eq!(increment(&host.path("srv/c/1"), port), count(1));
    fs::remove_file(host.path("srv/c/1/data/LOCK")).unwrap();
    as_admin("paxosctl log inspect srv/c/1");
    for leftover in ["srv/.backup.unfinished", "srv/c/1/config.toml.unfinished"] {
        fs::write(host.path(leftover), "left by a crash").unwrap();
        set_mode(&host.path(leftover), 0o666);
    }
    as_admin("paxosctl export srv/c/1 srv/backup");
    as_admin(&format!("paxosctl recover srv/c/1 {YES}"));
    as_admin("kv adopt srv/c/1");
    as_admin(&format!("kv init srv/new --replicas 1 --base-port {port} --from srv/backup"));
    host.assert_private_to_service(&host.path("srv"));
    for home in ["srv/c/1", "srv/new/1"] {
        succeeds(&host.as_service(&format!("paxosctl log inspect {home}")));
        assert_eq!(increment(&host.path(home), port), count(2));
    }
}

#[test]
fn recovery_in_a_closed_parent_works_in_place_and_resumes_after_every_step() {
    let host = Host::new();
    let port = free_base_port();
    host.volume("srv");
    succeeds(&host.as_service(&format!("kv init srv/c --replicas 1 --base-port {port}")));
    let home = host.path("srv/c/1");
    let data = host.path("srv/c/1/data");
    assert_eq!(increment(&home, port), count(1));
    let old = crate::support::cluster::setting(&home, "cluster", 0);
    set_mode(&home, 0o500);
    let recover = format!("paxosctl recover srv/c/1 {YES}");
    succeeds(&host.as_service(&recover));
    let kept = format!("of-cluster-{old}");
    let partial = format!("of-cluster-{old}.partial");
    let names = ["META", "META.tmp", "wal"];
    let mut steps = names.map(|name| (name.to_owned(), format!("{partial}/{name}"))).to_vec();
    steps.push((partial, kept.clone()));
    steps.extend(
        ["META.tmp", "wal", "META"].map(|name| (format!(".recovering/{name}"), name.into())),
    );
    for done in 1..steps.len() {
        fs::create_dir(data.join(".recovering")).unwrap();
        chown(data.join(".recovering"), Some(host.service), None).unwrap();
        for (from, to) in steps[done..].iter().rev() {
            fs::rename(data.join(to), data.join(from)).unwrap();
        }
        assert!(!host.as_service("kv serve srv/c/1").status.success(), "after step {done}");
        succeeds(&host.as_service(&recover));
        let inspected = host.as_service(&format!("paxosctl log inspect srv/c/1/data/{kept}"));
        assert!(String::from_utf8_lossy(&inspected.stdout).contains(&old), "{inspected:?}");
    }
    set_mode(&home, 0o700);
    succeeds(&host.as_service("kv adopt srv/c/1"));
    assert_ne!(crate::support::cluster::setting(&home, "cluster", 0), old);
    assert_eq!(increment(&home, port), count(2));
}

#[test]
fn leftovers_named_by_this_process_id_block_neither_init_nor_the_admin_socket() {
    let scratch = tempfile::tempdir().unwrap();
    let shell = |script: &str| {
        let mut command = testkit::command("sh");
        command.args(["-c", script]).arg(binary()).current_dir(scratch.path());
        command
    };
    let port = free_base_port();
    let init =
        format!("mkdir .c.unfinished-$$; exec \"$0\" init c --replicas 1 --base-port {port}");
    succeeds(&shell(&init).output().unwrap());
    let serve = "mkdir c/1/.$$-0 c/1/.$$-1; exec \"$0\" serve c/1 --admin c/1/s >/dev/null";
    let mut child = Process::spawn(&mut shell(serve));
    let socket = scratch.path().join("c/1/s");
    wait_for("a socket or an exit", || (socket.exists() || child.has_exited()).then_some(()));
    child.kill();
    assert!(socket.exists());
}
