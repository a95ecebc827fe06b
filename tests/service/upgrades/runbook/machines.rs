//! The runbook's three machines. Each is a directory and a process, and this module is their systemd.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::{env, fs};

use paxos::Settings;
use testkit::{PATIENCE, Servers, retry_within, wait_for_within};

use super::{Kind, RELEASE};

const MACHINES: [usize; 3] = [1, 2, 3];
const SECRET: &str = "the secret of the runbook's tests";

pub(super) struct Machines {
    kind: Kind,
    servers: Servers,
    /// What `systemctl edit` has added to each machine's unit.
    variables: BTreeMap<(usize, String), String>,
    /// What the first `backup` printed.
    backup_url: Option<String>,
    snapshot_slot: u64,
}

impl Machines {
    /// Starts a cluster with the release `old`, and provides `shop-v1` and `shop-v2`.
    pub(super) fn start(kind: Kind, old: u32, new: u32) -> Self {
        let servers = Servers::new(1..4).with_dir_prefix("shop");
        let variables = BTreeMap::new();
        let mut machines = Self { kind, servers, variables, backup_url: None, snapshot_slot: 0 };
        machines.write_program("shop-v1", old);
        machines.write_program("shop-v2", new);
        fs::create_dir(machines.servers.root().join("backups")).unwrap();

        for machine in MACHINES {
            fs::create_dir(machines.servers.dir(machine)).unwrap();
            machines.type_line(machine, "install shop-v1 /usr/local/bin/shop", "");
            machines.type_line(machine, "systemctl start --no-block shop", "");
        }
        machines.await_health();
        machines
    }

    fn write_program(&self, name: &str, release: u32) {
        let (_, module) = module_path!().split_once("::").unwrap();
        let entry = module.replace("::machines", "::node_process");
        let kind = self.kind;
        let script =
            format!("{RELEASE}='{kind:?} {release}' exec \"$1\" --ignored --exact {entry}");
        fs::write(self.servers.root().join(name), script).unwrap();
    }

    pub(super) fn client_settings(&self) -> Settings {
        let peers = MACHINES.map(|machine| self.servers.peer_address(machine).to_string());
        Settings::new(
            self.servers.root().join("client"),
            peers,
            SECRET.parse::<paxos::Secret>().unwrap(),
        )
    }

    /// Waits until all members are ready, and checks that none has differed or panicked.
    pub(super) fn await_health(&mut self) {
        let is_ready = |output: &str| output.contains("all 3 members are ready");
        let health = self.repeat(1, "paxosctl health --cluster /var/lib/shop/node", is_ready);
        assert!(!health.contains("divergence_alarm"), "{health}");
        assert_eq!(self.servers.panics(), []);
    }

    pub(super) fn type_lines(&mut self, machine: usize, lines: &[(&str, &str)]) {
        for (line, comment) in lines {
            self.type_line(machine, line, comment);
        }
    }

    /// Types one line of the page, and does what its comment says.
    #[allow(clippy::print_stderr, reason = "the commands explain a failure")]
    fn type_line(&mut self, machine: usize, line: &str, comment: &str) {
        eprintln!("shop{machine}: {line}");
        match (line, comment) {
            ("systemctl stop shop", "") => self.servers.remove(machine).unwrap().stop(),
            ("systemctl start shop", "") => self.start_unit(machine),
            ("systemctl start --no-block shop", "") => drop(self.spawn_unit(machine)),
            ("systemctl edit shop", _) => self.edit_unit(machine, comment),
            (_, "only on tables") if self.kind == Kind::App => {}
            _ if line.starts_with("paxosctl ") => self.type_paxosctl(machine, line, comment),
            (_, "") => drop(self.run(machine, line).unwrap()),
            _ => panic!("cannot follow `{comment}`"),
        }
    }

    fn type_paxosctl(&mut self, machine: usize, line: &str, comment: &str) {
        let address = self.servers.peer_address(machine).to_string();
        let snapshot_slot = self.snapshot_slot;
        let is_done = |output: &str| match comment {
            "" | "only on tables" | "repeat until it succeeds" => true,
            "repeat while it names a migration" => !output.contains("migrat"),
            "repeat until this node is 0 behind" => behind(output, &address) == Some("0"),
            "repeat until it prints the snapshot's slot, or a later one" => {
                slot_in(output) >= snapshot_slot
            }
            _ => match comment.strip_prefix("repeat until it prints \"") {
                Some(text) => output.contains(text.trim_end_matches('"')),
                None => panic!("cannot follow `{comment}`"),
            },
        };
        let output = self.repeat(machine, line, is_done);

        if line.starts_with("paxosctl snapshot ") {
            self.snapshot_slot = slot_in(&output);
        } else if line.starts_with("paxosctl backup ") {
            let url = output.split_whitespace().find(|word| word.contains("://"));
            self.backup_url.get_or_insert(url.expect("`backup` prints a URL").to_owned());
        }
    }

    /// Also repeats a command that fails, as any may on a loaded machine. The page says to go on only
    /// when it has succeeded.
    fn repeat(&mut self, machine: usize, line: &str, is_done: impl Fn(&str) -> bool) -> String {
        let outcome = retry_within(2 * PATIENCE, || {
            assert_eq!(self.servers.exits(), [], "a node has stopped by itself");
            let output = self.run(machine, line)?;
            if is_done(&output) { Ok(output) } else { Err(output) }
        });
        outcome.unwrap_or_else(|output| panic!("`{line}` on shop{machine}: {output}"))
    }

    /// Returns the standard output of a command that succeeds, and otherwise all output.
    fn run(&self, machine: usize, line: &str) -> Result<String, String> {
        let root = self.servers.root();
        let owner = fs::metadata(root).unwrap();
        let line =
            line.replace("-o shop -g shop", &format!("-o {} -g {}", owner.uid(), owner.gid()));
        let mut words = line.split(' ');
        let program = match words.next().unwrap() {
            "paxosctl" => env!("CARGO_BIN_EXE_paxosctl"),
            tool @ ("install" | "mv") => tool,
            other => panic!("the machines have no `{other}`"),
        };

        let mut command = testkit::command(program);
        command.args(words.map(|word| self.translate(machine, word))).current_dir(root);
        let output = command.output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        if output.status.success() {
            Ok(stdout)
        } else {
            Err(stdout + &String::from_utf8_lossy(&output.stderr))
        }
    }

    /// Replaces the page's paths and addresses with those of this test.
    fn translate(&self, machine: usize, word: &str) -> PathBuf {
        let dir = self.servers.dir(machine);
        match word {
            "/var/lib/shop/node" => dir.join("node"),
            "/var/lib/shop/node.old" => dir.join("node.old"),
            "/usr/local/bin/shop" => dir.join("shop"),
            "/mnt/backups" => self.servers.root().join("backups"),
            "shop1:7101" => self.servers.peer_address(1).to_string().into(),
            "URL" => self.backup_url.as_ref().expect("a backup was taken").into(),
            _ if word.contains(['/', ':']) => panic!("`{word}` is outside the test"),
            _ => word.into(),
        }
    }

    fn edit_unit(&mut self, machine: usize, comment: &str) {
        let (action, variable) = comment.split_once(": Environment=").unwrap();
        let (name, value) = variable.split_once('=').unwrap();
        let key = (machine, name.to_owned());
        match action {
            "under [Service], add" => assert_eq!(self.variables.insert(key, value.into()), None),
            "remove" => assert_eq!(self.variables.remove(&key).as_deref(), Some(value)),
            _ => panic!("cannot follow `{comment}`"),
        }
    }

    /// Returns the socket on which the node reports that it is ready.
    fn spawn_unit(&mut self, machine: usize) -> UnixDatagram {
        assert!(!self.servers.is_started(machine), "shop{machine} still runs");
        let dir = self.servers.dir(machine);
        let _absent = fs::remove_file(dir.join("notify"));
        let socket = UnixDatagram::bind(dir.join("notify")).unwrap();
        let added = self.variables.iter().filter(|((owner, _), _)| *owner == machine);

        let mut command = testkit::command("sh");
        command
            .arg(dir.join("shop"))
            .arg(env::current_exe().unwrap())
            .env("NOTIFY_SOCKET", dir.join("notify"))
            .env("PAXOS_DIR", dir.join("node"))
            .env("PAXOS_PEERS", self.servers.peer_list(MACHINES))
            .env("PAXOS_LISTEN", self.servers.peer_address(machine).to_string())
            .env("PAXOS_SECRET", SECRET)
            .envs(added.map(|((_, name), value)| (name, value)));
        self.servers.start_logged(machine, &mut command, &dir.join("log")).unwrap();
        socket
    }

    /// Waits until the node is ready, as systemd does for a unit with `Type=notify`.
    fn start_unit(&mut self, machine: usize) {
        let socket = self.spawn_unit(machine);
        socket.set_nonblocking(true).unwrap();

        let mut message = [0; 64];
        wait_for_within(2 * PATIENCE, "a ready node", || {
            assert_eq!(self.servers.exits(), [], "a node has stopped by itself");
            socket.recv(&mut message).ok()
        });
        assert!(message.starts_with(b"READY=1"), "the node stopped before it was ready");
    }
}

fn slot_in(output: &str) -> u64 {
    let (_, rest) = output.split_once("slot ").expect("the output names a slot");
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Returns the column `behind` of the member at `address`, in the output of `status`.
fn behind<'a>(status: &'a str, address: &str) -> Option<&'a str> {
    let column = status.lines().next()?.find("behind")?;
    let row = status.lines().find(|row| row.split(' ').any(|cell| cell == address))?;
    row.get(column..)?.split(' ').next()
}
