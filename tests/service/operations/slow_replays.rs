//! Slow commands cause interim snapshots, which shorten a start and leave the log as it is.
//! A replica that is far behind takes a peer's snapshot.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use paxos::sim::simulate;
use paxos::{
    App, AppNode, Context, GroupId, Kinds, Opener, RequestNumber, ServiceError, SessionRequest,
    Slot, StreamEnd, TestCluster,
};
use paxos_env::fs;
use scratch_space::{Scratch, copy_files};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::support::chores::{
    Bulk, Chore, ChoreMachine, ChoreTables, Chores, default_cluster, done, start_chore_tables,
    start_chores,
};
use crate::support::hosts;

const SECOND: Duration = Duration::from_secs(1);
/// Together they take 20 s.
const CHORES: u64 = 100;
const CHORE_MILLIS: u64 = 200;
/// The commands that fit into the shortest replay that is worth a snapshot, and two more.
const REPLAYED_MAX: u64 = 3000 / CHORE_MILLIS + 2;
/// The commands that a replica applies before it asks for a snapshot instead, and two more.
const OBSERVED_MAX: u64 = 5000 / CHORE_MILLIS + 2;

/// Executes one chore again and again, and returns it once the replicas are idle.
async fn work<T>(execute: impl AsyncFn(Chore) -> T) -> Chore {
    let chore = Chore::millis(CHORE_MILLIS);
    for _ in 0..CHORES {
        execute(chore).await;
    }
    sleep(2 * SECOND).await;
    chore
}

async fn work_at(node: &AppNode<Chores>) -> Chore {
    work(async |chore| node.execute(chore).await.unwrap()).await
}

/// Returns how often the chore runs during `action`.
async fn runs_during<T>(chore: Chore, action: impl Future<Output = T>) -> (u64, T) {
    let before = chore.runs();
    let output = action.await;
    (chore.runs() - before, output)
}

async fn count(node: &AppNode<Chores>) -> u64 {
    node.read(|chores| chores.done).await.unwrap()
}

fn snapshots_made(node: &AppNode<Chores>) -> u64 {
    node.status().unwrap().snapshots.full_made
}

async fn wipe(cluster: &TestCluster, index: usize) {
    cluster.stop(index).await;
    fs::remove_dir_all(cluster.dir(index)).unwrap();
}

/// **N17** A node with the default triggers also makes an *interim* snapshot once the commands since
/// its last snapshot have taken 3 s, and ten times as long as that snapshot. It trims its log, and
/// makes its other snapshots, as if it had made no interim one.
#[test]
fn restart_replays_seconds_and_the_log_stays() {
    simulate(async {
        let mut cluster = default_cluster(1);
        cluster.settings_mut().node.trim_tail_slots = 0;
        let nodes = start_chores(&cluster).await;
        let chore = work_at(&nodes[0]).await;
        assert!((5..=7).contains(&snapshots_made(&nodes[0])));

        let (replayed, node) =
            runs_during(chore, Box::pin(cluster.restart(0, Chores::default()))).await;
        let node = node.unwrap();
        assert!(replayed <= REPLAYED_MAX, "{replayed}");
        assert_eq!(count(&node).await, CHORES);

        sleep(2 * SECOND).await;
        assert_eq!(node.status().unwrap().replica.trimmed, Slot::ZERO);
        let mut commands = node.commands_from(Slot::FIRST).await.unwrap();
        for _ in 0..CHORES {
            commands.next().await.unwrap();
        }
    });
}

#[test]
fn stream_after_a_restart_never_shows_a_duplicate() {
    simulate(async {
        let cluster = default_cluster(1);
        let nodes = start_chores(&cluster).await;
        let session = nodes[0].open_session(600 * SECOND).await.unwrap();
        let number = RequestNumber::new(1);
        let request = SessionRequest { session, request: number, acknowledged_below: number };
        for _ in 0..2 {
            nodes[0].execute_in_session(request, Chore::millis(0)).await.unwrap();
        }
        work_at(&nodes[0]).await;

        let node = cluster.restart(0, Chores::default()).await.unwrap();
        let ended = node.commands_from(Slot::FIRST).await.unwrap().next().await;
        let Err(StreamEnd::Trimmed { first }) = ended else { panic!("{ended:?}") };

        let mut commands = node.commands_from(first).await.unwrap();
        for _ in 0..CHORES {
            commands.next().await.unwrap();
        }
        assert!(tokio::time::timeout(SECOND, commands.next()).await.is_err());
    });
}

#[test]
fn killed_tables_replay_seconds() {
    simulate(async {
        let mut cluster = default_cluster(1);
        cluster.settings_mut().node.trim_tail_slots = 0;
        let nodes = start_chore_tables(&cluster).await;
        let chore = work(async |chore| nodes[0].execute(chore).await.unwrap()).await;

        let scratch = Scratch::new();
        let copy = scratch.path().join("killed");
        copy_files(&cluster.dir(0), &copy);
        wipe(&cluster, 0).await;
        fs::rename(copy, cluster.dir(0)).unwrap();

        let (replayed, node) =
            runs_during(chore, Box::pin(cluster.restart_tables::<ChoreTables>(0))).await;
        let node = node.unwrap();
        assert!(replayed <= REPLAYED_MAX, "{replayed}");
        assert_eq!(node.read(done).await, Ok(CHORES));
        assert_eq!(node.status().unwrap().replica.trimmed, Slot::ZERO);
    });
}

#[test]
fn group_of_a_host_replays_seconds() {
    simulate(async {
        let scratch = Scratch::new();
        let settings = hosts::settings(scratch.path(), 1, 1).remove(0);
        let id = GroupId::new(1);
        let open = async || {
            let kinds = Kinds::new().app("chores", |_| Chores::default());
            let host = Opener::new(settings.clone()).kinds(kinds).host().await.unwrap();
            host.ready().await.unwrap();
            host
        };

        let host = open().await;
        host.create(id, "chores").await.unwrap();
        let group = host.app::<Chores>(id).await.unwrap();
        let chore = work(async |chore| group.execute(chore).await.unwrap()).await;
        host.shutdown().await.unwrap();

        let (replayed, total) = runs_during(chore, async {
            let host = open().await;
            host.app::<Chores>(id).await.unwrap().read(|chores| chores.done).await
        })
        .await;
        assert_eq!(total, Ok(CHORES));
        assert!(replayed <= REPLAYED_MAX, "{replayed}");
    });
}

#[test]
fn own_triggers_are_kept_and_a_long_replay_counts_and_is_logged() {
    let lines = Lines::default();
    let writer = lines.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
    // With a single subscriber, another test's thread could switch a line off for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _default = tracing::subscriber::set_default(subscriber);

    simulate(async {
        let mut cluster = default_cluster(1);
        let slots = core::mem::replace(&mut cluster.settings_mut().node.snapshot_slots, u64::MAX);
        let nodes = start_chores(&cluster).await;
        let chore = work_at(&nodes[0]).await;
        assert_eq!(snapshots_made(&nodes[0]), 0);

        cluster.settings_mut().node.snapshot_slots = slots;
        let (replayed, _) =
            runs_during(chore, Box::pin(cluster.restart(0, Chores::default()))).await;
        assert_eq!(replayed, CHORES);
        let reports = lines.count("replaying the log");
        assert!((3..=4).contains(&reports), "{reports}");

        sleep(SECOND).await;
        let (replayed, _) =
            runs_during(chore, Box::pin(cluster.restart(0, Chores::default()))).await;
        assert_eq!(replayed, 0);
        assert_eq!(lines.count("replaying the log"), reports);
    });
}

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Lines {
    fn count(&self, text: &str) -> usize {
        String::from_utf8_lossy(&self.0.lock().unwrap()).matches(text).count()
    }
}

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn cheap_commands_and_large_states_cause_few_snapshots() {
    simulate(async {
        let cluster = default_cluster(1);
        let nodes = cluster.start(|| Chores { done: 0, bulk: Bulk(SECOND / 2) }).await.unwrap();
        try_join_all((0..1000).map(|_| nodes[0].execute(Chore::millis(1)))).await.unwrap();
        sleep(60 * SECOND).await;
        assert_eq!(snapshots_made(&nodes[0]), 0);

        // Each snapshot writes and reads the state, and so takes at least a second.
        work_at(&nodes[0]).await;
        assert!((1..=2).contains(&snapshots_made(&nodes[0])), "{}", snapshots_made(&nodes[0]));
    });
}

#[test]
fn queue_of_commands_does_not_count_as_the_time_of_a_snapshot() {
    simulate(async {
        let cluster = default_cluster(1);
        let nodes = start_chores(&cluster).await;
        let callers = (0..10).map(async |caller| {
            sleep(SECOND * caller / 50).await;
            for _ in 0..CHORES / 5 {
                while nodes[0].execute(Chore::millis(CHORE_MILLIS)).await.is_err() {
                    sleep(SECOND / 10).await;
                }
            }
        });
        futures::future::join_all(callers).await;
        assert!(snapshots_made(&nodes[0]) >= 6, "{}", snapshots_made(&nodes[0]));
    });
}

/// A follower applies what it missed in 15 s, sees that it hardly gains, and then takes a copy.
const CATCH_UP_MAX: Duration = Duration::from_secs(40);

/// Stops node 2 for 15 s under 95 % of the load that a node can apply, and restarts it under that load.
async fn catches_up_under_load<T>(
    cluster: &TestCluster,
    execute: impl AsyncFn(Chore) -> T,
    restart_and_read: impl Future<Output = u64>,
    limit: Duration,
) {
    let chore = Chore::millis(CHORE_MILLIS);
    let mut sending = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(Duration::from_millis(CHORE_MILLIS * 100 / 95));
    let load = async {
        loop {
            tokio::select! {
                _ = ticks.tick() => sending.push(execute(chore)),
                Some(_) = sending.next() => {}
            }
        }
    };
    let outage = async {
        sleep(3 * SECOND).await;
        cluster.stop(2).await;
        sleep(15 * SECOND).await;
        tokio::time::timeout(limit, restart_and_read).await.unwrap()
    };

    tokio::select! {
        () = load => {}
        done = outage => assert!(done > 15 * 900 / CHORE_MILLIS, "{done}"),
    }
}

/// **N18** A follower that has applied the backlog that it began with, and in a further request timeout of work has gained on
/// the log by less than a quarter of the slots that it applied, asks a peer for a snapshot that includes most of its backlog.
/// It applies nothing until it has the snapshot, or the peer refuses or falls silent.
#[test]
fn restarted_app_catches_up_under_load() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let restart = async { count(&cluster.restart(2, Chores::default()).await.unwrap()).await };
        Box::pin(catches_up_under_load(
            &cluster,
            async |chore| nodes[0].execute(chore).await,
            restart,
            CATCH_UP_MAX,
        ))
        .await;
    });
}

#[test]
fn restarted_tables_catch_up_under_load() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chore_tables(&cluster).await;
        let restart = async {
            let node = cluster.restart_tables::<ChoreTables>(2).await.unwrap();
            node.read(done).await.unwrap()
        };
        Box::pin(catches_up_under_load(
            &cluster,
            async |chore| nodes[0].execute(chore).await,
            restart,
            CATCH_UP_MAX,
        ))
        .await;
    });
}

#[test]
fn state_machine_catches_up_under_load_and_keeps_one_image() {
    simulate(async {
        let cluster = default_cluster(3);
        let open = |settings: paxos::Settings| Opener::new(settings).machine(ChoreMachine(0));
        let nodes = cluster.start_with(open).await.unwrap();
        let group = nodes[0].group();
        group.execute(Chore::millis(0)).await.unwrap();
        group.node().unwrap().snapshot().await.unwrap();

        let restart =
            async { cluster.restart_with(2, open).await.unwrap().group().query(()).await.unwrap() };
        Box::pin(catches_up_under_load(
            &cluster,
            async |chore| group.execute(chore).await,
            restart,
            CATCH_UP_MAX,
        ))
        .await;
        sleep(10 * SECOND).await;
        assert_eq!(images(&cluster.dir(0)).len(), 1);
    });
}

#[test]
fn backlog_that_ends_reaches_a_consumer_that_resumes_later() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        nodes[2].execute(Chore::millis(0)).await.unwrap();
        sleep(3 * SECOND).await;
        cluster.stop(2).await;
        work_at(&nodes[0]).await;

        // These add more slots than the follower applies meanwhile, but no work.
        let cheap = async {
            loop {
                nodes[0].execute(Chore::millis(0)).await.unwrap();
                sleep(SECOND / 10).await;
            }
        };
        let node = tokio::select! {
            () = cheap => return,
            node = Box::pin(cluster.restart(2, Chores::default())) => node.unwrap(),
        };
        let mut commands = node.commands_from(Slot::FIRST).await.unwrap();
        for _ in 0..CHORES {
            commands.next().await.unwrap();
        }
    });
}

#[test]
#[ignore = "slow"]
fn follower_that_stays_behind_serves_its_open_stream_and_its_patient_callers() {
    for has_stream in [true, false] {
        simulate(async move {
            let cluster = default_cluster(3);
            let nodes = start_chores(&cluster).await;
            let restart = async {
                let service = cluster.open(2, Chores::default()).await.unwrap();
                testkit::eventually("the replica", async || service.node().map(|_| ())).await;
                let node = service.node().unwrap();
                if has_stream {
                    let mut commands = node.commands_from(Slot::FIRST);
                    for _ in 0..30_000 / CHORE_MILLIS {
                        commands.next().await.unwrap();
                    }
                } else {
                    let client = node.client().with_timeout(60 * SECOND);
                    for _ in 0..2 {
                        client.execute(Chore::millis(0)).await.unwrap();
                    }
                }
                count(&nodes[0]).await
            };
            let execute = async |chore| nodes[0].execute(chore).await;
            // Each call waits for the whole backlog, within its own timeout.
            Box::pin(catches_up_under_load(&cluster, execute, restart, 130 * SECOND)).await;
        });
    }
}

#[test]
fn replaced_nodes_recompute_the_commands_that_a_snapshot_has_spared_them() {
    simulate(async {
        let mut cluster = default_cluster(3);
        let chore = work_at(&start_chores(&cluster).await[0]).await;
        for index in 1..3 {
            wipe(&cluster, index).await;
            let (replayed, _) =
                runs_during(chore, Box::pin(cluster.restart(index, Chores::default()))).await;
            assert!(replayed < CHORES, "{replayed}");
            sleep(5 * SECOND).await;
        }

        for index in 0..3 {
            cluster.stop(index).await;
        }
        cluster.settings_mut().accept_changed_replay = true;
        let changed = || Chores { done: 1000, ..Chores::default() };
        let (replayed, nodes) = runs_during(chore, Box::pin(cluster.start(changed))).await;
        assert_eq!(replayed, 3 * CHORES);
        for node in nodes.unwrap() {
            assert_eq!(count(&node).await, 1000 + CHORES);
        }
    });
}

/// Copies a directory of the real disk to the test's.
fn import(from: &Path, to: &Path) {
    paxos::storage::private::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().flatten() {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            import(&entry.path(), &target);
        } else {
            fs::write(&target, std::fs::read(entry.path()).unwrap()).unwrap();
        }
    }
}

/// The app of the released directory.
#[derive(Default, Deserialize, Serialize)]
struct Released {
    done: u64,
    rows: BTreeMap<u64, String>,
}

#[derive(Deserialize, Serialize)]
enum Command {
    Work { micros: u64, text: String },
    Fill { first: u64, count: u64, len: u64 },
}

const RELEASED_SECRET: &str = "5f1c0e7ab3d94c26817fe0b5a9d3c4e8627b1f90ac5d38e4b7062f9d1c8a3e57";
static RELEASED_RUNS: AtomicU64 = AtomicU64::new(0);

impl App for Released {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _: &Context, _: Command) {
        RELEASED_RUNS.fetch_add(1, Ordering::Relaxed);
        self.done += 1;
    }
}

/// The directory has an ordinary snapshot of one command, and an interim one of 15 of the next 20.
#[test]
fn interim_snapshot_of_release_0_1_8_is_restored_or_passed_over() {
    let archive = "/../tests/compat/fixtures/fa81cb45/interim.tar.gz";
    let released = testkit::unpack(env!("CARGO_MANIFEST_DIR").to_owned() + archive);
    simulate(async {
        for (accepts_change, replayed) in [(false, 5), (true, 20)] {
            let mut cluster = default_cluster(1);
            let settings = cluster.settings_mut();
            *settings = settings.clone().with_vars([("PAXOS_SECRET", RELEASED_SECRET)]).unwrap();
            settings.accept_changed_replay = accepts_change;
            import(released.path(), &cluster.dir(0));

            let node = cluster.restart(0, Released::default()).await.unwrap();
            assert_eq!(node.read(|state| state.done).await, Ok(21));
            assert_eq!(RELEASED_RUNS.swap(0, Ordering::Relaxed), replayed);
        }
    });
}

#[test]
fn new_member_gets_a_snapshot_also_from_restarted_peers() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let chore = work_at(&nodes[0]).await;
        for index in 0..2 {
            cluster.restart(index, Chores::default()).await.unwrap();
        }
        wipe(&cluster, 2).await;

        let (replayed, node) =
            runs_during(chore, Box::pin(cluster.restart(2, Chores::default()))).await;
        assert!(replayed <= OBSERVED_MAX + REPLAYED_MAX, "{replayed}");
        assert_eq!(count(&node.unwrap()).await, CHORES);
    });
}

#[test]
fn new_tables_get_a_copy() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chore_tables(&cluster).await;
        let chore = work(async |chore| nodes[0].execute(chore).await.unwrap()).await;
        wipe(&cluster, 2).await;

        let (replayed, node) =
            runs_during(chore, Box::pin(cluster.restart_tables::<ChoreTables>(2))).await;
        assert!(replayed <= OBSERVED_MAX, "{replayed}");
        assert_eq!(node.unwrap().read(done).await, Ok(CHORES));
    });
}

fn images(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path());
    let found = paths.map(|path| match fs::metadata(&path) {
        Ok(metadata) if metadata.is_dir() => images(&path),
        _ => Vec::from_iter(path.extension().is_some_and(|end| end == "image").then_some(path)),
    });
    found.flatten().collect()
}

#[test]
fn new_member_with_a_low_rate_limit_applies_the_log() {
    simulate(async {
        let mut cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let chore = work_at(&nodes[0]).await;
        wipe(&cluster, 2).await;

        // A copy would take longer than the commands.
        cluster.settings_mut().node.snapshot_receive_bytes_per_second = 1;
        let before = chore.runs();
        let node = cluster.open(2, Chores::default()).await.unwrap();
        tokio::time::timeout(90 * SECOND, node.ready()).await.unwrap().unwrap();
        assert_eq!(chore.runs() - before, CHORES);
    });
}

/// **N19** An app that has made only interim snapshots, and has its whole log, replays that log if it
/// cannot restore them. If `accept_changed_replay` is set, an app starts as if it had made no interim
/// snapshot, and replaces the last one as soon as the replay has reached its slot.
#[test]
fn accepted_change_applies_to_the_whole_log_and_lasts() {
    simulate(async {
        let mut cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        work_at(&nodes[0]).await;

        let changed = || Chores { done: 1000, ..Chores::default() };
        for accepts_change in [true, false] {
            for index in 0..3 {
                cluster.stop(index).await;
            }
            cluster.settings_mut().accept_changed_replay = accepts_change;
            for node in cluster.start(changed).await.unwrap() {
                assert_eq!(count(&node).await, 1000 + CHORES);
            }
        }
    });
}

#[test]
fn accepted_change_replays_from_the_ordinary_snapshot_on_every_node() {
    simulate(async {
        let mut cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        nodes[0].execute(Chore::millis(0)).await.unwrap();
        for node in &nodes {
            node.node().unwrap().snapshot().await.unwrap();
        }
        let chore = work_at(&nodes[0]).await;
        sleep(10 * SECOND).await;
        assert!(snapshots_made(&nodes[0]) > 3);
        assert_eq!(images(&cluster.dir(0)).len(), 2);

        for (accepts_change, expected) in [(true, 3 * CHORES), (false, 0)] {
            for index in 0..3 {
                cluster.stop(index).await;
            }
            cluster.settings_mut().accept_changed_replay = accepts_change;
            let before = chore.runs();
            for node in start_chores(&cluster).await {
                assert_eq!(count(&node).await, 1 + CHORES);
            }
            let replayed = chore.runs() - before;
            assert!((expected..=3 * REPLAYED_MAX + expected).contains(&replayed), "{replayed}");
            sleep(2 * SECOND).await;
        }
    });
}

#[test]
fn accepted_change_stops_at_a_snapshot_that_was_asked_for() {
    simulate(async {
        let mut cluster = default_cluster(1);
        let nodes = start_chores(&cluster).await;
        nodes[0].execute(Chore::new(4 * SECOND)).await.unwrap();
        sleep(SECOND).await;
        let interim = nodes[0].status().unwrap().snapshots.last.unwrap();
        assert_eq!(nodes[0].node().unwrap().snapshot().await, Ok(interim));

        cluster.settings_mut().accept_changed_replay = true;
        let node = cluster.restart(0, Chores { done: 1000, ..Chores::default() }).await.unwrap();
        assert_eq!(count(&node).await, 1);
    });
}

#[test]
fn changed_replay_makes_no_snapshot_so_the_previous_release_returns() {
    simulate(async {
        let mut cluster = default_cluster(1);
        let slots = core::mem::replace(&mut cluster.settings_mut().node.snapshot_slots, u64::MAX);
        work_at(&start_chores(&cluster).await[0]).await;
        cluster.settings_mut().node.snapshot_slots = slots;

        let refused = cluster.restart(0, Chores { done: 1000, ..Chores::default() }).await;
        assert!(matches!(refused, Err(ServiceError::ChangedReplay(_))));
        sleep(5 * SECOND).await;

        assert_eq!(count(&cluster.restart(0, Chores::default()).await.unwrap()).await, CHORES);
    });
}

#[test]
fn sole_node_with_a_damaged_interim_snapshot_replays_its_log() {
    simulate(async {
        let cluster = default_cluster(1);
        let chore = work_at(&start_chores(&cluster).await[0]).await;
        cluster.stop(0).await;
        for image in images(&cluster.dir(0)) {
            fs::write(&image, vec![7; fs::read(&image).unwrap().len()]).unwrap();
        }

        let (replayed, node) =
            runs_during(chore, Box::pin(cluster.restart(0, Chores::default()))).await;
        assert_eq!(replayed, CHORES);
        assert_eq!(count(&node.unwrap()).await, CHORES);
    });
}
