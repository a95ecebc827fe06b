//! Starts and stops `shard-store` processes, and checks their replies.

use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use resp_client::{Client, Reply};
use tempfile::TempDir;
use testkit::Process;

const TIMEOUT: Duration = Duration::from_secs(120);
const SECRET: &str = "3f9c1e7ab2d84c56e01f7b93a6d2c8e45b1f0a97d3c6e284";

/// Makes tests take turns: a request that a loaded machine delays has an unknown outcome.
pub(crate) fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn wait_for<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    testkit::wait_for_within(TIMEOUT, what, poll)
}

/// Returns a base port whose next 23 ports are free.
pub(crate) fn free_base_port() -> u16 {
    testkit::free_ports(23) - 1
}

pub(crate) fn program() -> Command {
    testkit::command(env!("CARGO_BIN_EXE_shard-store"))
}

pub(crate) fn connect(port: u16) -> Client {
    Client::connect(("127.0.0.1", port), TIMEOUT).unwrap()
}

/// Starts host `number` of `founders`, with the ports that the demo would give it.
pub(crate) fn start_host(dir: &Path, base: u16, number: u16, founders: u16) -> Process {
    Process::spawn(&mut host_command(dir, base, number, founders))
}

/// Returns the command that [`start_host`] starts.
pub(crate) fn host_command(dir: &Path, base: u16, number: u16, founders: u16) -> Command {
    let address = |port| format!("127.0.0.1:{}", base + port);
    let peers: Vec<_> = (1..=founders).map(|host| address(20 + host)).collect();
    let mut command = program();
    command.env("PAXOS_SECRET", SECRET).args(["run", "--clock-bound", "1ms"]);
    command.arg("--dir").arg(dir.join(number.to_string()));
    command.args(["--clients", &address(number), "--listen", &address(20 + number)]);
    command.args(["--peers", &peers.join(","), "--status", &address(10 + number)]);
    command
}

pub(crate) fn wait_until_ready(host: &mut Process) {
    wait_for("the ready line", || {
        assert!(!host.has_exited(), "the host exited before it was ready");
        host.output().contains("shard-store: ready").then_some(())
    });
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
        let mut process = start_host(dir.path(), base, 1, 1);
        wait_until_ready(&mut process);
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
