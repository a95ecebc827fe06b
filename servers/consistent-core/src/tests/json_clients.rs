//! Programs that use only the JSON gateway: Patroni and etcd3gw.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use serde_json::json;
use testkit::Process;

use super::http::{base64, call, program, request, run, text, wait_until};
use super::{Core, MEMBERS, free_ports};

/// Postgres refuses to run as root.
const NOBODY: u32 = 65_534;

/// Returns the directory of Postgres's programs, as Debian installs them.
fn postgres_programs() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let found =
        versions.map(|entry| entry.path().join("bin")).find(|bin| bin.join("initdb").exists());
    found.expect("PostgreSQL is installed in /usr/lib/postgresql")
}

/// Patroni with its Postgres server. Dropping it kills both, so it cannot release its lease.
struct Patroni {
    process: Option<Process>,
    /// The port of its REST API. Postgres has the next one.
    port: u16,
    programs: PathBuf,
    dir: tempfile::TempDir,
}

impl Patroni {
    fn start(name: &str, core: &Core, programs: &Path) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = free_ports(2);
        let address = |port| format!("127.0.0.1:{port}");
        let config = json!({
            "scope": "db",
            "name": name,
            "restapi": { "listen": address(port), "connect_address": address(port) },
            "etcd3": { "hosts": (0..MEMBERS).map(|at| address(core.port + at)).collect::<Vec<_>>() },
            "bootstrap": {
                "dcs": { "ttl": 20, "loop_wait": 1, "retry_timeout": 9 },
                "initdb": ["no-sync"],
            },
            "postgresql": {
                "listen": address(port + 1),
                "connect_address": address(port + 1),
                "bin_dir": programs,
                "data_dir": dir.path().join("data"),
                "pgpass": dir.path().join("pgpass"),
                "authentication": {
                    "superuser": { "username": "postgres" },
                    "replication": { "username": "replicator" },
                },
                "basebackup": ["no-sync", { "checkpoint": "fast" }],
                "parameters": { "unix_socket_directories": "", "fsync": "off" },
            },
            "watchdog": { "mode": "off" },
        });
        // JSON is valid YAML.
        fs::write(dir.path().join("patroni.yml"), config.to_string()).unwrap();

        let mut command = program("patroni");
        if fs::metadata(dir.path()).unwrap().uid() == 0 {
            chown(dir.path(), Some(NOBODY), Some(NOBODY)).unwrap();
            command.uid(NOBODY).gid(NOBODY);
        }
        command.arg("patroni.yml").current_dir(dir.path()).env("HOME", dir.path());
        let process = Some(Process::spawn(&mut command));
        Self { process, port, programs: programs.to_owned(), dir }
    }

    async fn has_role(&self, role: &str) -> bool {
        matches!(text(self.port, request("GET", &format!("/{role}"), "")).await, Some((200, _)))
    }

    /// Returns the output of a statement, or `None` if it fails.
    fn sql(&self, statement: &str) -> Option<String> {
        let mut psql = testkit::command(self.programs.join("psql"));
        psql.args(["-XAt", "-h", "127.0.0.1", "-U", "postgres", "-c", statement, "-p"]);
        let output = psql.arg((self.port + 1).to_string()).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        self.process = None;
        let pid_file = fs::read_to_string(self.dir.path().join("data/postmaster.pid"));
        if let Some(Ok(server)) = pid_file.unwrap_or_default().lines().next().map(str::parse) {
            let _stopped = testkit::send_signal(server, "QUIT");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs Patroni and PostgreSQL"]
async fn patroni_elects_a_primary_and_fails_over() {
    let programs = postgres_programs();
    let mut core = Core::start(MEMBERS).await;
    core.client(0).await.put("k", "v").await.unwrap();
    let first = Patroni::start("first", &core, &programs);
    wait_until("a primary", async || first.has_role("primary").await).await;
    let second = Patroni::start("second", &core, &programs);
    first.sql("create table t as select 1 as n").unwrap();
    wait_until("replication", async || second.sql("select n from t").is_some()).await;
    wait_until("a replica", async || second.has_role("replica").await).await;

    // The store's leader and the primary fail together.
    let status = call(core.port, "maintenance/status", json!({})).await;
    let leader = status["leader"].as_str().unwrap().parse::<u16>().unwrap() - 1;
    core.replicas.remove(leader.into()).shutdown().await;
    drop(first);
    wait_until("the failover", async || second.has_role("primary").await).await;
    wait_until("a write", async || second.sql("insert into t values (2)").is_some()).await;
    assert_eq!(second.sql("select sum(n) from t").unwrap(), "3\n");
    let key = json!({ "key": base64("/service/db/leader") });
    let holder = call(core.port + (leader + 1) % MEMBERS, "kv/range", key).await;
    assert_eq!(holder["kvs"][0]["value"], base64("second"));
    drop(second);
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs the Python package etcd3gw"]
async fn etcd3gw_uses_keys_leases_locks_and_watches() {
    const SCRIPT: &str = "
import etcd3gw, sys
c = etcd3gw.client('127.0.0.1', int(sys.argv[1]), timeout=30)
lease = c.lease(600)
print(c.create('a/1', 'x', lease), c.create('a/1', 'y'), c.replace('a/1', 'y', 'z'), c.get('a/1'))
print(lease.refresh(), lease.keys(), len(c.get_prefix('a/', sort_order='descend')), len(c.members()))
with c.lock('m', 600) as lock:
    print(lock.is_acquired(), c.lock('m', 600).acquire())
events, cancel = c.watch_prefix('a/', start_revision=1)
lease.revoke()
print(next(events)['kv']['value'], next(events)['type'])
cancel()
";

    let mut python = program("python3");
    let core = Core::start(MEMBERS).await;
    core.client(0).await.put("k", "v").await.unwrap();

    let output = run(python.args(["-c", SCRIPT, &core.port.to_string()]));
    assert_eq!(output, "True False False [b'x']\n600 [b'a/1'] 1 3\nTrue False\nb'x' DELETE\n");
    core.end().await;
}
