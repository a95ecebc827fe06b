//! The flags of `shard-store` processes, and checks of their replies.

use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use resp_client::{Client, Reply};
use testkit::Servers;

pub(crate) const READY: &str = "shard-store: ready";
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

/// Returns the whole HTTP response.
pub(crate) fn http(port: u16, method: &str, path: &str) -> String {
    let request = format!("{method} {path} HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n");
    testkit::http::exchange(([127, 0, 0, 1], port).into(), &request, TIMEOUT).unwrap()
}

/// The founders of a cluster, numbered from 1.
pub(crate) struct Cluster {
    pub(crate) hosts: Servers<u16>,
    size: u16,
    _turn: MutexGuard<'static, ()>,
}

impl Cluster {
    /// Waits for the test's turn, and starts no host.
    pub(crate) fn new(size: u16) -> Self {
        Self { hosts: Servers::new(1..size + 1), size, _turn: turn() }
    }

    pub(crate) fn started(size: u16) -> Self {
        let mut cluster = Self::new(size);
        cluster.start_all(&[]);
        cluster
    }

    pub(crate) fn command(&self, host: u16) -> Command {
        let mut command = program();
        command.env("PAXOS_SECRET", SECRET).args(["run", "--clock-bound", "1ms"]);
        command.arg("--dir").arg(self.hosts.dir(host));
        command.args(["--clients", &self.hosts.client_address(host).to_string()]);
        command.args(["--listen", &self.hosts.peer_address(host).to_string()]);
        command.args(["--peers", &self.hosts.peer_list(1..=self.size)]);
        command.args(["--status", &self.hosts.status_address(host).to_string()]);
        command
    }

    /// Kills a host if it runs, and starts it without waiting.
    pub(crate) fn start(&mut self, host: u16, flags: &[&str]) {
        self.hosts.start(host, self.command(host).args(flags));
    }

    /// Starts each host, and waits until all are ready.
    pub(crate) fn start_all(&mut self, flags: &[&str]) {
        (1..=self.size).for_each(|host| self.start(host, flags));
        self.hosts.wait_until_ready(READY);
    }

    pub(crate) fn client(&self, host: u16) -> Client {
        connect(self.hosts.client_address(host).port())
    }

    pub(crate) fn page(&self, host: u16, path: &str) -> String {
        http(self.hosts.status_address(host).port(), "GET", path)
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
