//! Starts and stops `shard-store` processes, and checks their replies.

use std::fs::{self, File};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use resp_client::{Client, Reply};
use tempfile::{NamedTempFile, TempDir};

const TIMEOUT: Duration = Duration::from_secs(120);
const SECRET: &str = "3f9c1e7ab2d84c56e01f7b93a6d2c8e45b1f0a97d3c6e284";

/// Makes tests take turns: a request that a loaded machine delays has an unknown outcome.
pub(crate) fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(20));
    }
}

/// Returns a base port whose next 23 ports are free and below the ephemeral range.
pub(crate) fn free_base_port() -> u16 {
    static STEP: AtomicU16 = AtomicU16::new(0);
    let is_free = |port| {
        let address = ("127.0.0.1", port);
        TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
    };
    wait_for("free ports", || {
        let block =
            ((std::process::id() % 160) as u16 + STEP.fetch_add(1, Ordering::Relaxed)) % 160;
        Some(26_000 + block * 25).filter(|base| (base + 1..=base + 23).all(is_free))
    })
}

pub(crate) fn program() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_shard-store"));
    command.env_clear();
    command
}

pub(crate) fn connect(port: u16) -> Client {
    Client::connect(("127.0.0.1", port), TIMEOUT).unwrap()
}

/// A process that is killed when it is dropped.
pub(crate) struct Process {
    child: Child,
    output: NamedTempFile,
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let output = NamedTempFile::new().unwrap();
        let file = || File::options().append(true).open(output.path()).unwrap();
        Self { child: command.stdout(file()).stderr(file()).spawn().unwrap(), output }
    }

    /// Starts host `number` of `founders`, with the ports that the demo would give it.
    pub(crate) fn run(dir: &Path, base: u16, number: u16, founders: u16) -> Self {
        Self::spawn(&mut Self::command(dir, base, number, founders))
    }

    /// Returns the command that [`Process::run`] starts.
    pub(crate) fn command(dir: &Path, base: u16, number: u16, founders: u16) -> Command {
        let address = |port| format!("127.0.0.1:{}", base + port);
        let peers: Vec<_> = (1..=founders).map(|host| address(20 + host)).collect();
        let mut command = program();
        command.env("PAXOS_SECRET", SECRET).args(["run", "--clock-bound", "1ms"]);
        command.arg("--dir").arg(dir.join(number.to_string()));
        command.args(["--clients", &address(number), "--listen", &address(20 + number)]);
        command.args(["--peers", &peers.join(","), "--status", &address(10 + number)]);
        command
    }

    pub(crate) fn output(&self) -> String {
        fs::read_to_string(self.output.path()).unwrap()
    }

    pub(crate) fn wait_until_ready(&mut self) {
        wait_for("the ready line", || {
            assert!(self.child.try_wait().unwrap().is_none(), "{}", self.output());
            self.output().contains("shard-store: ready").then_some(())
        });
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        wait_for("the exit", || self.child.try_wait().unwrap())
    }

    pub(crate) fn terminate(&mut self) -> ExitStatus {
        let kill = format!("kill -TERM {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        self.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

/// A ready cluster of one host, which holds all shards.
pub(crate) struct Single {
    port: u16,
    _process: Process,
    _dir: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Single {
    pub(crate) fn start() -> Self {
        let (turn, dir, base) = (turn(), TempDir::new().unwrap(), free_base_port());
        let mut process = Process::run(dir.path(), base, 1, 1);
        process.wait_until_ready();
        Self { port: base + 1, _process: process, _dir: dir, _turn: turn }
    }

    pub(crate) fn client(&self) -> Client {
        connect(self.port)
    }
}

/// Renders a reply on one line. An error is rendered as its first word.
pub(crate) fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Verbatim(text) => text.clone(),
        Reply::Error(_) => format!("-{}", reply.error_word()),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(bytes) => format!("'{}'", bytes.escape_ascii()),
        Reply::Nil | Reply::Null => "nil".into(),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" "))
        }
        Reply::Map(_) => "map".into(),
    }
}

/// Splits each line of a script at ` => ` into a request and its [`shown`] reply.
fn lines(script: &str) -> impl Iterator<Item = (&str, &str)> {
    script.trim().lines().map(|line| line.trim().split_once(" => ").unwrap())
}

/// Sends a script's requests one at a time, and checks the replies.
#[track_caller]
pub(crate) fn check(client: &mut Client, script: &str) {
    for (request, expected) in lines(script) {
        let reply = client.say(request).unwrap();
        assert_eq!(shown(&reply), expected, "{request}: {reply:?}");
    }
}

/// Sends a script's requests in one write, and checks the replies.
#[track_caller]
pub(crate) fn check_pipelined(client: &mut Client, script: &str) {
    let encode =
        |(request, _): (&str, _)| resp_client::encode(&request.split(' ').collect::<Vec<_>>());
    client.send_raw(&lines(script).flat_map(encode).collect::<Vec<_>>()).unwrap();
    for (request, expected) in lines(script) {
        let reply = client.receive().unwrap();
        assert_eq!(shown(&reply), expected, "{request}: {reply:?}");
    }
}
