//! A `StateMachine` whose release changes what logged commands do, or only how it is stored.

use std::io;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use paxos::sim::simulate;
use paxos::types::cluster::Slot;
use paxos::types::machine::{Batch, SnapshotError, SnapshotStream, StateDigest};
use paxos::{Opener, StateMachine, TestCluster, async_trait};
use paxos_env::fs;

/// Keeps `CHARGE` of each deposit, and writes its balance with `WIDTH` digits. Without a width, it
/// has a digest.
struct Purse<const CHARGE: u64, const WIDTH: usize>(u64);

#[async_trait]
impl<const CHARGE: u64, const WIDTH: usize> StateMachine for Purse<CHARGE, WIDTH> {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
        let deposit = |amount| {
            self.0 += amount - CHARGE;
            self.0
        };
        batch.commands.into_iter().map(deposit).collect()
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }

    fn digest(&self) -> Option<StateDigest> {
        (WIDTH == 0).then_some(StateDigest(self.0.into()))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter([Ok(format!("{:0WIDTH$}", self.0).into())]).boxed())
    }

    async fn restore(&mut self, _: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let pieces: Vec<_> = from.try_collect().await.map_err(SnapshotError::Io)?;
        let balance = String::from_utf8_lossy(&pieces.concat()).parse();
        self.0 = balance.map_err(|error| SnapshotError::Io(io::Error::other(error)))?;
        Ok(())
    }
}

/// Starts the release, deposits `amount`, and shuts it down. Returns the balance, or why it stopped.
async fn run<const CHARGE: u64, const WIDTH: usize>(
    cluster: &TestCluster,
    amount: u64,
) -> Result<u64, String> {
    let opener = Opener::new(cluster.settings(0));
    let service = opener.machine(Purse::<CHARGE, WIDTH>(0)).await.unwrap();
    let balance = async {
        let client = service.client().await.ok()?;
        client.query(()).await.ok()?;
        client.execute(amount).await.ok()
    };
    let balance = balance.await;
    service.shutdown().await.map_err(|error| error.to_string())?;
    balance.ok_or_else(|| "no reply".to_owned())
}

/// **H27** A state machine that is not audited stops if its replay under another executable does not
/// reproduce its recorded digest. Until then it gives no answer and makes no snapshot.
#[test]
fn h27_replay_that_changes_the_digest_stops_the_node() {
    simulate(async {
        let mut cluster = TestCluster::new(1).unwrap();
        assert_eq!(run::<0, 0>(&cluster, 100).await, Ok(100));
        let refusal = run::<1, 0>(&cluster, 100).await.unwrap_err();
        assert!(refusal.contains("replaying the log changed the state"), "{refusal}");
        assert_eq!(run::<0, 0>(&cluster, 100).await, Ok(200));

        cluster.settings_mut().accept_changed_replay = true;
        assert_eq!(run::<1, 0>(&cluster, 100).await, Ok(297));
    });
}

#[test]
fn machine_without_a_digest_keeps_no_copy_of_its_state() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let dir = cluster.dir(0).join("audit/0");
        let files = ["machine", "machine.tmp"].map(|name| dir.join(name));
        assert_eq!(run::<0, 4>(&cluster, 100).await, Ok(100));
        assert!(!files.iter().any(fs::is_present));

        // As release 0.1.9 leaves them.
        fs::create_dir_all(&dir).unwrap();
        for file in &files {
            fs::write(file, [1; 4096]).unwrap();
        }
        assert_eq!(run::<0, 8>(&cluster, 100).await, Ok(200));
        assert!(!files.iter().any(fs::is_present));
    });
}
