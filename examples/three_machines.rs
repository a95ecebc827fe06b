//! A replicated counter with one replica on each of three machines.
//!
//! Build it with `cargo build --release --example three_machines`. On each machine, run it with the
//! replica's number and UDP address. This generates a key and prints one line:
//!
//!     three_machines 1 10.0.0.1:7200
//!
//! Collect the three lines in a file `members`, copy it to all machines, and start each replica:
//!
//!     three_machines 1 members
//!
//! The key and the log are kept in `replica-1` and so on, and never leave their machine. If the
//! address is not assigned to a local interface, add `.listen("[::]:7200")` to the transport
//! options. Install a `tracing` subscriber to see why a peer is unreachable.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{env, error::Error, fs, path::Path, time::Duration};

use paxos::StateMachine;
use paxos::low_level::node::{Format, Node};
use paxos::quic::{Identity, QuicOptions, QuicTransport};
use paxos::storage::{Wal, WalOptions};
use paxos::types::cluster::{
    ClusterId, GroupId, Member, Membership, ReplicaId, format_pin, parse_pin,
};
use paxos::types::machine::Batch;
use tokio::signal::unix::{SignalKind, signal};

struct Counter(u64);

#[paxos::async_trait]
impl StateMachine for Counter {
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<()>) -> Vec<u64> {
        let first = self.0 + 1;
        self.0 += batch.commands.len() as u64;
        (first..=self.0).collect()
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// Parses a line of the members file: number, address and key pin.
fn member(line: &str) -> Option<Member> {
    let mut words = line.split_whitespace();
    let id = ReplicaId::new(words.next()?.parse().ok()?);
    let address = words.next()?;
    let pin = parse_pin(words.next()?).ok()?;
    Some(Member { id, addresses: vec![address.to_owned()], keys: vec![pin] })
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [id, second] = arguments.as_slice() else {
        return Err("usage: three_machines NUMBER HOST:PORT | three_machines NUMBER FILE".into());
    };
    let home = format!("replica-{id}");
    fs::create_dir_all(&home)?;
    let identity = Identity::load_or_generate(Path::new(&home).join("key.pem"))?;
    if second.contains(':') {
        let pin = format_pin(&identity.pin());
        println!("{id} {second} {pin}");
        return Ok(());
    }

    // The initial membership. Later changes are stored in the log, so this file never changes.
    let members = fs::read_to_string(second)?;
    let members = members.lines().map(|line| {
        member(line).ok_or(format!("expected NUMBER HOST:PORT PIN in {second}, got {line:?}"))
    });
    let format = Format {
        // Pick a random id for each cluster. Replicas reject messages from other clusters.
        cluster: ClusterId::new(0x3_c0de),
        group: GroupId::default(),
        replica: ReplicaId::new(id.parse()?),
        membership: Membership::majority(members.collect::<Result<_, _>>()?)?,
    };
    let log = Path::new(&home).join("log");
    // If the disk might fail to mount, use `Wal::open` after the first start, so that a missing log
    // is an error.
    let storage = Wal::open_or_format(log, &format, WalOptions::default())?;
    let transport = QuicTransport::new(QuicOptions::new(&format, identity))?;
    let node = Node::builder().storage(storage).transport(transport).start(Counter(0)).await?;

    // Until two machines are up there is no leader and commands are rejected, so keep retrying.
    let client = node.client();
    let counting = async {
        let mut each_second = tokio::time::interval(Duration::from_secs(1));
        loop {
            each_second.tick().await;
            match client.execute(()).await {
                Ok(count) => println!("replica {id} counted {count}"),
                Err(error) => println!("{error}"),
            }
        }
    };
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        () = counting => {}
        _ = tokio::signal::ctrl_c() => {}
        _ = terminated.recv() => {}
        reason = node.stopped() => return Err(format!("the replica stopped: {reason}").into()),
    }
    node.shutdown().await;
    Ok(())
}
