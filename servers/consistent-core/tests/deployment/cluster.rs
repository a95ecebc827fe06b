//! Up to three members on loopback, configured as kubeadm does it, and `etcdctl` for them.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use testkit::{Process, Servers, find_program, http};

use crate::pki;
use crate::process::{PATIENCE, command, ensure, output, until};

pub(crate) const CORE: &str = env!("CARGO_BIN_EXE_consistent-core");
/// The flags with which `etcdctl` and `consistent-core import` authenticate.
pub(crate) const CLIENT_TLS: &str = "--cacert=pki/etcd/ca.crt \
    --cert=pki/etcd/healthcheck-client.crt --key=pki/etcd/healthcheck-client.key";
const SERVER_TLS: &str = "--cert-file=pki/etcd/server.crt --key-file=pki/etcd/server.key \
    --client-cert-auth=true --trusted-ca-file=pki/etcd/ca.crt \
    --peer-cert-file=pki/etcd/peer.crt --peer-key-file=pki/etcd/peer.key \
    --peer-client-cert-auth=true --peer-trusted-ca-file=pki/etcd/ca.crt";

pub(crate) struct Cluster {
    /// The numbers above 2 only provide spare addresses.
    pub(crate) members: Servers<u16>,
    /// Flags that come before each member's own, which override them.
    pub(crate) flags: Vec<String>,
    /// The environment of the members.
    pub(crate) variables: Vec<(&'static str, &'static str)>,
    etcdctl: PathBuf,
}

impl Cluster {
    /// Returns a cluster with no running members.
    pub(crate) fn new() -> Self {
        let etcdctl = find_program("ETCDCTL", &["etcdctl"]);
        let members = Servers::new(0..8).with_dir_prefix("m");
        pki::generate(&members.root().join("pki/etcd"));
        let flags = SERVER_TLS.split_whitespace().map(ToOwned::to_owned).collect();
        Self { members, flags, variables: Vec::new(), etcdctl }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.members.root()
    }

    pub(crate) fn client_url(&self, at: u16) -> String {
        format!("https://{}", self.members.client_address(at))
    }

    pub(crate) fn peer_url(&self, at: u16) -> String {
        format!("https://{}", self.members.peer_address(at))
    }

    /// Returns a TCP port that no member uses.
    pub(crate) fn spare_port(&self) -> u16 {
        self.members.client_address(7).port()
    }

    /// Runs `consistent-core` with these arguments.
    pub(crate) fn core(&self, line: &str) -> Result<String, String> {
        output(command(CORE, self.dir()).args(line.split_whitespace()))
    }

    /// Starts a member whose `--initial-cluster` is the first `listed` members.
    pub(crate) fn start(&mut self, at: u16, listed: u16, state: &str) {
        let (client, peer) = (self.client_url(at), self.peer_url(at));
        let listed: Vec<_> = (0..listed).map(|at| format!("m{at}={}", self.peer_url(at))).collect();
        let line = format!(
            "--name=m{at} --data-dir=m{at} --listen-client-urls={client} \
             --advertise-client-urls={client} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --listen-metrics-urls=http://{} \
             --initial-cluster={} --initial-cluster-state={state}",
            self.members.status_address(at),
            listed.join(",")
        );
        let mut core = command(CORE, self.dir());
        core.envs(self.variables.clone()).args(&self.flags).args(line.split_whitespace());
        self.members.start(at, &mut core);
    }

    /// Starts all three members with the same list, and waits until they vote.
    pub(crate) fn start_all(&mut self) {
        (0..3).for_each(|at| self.start(at, 3, "new"));
        self.wait_for_voters(3);
    }

    /// Starts a real etcd at the client URL of member 0.
    pub(crate) fn start_etcd(&self, etcd: &Path) -> Process {
        let client = self.client_url(0);
        let peer = self.peer_url(6);
        let line = format!(
            "{SERVER_TLS} --name=etcd --data-dir=etcd --listen-client-urls={client} \
             --advertise-client-urls={client} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster=etcd={peer}"
        );
        let mut etcd = command(etcd, self.dir());
        etcd.env("ETCD_UNSUPPORTED_ARCH", "arm64").args(line.split_whitespace());
        let process = Process::spawn(&mut etcd);
        until("etcd is healthy", || self.ctl(0, "endpoint health"));
        process
    }

    /// Imports the etcd of [`Cluster::start_etcd`] into the directory of member 0.
    pub(crate) fn import(&self, flags: &str) -> Result<String, String> {
        let (from, peer) = (self.client_url(0), self.peer_url(0));
        self.core(&format!(
            "import --endpoints={from} --data-dir=m0 --initial-advertise-peer-urls={peer} {flags}"
        ))
    }

    /// Restores a backup into the directory of member 0.
    pub(crate) fn restore(&self, arguments: &str) -> Result<String, String> {
        // Not the peer URL that the member is started with. It must adopt that one.
        let peer = self.peer_url(7);
        self.core(&format!(
            "restore {arguments} --data-dir=m0 --initial-advertise-peer-urls={peer}"
        ))
    }

    /// Returns `etcdctl` for a member, without credentials.
    pub(crate) fn etcdctl(&self, at: u16) -> Command {
        let mut etcdctl = command(&self.etcdctl, self.dir());
        etcdctl.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", self.client_url(at)));
        etcdctl
    }

    pub(crate) fn ctl(&self, at: u16, line: &str) -> Result<String, String> {
        let line = format!("{CLIENT_TLS} --dial-timeout=20s --command-timeout=20s {line}");
        output(self.etcdctl(at).args(line.split_whitespace()))
    }

    pub(crate) fn json(&self, at: u16, line: &str) -> Value {
        let text = until(line, || self.ctl(at, &format!("{line} -w json")));
        serde_json::from_str(&text).unwrap()
    }

    /// Returns the response to a request on a member's metrics port.
    pub(crate) fn probe(&self, at: u16, request: &str) -> Result<String, String> {
        let request = format!("{request} HTTP/1.0\r\n\r\n");
        http::exchange(self.members.status_address(at), &request, PATIENCE)
            .map_err(|error| error.to_string())
    }

    fn wait_until_ready(&self, at: u16) {
        until("the member is ready", || {
            self.probe(at, "GET /readyz").and_then(|text| ensure(text.contains(" 200 "), text))
        });
    }

    /// Returns the list entry of the member at position `of`, as the member at `at` has it.
    pub(crate) fn entry(&self, at: u16, of: u16) -> Option<Value> {
        let list = self.json(at, "member list");
        let mut members = list["members"].as_array().unwrap().iter();
        members.find(|member| member["peerURLs"][0] == self.peer_url(of)).cloned()
    }

    /// Returns a member's id, as `etcdctl` takes it.
    pub(crate) fn id(&self, at: u16, of: u16) -> String {
        format!("{:x}", self.entry(at, of).unwrap()["ID"].as_u64().unwrap())
    }

    /// Waits until exactly the first `count` members are listed, with their names and URLs.
    pub(crate) fn wait_for_voters(&self, count: u16) {
        (0..count).for_each(|at| self.wait_until_ready(at));
        let line = |at| format!("m{at}, {}, {}, false", self.peer_url(at), self.client_url(at));
        until("all members are listed", || {
            let list = self.ctl(0, "member list")?;
            let is_listed = (0..count).all(|at| list.contains(&line(at)));
            ensure(is_listed && list.lines().count() == usize::from(count), list)
        });
    }

    /// Adds the next member with the calls that `kubeadm join` makes.
    pub(crate) fn join(&mut self, at: u16) {
        let add = format!("member add m{at} --learner --peer-urls={}", self.peer_url(at));
        self.ctl(0, &add).unwrap();
        let promote = format!("member promote {}", self.id(at - 1, at));
        self.start(at, at + 1, "existing");
        until("the learner is promoted", || self.ctl(at - 1, &promote));
        self.wait_for_voters(at + 1);
    }
}
