//! A program's own `Transport` or `Storage` under `open`.

use core::task::Poll;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, ReplicaId};
use paxos_core::membership::Member;
use paxos_core::port::{
    Blocking, DiskSpace, Format, Frame, LoadRange, Loaded, Recovered, Sent, Storage, StorageError,
    Transport, TransportCounters, TransportEvent,
};
use paxos_env::fs;
use paxos_storage::Wal;
use testkit::{PATIENCE, eventually};
use tokio::time::timeout;

use super::simulate;
use super::support::groups::{add, create, kinds, total};
use super::support::nodes::{Site, Words, alone, connected, has_voters, say, start_ready};
use crate::low_level::memory_transport::{MemoryNetwork, MemoryTransport};
use crate::service::{Opener, open};
use crate::settings::Settings;

/// Has only the required methods and `set_members`, and sends every frame twice.
struct Doubling {
    links: MemoryTransport,
    members: Vec<ReplicaId>,
}

impl Transport for Doubling {
    fn replica(&self) -> ReplicaId {
        self.links.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.links.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        if !self.members.contains(&to) {
            return Sent::Down;
        }
        self.links.send(to, frame.clone());
        self.links.send(to, frame)
    }

    fn poll_event(&mut self, cx: &mut core::task::Context<'_>) -> Poll<Option<TransportEvent>> {
        self.links.poll_event(cx)
    }

    fn counters(&self) -> TransportCounters {
        self.links.counters()
    }

    fn set_members(&mut self, members: &[Member]) {
        self.members = members.iter().map(|member| member.id).collect();
    }
}

fn over(network: &MemoryNetwork, settings: Settings) -> Settings {
    let network = network.clone();
    settings.transport_adapter(move |format, _| {
        let links = network.transport(format.replica);
        async { Ok(Doubling { links, members: Vec::new() }) }
    })
}

/// Has only the required methods.
struct Minimal(Wal);

impl Storage for Minimal {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.0.recover(nonce)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.0.persist(batches)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.0.load(range)
    }

    fn room(&self) -> DiskSpace {
        self.0.room()
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }
}

/// Keeps the log at `path`, relative to the adapter's directory, whoever it belongs to.
fn stored_at(path: impl AsRef<Path>, settings: Settings) -> Settings {
    let path = path.as_ref().to_owned();
    let options = settings.wal.clone();
    settings.storage_adapter(move |dir, format| {
        let log = dir.join(&path);
        let format = Wal::format_of(&log).unwrap_or_else(|_| format.clone());
        Wal::open_or_format(log, &format, options.clone()).map(Minimal)
    })
}

async fn is_refused(settings: Settings, expected: &str) {
    let error = match open(settings, Words::default()).await {
        Ok(node) => timeout(PATIENCE, node.ready()).await.unwrap().unwrap_err(),
        Err(error) => error,
    };
    assert!(error.to_string().contains(expected), "{error}");
}

#[test]
fn transport_adapter_carries_a_cluster_that_founds_and_heals_itself() {
    simulate(async {
        let site = Site::new().await;
        let network = MemoryNetwork::new();
        let nodes =
            join_all((0..3).map(|node| start_ready(over(&network, site.settings(node))))).await;
        assert_eq!(connected(&site.settings(3)).await.execute("first".into()).await, Ok(1));

        site.wipe(0, &nodes[0]).await;
        let healed = start_ready(over(&network, site.settings(0))).await;
        has_voters(&healed, &[2, 3, 4]).await;
        assert_eq!(say(&healed, "first").await, 2);

        network.isolate(ReplicaId::new(4));
        eventually("the isolation", async || healed.leader().is_none().then_some(())).await;
    });
}

#[test]
fn storage_adapter_replaces_the_log_one_node_at_a_time_and_survives_a_restart() {
    simulate(async {
        let site = Site::new().await;
        let settings = |node| stored_at("log", site.settings(node));
        let nodes = join_all([site.settings(0), settings(1), settings(2)].map(start_ready)).await;
        assert_eq!(say(&nodes[0], "first").await, 1);

        nodes[0].shutdown().await.unwrap();
        is_refused(settings(0), "it has a write-ahead log").await;
        fs::remove_dir_all(site.dir(0)).unwrap();
        let replaced = start_ready(settings(0)).await;
        has_voters(&replaced, &[2, 3, 4]).await;

        for node in [&replaced, &nodes[1], &nodes[2]] {
            node.shutdown().await.unwrap();
        }
        is_refused(site.settings(0), "its log is in a storage adapter").await;
        let nodes = join_all((0..3).map(|node| start_ready(settings(node)))).await;
        assert_eq!(say(&nodes[0], "first").await, 2);
        assert!(!fs::is_present(site.dir(0).join("replica/data")));
    });
}

#[tokio::test]
async fn storage_that_is_empty_foreign_or_an_old_copy_is_refused() {
    let site = Site::new().await;
    let path = |name: &str| site.scratch.path().join(name);
    let settings = |name| stored_at(path(name), site.listing(0, &[0]));
    let run = async |expected| {
        let node = alone(settings("log")).await;
        assert_eq!(say(&node, "first").await, expected);
        node.shutdown().await.unwrap();
    };

    run(1).await;
    let copied =
        std::process::Command::new("cp").arg("-Rp").args([path("log"), path("copy")]).status();
    assert!(copied.unwrap().success());
    for _ in 0..3 {
        is_refused(settings("empty"), "may have forgotten votes").await;
    }
    is_refused(stored_at(path("log"), site.listing(1, &[1])), "does not hold").await;
    let error =
        Opener::new(settings("log")).kinds(kinds()).app(Words::default()).await.unwrap_err();
    assert!(error.to_string().contains("needs an adapter with `create_groups`"), "{error}");
    run(2).await;

    for _ in 0..5 {
        is_refused(settings("copy"), "may have forgotten votes").await;
    }
}

#[test]
fn node_that_needs_a_snapshot_names_its_storage_as_the_cause() {
    simulate(async {
        let site = Site::new().await;
        let first = alone(site.listing(0, &[0])).await;
        say(&first, "first").await;
        first.node().unwrap().snapshot().await.unwrap();
        first.node().unwrap().trim(None).await.unwrap();

        let settings = stored_at("log", site.listing(1, &[0, 1]));
        let joiner = open(settings, Words::default()).await.unwrap();
        let is_named = || joiner.health().to_string().contains("the storage has no snapshot store");
        eventually("the cause", async || is_named().then_some(())).await;
    });
}

#[test]
#[ignore = "slow"]
fn recovery_merges_survivors_on_either_kind_of_storage() {
    for adapted in [0, 1] {
        simulate(async move {
            let site = Site::new().await;
            let with_adapter = |node| stored_at("log", site.settings(node));
            let settings =
                |node| if node == adapted { with_adapter(node) } else { site.settings(node) };
            let nodes = join_all((0..3).map(|node| start_ready(settings(node)))).await;
            say(&nodes[0], "first").await;
            nodes[0].shutdown().await.unwrap();
            assert_eq!(say(&nodes[1], "first").await, 2);
            site.wipe(2, &nodes[2]).await;
            nodes[1].shutdown().await.unwrap();

            let progress = crate::operations::backup::Progress::default();
            let own = with_adapter(0);
            let others = [site.dir(1)];
            let inspecting = crate::service::Survivors::inspect_with(&own, &others, &progress);
            inspecting.await.unwrap().recover(own.wal.clone(), false, &progress).unwrap();

            // A first host with snapshots trims its log at the floor, so its joiners need them too.
            fs::remove_dir_all(site.dir(1)).unwrap();
            let settings = |node| if node == 0 { settings(node) } else { site.settings(node) };
            let nodes = join_all((0..3).map(|node| start_ready(settings(node)))).await;
            assert_eq!(say(&nodes[2], "first").await, 3);
        });
    }
}

/// A log whose recovery omits a group, if one is given.
struct Forgetful(Wal, Option<GroupId>);

impl Storage for Forgetful {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let mut groups = self.0.recover(nonce)?;
        groups.retain(|recovered| Some(recovered.format.group) != self.1);
        Ok(groups)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.0.persist(batches)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.0.load(range)
    }

    fn room(&self) -> DiskSpace {
        self.0.room()
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        self.0.create_groups(formats)
    }
}

#[test]
fn host_does_not_start_while_its_storage_has_forgotten_a_group() {
    simulate(async {
        let site = Site::new().await;
        let start_host = async |forgotten: Option<GroupId>| {
            let settings = site.listing(0, &[0]);
            let options = settings.wal.clone();
            let settings = settings.storage_adapter(move |dir, format| {
                Wal::open_or_format(dir, format, options.clone())
                    .map(|wal| Forgetful(wal, forgotten))
            });
            let host = Opener::new(settings).kinds(kinds()).host().await?;
            let ready = timeout(PATIENCE, host.ready()).await.unwrap();
            ready.map(|()| host)
        };
        let host = start_host(None).await.unwrap();
        create(&host, [7], "sum").await;
        let sum = add(&host, 7, 1).await;
        host.shutdown().await.unwrap();

        for _ in 0..2 {
            for _ in 0..2 {
                let error = start_host(Some(GroupId::new(7))).await.map(drop).unwrap_err();
                assert!(error.to_string().contains("has forgotten group 7"), "{error}");
            }

            // An earlier release leaves the group unrecorded, as does a crash during its creation.
            let path = site.dir(0).join("replica/storage.json");
            let mut record: serde_json::Value =
                serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            record.as_object_mut().unwrap().remove("groups").unwrap();
            fs::write(&path, record.to_string()).unwrap();

            let host = start_host(None).await.unwrap();
            assert_eq!(total(&host, 7).await, sum);
            host.shutdown().await.unwrap();
        }
    });
}

#[test]
fn hosts_on_both_adapters_run_groups_and_each_call_once() {
    simulate(async {
        let site = Site::new().await;
        let network = MemoryNetwork::new();
        let start_host = async |host| {
            let settings = over(&network, site.listing(host, &[0, 1]));
            let options = settings.wal.clone();
            let settings = settings.storage_adapter(move |dir, format| {
                Wal::open_or_format(dir, format, options.clone())
            });
            let host = Opener::new(settings).kinds(kinds()).host().await.unwrap();
            timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
            host
        };
        let hosts = join_all((0..2).map(start_host)).await;
        create(&hosts[0], [7], "sum").await;
        assert_eq!(add(&hosts[1], 7, 1).await, 8);

        let runs = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&runs);
        hosts[1].serve_calls(move |_, request| {
            counter.fetch_add(1, Ordering::Relaxed);
            async { request }.boxed()
        });
        let mut sent = 0;
        for _ in 0..10 {
            let call = async || {
                sent += 1;
                hosts[0].call(hosts[1].id()?, Bytes::new(), PATIENCE).await.ok()
            };
            eventually("an answer", call).await;
        }
        assert!(
            (10..=sent).contains(&runs.load(Ordering::Relaxed)),
            "{runs:?} runs of {sent} calls"
        );
    });
}
