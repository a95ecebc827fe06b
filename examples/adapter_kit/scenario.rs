//! The scenario that every example adapter passes under `paxos::open`: found a cluster, write, wipe
//! a node, remove one, back up and restore.

use std::collections::BTreeSet;
use std::net::{TcpListener, UdpSocket};
use std::{error::Error, fs, io, path::Path, time::Duration};

use paxos::core::membership::Change;
use paxos::operations::backup::Backup;
use paxos::{AppNode, Secret, Settings};
use tokio::time::{sleep, timeout};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// A set, so that a write with an unknown outcome can be repeated.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Numbers(BTreeSet<u64>);

impl paxos::App for Numbers {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: &paxos::Context, number: u64) {
        self.0.insert(number);
    }
}

/// Returns loopback addresses that are free for both TCP and UDP.
pub fn free_addresses<const N: usize>() -> io::Result<[String; N]> {
    let mut held = Vec::new();
    let mut addresses = Vec::new();
    while addresses.len() < N {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        if UdpSocket::bind(address).is_ok() {
            addresses.push(address.to_string());
        }
        held.push(listener);
    }
    Ok(std::array::from_fn(|n| addresses[n].clone()))
}

/// Runs the scenario. `adapt` adds the adapter to the settings of node `n`, at each of its starts.
pub async fn run(addresses: [String; 3], adapt: impl Fn(usize, Settings) -> Settings) -> Outcome {
    let address = addresses[0].clone();
    let restore = async |file: &Path, settings: Settings| {
        paxos::service::restore(
            &Backup::open(file)?,
            &settings.dir.ok_or("no directory")?,
            &address,
        )?;
        Ok(())
    };
    Box::pin(run_restoring(addresses, adapt, restore)).await
}

/// Like [`run`], for a storage. `restore` gets the backup's file and the settings of node 0.
pub async fn run_restoring(
    addresses: [String; 3],
    adapt: impl Fn(usize, Settings) -> Settings,
    restore: impl AsyncFnOnce(&Path, Settings) -> Outcome,
) -> Outcome {
    let root = tempfile::tempdir()?;
    let secret = Secret::generate();
    let dir = |n: usize| root.path().join(n.to_string());
    let settings = |n: usize| {
        adapt(n, Settings::new(dir(n), addresses.clone(), secret.clone()).listen(&addresses[n]))
    };
    let open = |n| Box::pin(paxos::open(settings(n), Numbers::default()));

    let mut nodes = vec![open(0).await?, open(1).await?, open(2).await?];
    check("founding", &nodes, 1).await?;

    // With trimmed logs, the wiped node needs a snapshot.
    for node in &nodes {
        let node = node.node().ok_or("a ready node has no replica")?;
        retry("the snapshot", async || Ok(node.snapshot().await?)).await?;
        retry("trimming", async || Ok(node.trim(None).await?)).await?;
    }
    nodes[2].shutdown().await?;
    fs::remove_dir_all(dir(2))?;
    nodes[2] = open(2).await?;
    check("replacing a wiped node", &nodes, 2).await?;

    let removed = nodes.remove(1);
    let id = removed.id().ok_or("a ready node has no id")?;
    retry("the removal", async || {
        if nodes[0].membership().is_none_or(|all| all.members().any(|member| member.id == id)) {
            nodes[0].reconfigure(Change::Remove(id)).await?;
        }
        Ok(())
    })
    .await?;
    retry("stopping the removed node", async || Ok(removed.stopped().await)).await?;
    // This waits for its ports. Its error is the removal.
    let _ = removed.shutdown().await;
    check("the removal", &nodes, 3).await?;

    let file = root.path().join("backup");
    let source = nodes[0].node().ok_or("a ready node has no replica")?;
    retry("the backup", async || Ok(source.export(&file).await?)).await?;
    for node in nodes {
        node.shutdown().await?;
    }
    (0..3).try_for_each(|n| fs::remove_dir_all(dir(n)))?;

    restore(&file, settings(0)).await?;
    let nodes = [open(0).await?, open(1).await?, open(2).await?];
    check("the restore", &nodes, 4).await?;
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(())
}

/// Waits until `nodes` are the voters. Each then writes `number`, and must read all up to it.
async fn check(step: &str, nodes: &[AppNode<Numbers>], number: u64) -> Outcome {
    for node in nodes {
        let numbers = retry(step, async || {
            node.ready().await?;
            let membership = node.membership().ok_or("no membership")?;
            let voters: BTreeSet<_> = membership.voters().iter().map(|voter| voter.id).collect();
            if Some(&voters) != nodes.iter().map(|node| node.id()).collect::<Option<_>>().as_ref() {
                return Err(format!("the voters are {voters:?}").into());
            }
            node.execute(number).await?;
            Ok(node.read(|numbers| numbers.0.clone()).await?)
        });
        let numbers = numbers.await.map_err(|error| format!("{error}; {:?}", node.health()))?;
        if !numbers.iter().copied().eq(1..=number) {
            return Err(format!("after {step}, a node has {numbers:?}, not 1 to {number}").into());
        }
    }
    Ok(())
}

async fn retry<T>(step: &str, mut attempt: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
    let mut last_error = "no answer".to_owned();
    let attempts = Box::pin(async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last_error = error.to_string(),
            }
            sleep(Duration::from_millis(50)).await;
        }
    });
    let outcome = timeout(STEP_TIMEOUT, attempts).await;
    outcome.map_err(|_| format!("{step} timed out: {last_error}").into())
}
