//! A cluster over a carrier of your own: Unix sockets. The library adds TLS, founding and joining.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

use std::{io, path::PathBuf};

use adapter_kit::scenario;
use tokio::net::{UnixListener, UnixStream};

/// Keeps one socket file per address in a directory.
struct UnixSockets(PathBuf);

impl paxos::transport::StreamCarrier for UnixSockets {
    type Stream = UnixStream;
    type Listener = UnixListener;

    fn listen(&self, address: &str) -> io::Result<UnixListener> {
        let path = self.0.join(address);
        // A socket's file outlives its process.
        let probe = std::os::unix::net::UnixStream::connect(&path);
        if probe.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            std::fs::remove_file(&path)?;
        }
        UnixListener::bind(path)
    }

    async fn accept(&self, listener: &mut UnixListener) -> io::Result<UnixStream> {
        Ok(listener.accept().await?.0)
    }

    async fn connect(&self, address: &str) -> io::Result<UnixStream> {
        // The address may come from another node, and must not lead out of the directory.
        UnixStream::connect(self.0.join(address.replace('/', "_"))).await
    }
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl paxos::App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &paxos::Context, amount: u64) -> u64 {
        self.0 = self.0.wrapping_add(amount);
        self.0
    }
}

#[tokio::main]
#[allow(clippy::print_stdout, clippy::print_stderr, reason = "an example prints")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = tempfile::tempdir()?;
    let secret = paxos::Secret::generate();
    let peers = ["node:1", "node:2", "node:3"];

    let mut nodes = Vec::new();
    for (n, address) in peers.into_iter().enumerate() {
        let settings = paxos::Settings::new(root.path().join(n.to_string()), peers, secret.clone());
        let settings = settings.listen(address).carrier(UnixSockets(root.path().to_owned()));
        nodes.push(paxos::open(settings, Counter::default()).await?);
    }

    for node in &nodes {
        node.ready().await?;
        println!("the counter is {}", node.execute(1).await?);
    }
    for node in nodes {
        node.shutdown().await?;
    }

    // Test a carrier of your own in the same two ways.
    let sockets = || UnixSockets(root.path().to_owned());
    let report = paxos::sim::suite::carrier(peers, async |_| sockets()).await;
    eprintln!("{report}");
    scenario::run(peers.map(str::to_owned), |_, settings| settings.carrier(sockets())).await
}
