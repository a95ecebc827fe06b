//! The files and ports of one server, and its clients.
#![allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, LazyLock};

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use testkit::{PATIENCE, Servers, free_address, http, wait_for};

use crate::table::{SERVERS, Server};

/// Each server's hard limit on open files. Its soft limit is lower.
pub(crate) const FILES_MAX: usize = 256;

/// The directory of the programs.
static PROGRAMS: LazyLock<PathBuf> = LazyLock::new(|| {
    let profile = testkit::profile();
    let mut cargo = testkit::cargo_build(&profile);
    for server in &SERVERS {
        let example = server.program.strip_prefix("examples/");
        cargo.args(example.map_or(["--bin", server.program], |name| ["--example", name]));
    }

    assert!(cargo.status().unwrap().success());
    profile
});

pub(crate) struct Node {
    pub(crate) server: &'static Server,
    pub(crate) clients: SocketAddr,
    pub(crate) status: SocketAddr,
    /// Only `consistent-core` listens here.
    pub(crate) etcd_metrics: SocketAddr,
    /// The founders, of which this node is the first.
    pub(crate) peers: Vec<String>,
    pub(crate) servers: Servers,
    systemd: UnixDatagram,
}

impl Node {
    pub(crate) fn new(server: &'static Server) -> Self {
        let servers = Servers::new(0..3);
        let systemd = UnixDatagram::bind(servers.root().join("systemd")).unwrap();
        systemd.set_nonblocking(true).unwrap();

        Self {
            server,
            clients: servers.client_address(0),
            status: servers.status_address(0),
            etcd_metrics: free_address(),
            peers: vec![servers.peer_address(0).to_string()],
            servers,
            systemd,
        }
    }

    /// Returns the server's program, without any settings.
    pub(crate) fn program(&self) -> Command {
        let mut command = testkit::command(PROGRAMS.join(self.server.program));
        command.current_dir(self.servers.root());
        command
    }

    pub(crate) fn command(&self) -> Command {
        let script = format!(r#"ulimit -n {FILES_MAX} && ulimit -Sn 64 && exec "$0" "$@""#);
        let mut command = testkit::command("sh");
        command
            .args(["-c", &script])
            .arg(PROGRAMS.join(self.server.program))
            .current_dir(self.servers.root())
            .env("NOTIFY_SOCKET", self.servers.root().join("systemd"))
            .env("PAXOS_DIR", "node")
            .env("PAXOS_LISTEN", &self.peers[0])
            .env("PAXOS_PEERS", self.peers.join(","))
            .env("PAXOS_SECRET", "the secret of the tests that all servers share")
            .env("PAXOS_STATUS", self.status.to_string());

        (self.server.configure)(&mut command, self);
        command
    }

    pub(crate) fn next_notification(&self) -> String {
        let mut buffer = [0; 64];
        let length = wait_for("a notification", || self.systemd.recv(&mut buffer).ok());
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    /// Returns the value of a metric, which is named with its labels.
    pub(crate) fn metric(&self, name: &str) -> Option<usize> {
        let (_, page) = get(self.status, "/metrics")?;
        page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    pub(crate) fn port_metric(&self, name: &str) -> Option<usize> {
        self.metric(&format!(r#"paxos_port_{name}{{port="clients"}}"#))
    }

    pub(crate) fn wait_for_warning(&self, name: &str) {
        let sample = format!(r#"paxos_problem{{name="{name}",severity="warning"}}"#);
        wait_for(name, || self.metric(&sample));
    }

    /// Returns the connection if the protocol's health check passes on it.
    pub(crate) fn ping<S: Read + Write>(&self, mut stream: S) -> Option<S> {
        stream.write_all(self.server.ping).ok()?;
        let mut buffer = [0; 4096];
        let length = stream.read(&mut buffer).ok()?;

        let pong = self.server.pong;
        buffer[..length].windows(pong.len()).any(|part| part == pong).then_some(stream)
    }

    pub(crate) fn client(&self) -> TcpStream {
        wait_for("a client", || self.ping(connect(self.clients)?))
    }

    pub(crate) fn tls_client(
        &self,
        config: &Arc<ClientConfig>,
    ) -> StreamOwned<ClientConnection, TcpStream> {
        wait_for("a client with TLS", || {
            let tls = ClientConnection::new(Arc::clone(config), "localhost".try_into().unwrap());
            self.ping(StreamOwned::new(tls.unwrap(), connect(self.clients)?))
        })
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.servers.root().join("tls.pem").exists()
    }

    pub(crate) fn write_pem(&self, text: &str) {
        fs::write(self.servers.root().join("tls.pem"), text).unwrap();
    }

    /// Makes a new certificate that of the server, of its clients and of their authority.
    pub(crate) fn certify_until(&self, year: i32) -> Arc<ClientConfig> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        let certificate = params.self_signed(&key).unwrap();
        self.write_pem(&(certificate.pem() + &key.serialize_pem()));

        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).unwrap();
        ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![certificate.der().clone()],
                key.serialize_der().try_into().unwrap(),
            )
            .unwrap()
            .into()
    }
}

pub(crate) fn connect(address: SocketAddr) -> Option<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, PATIENCE).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    Some(stream)
}

/// Returns the status and the whole response.
pub(crate) fn get(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    let response = http::get(address, path).ok()?;
    Some((http::status(&response)?, response))
}
