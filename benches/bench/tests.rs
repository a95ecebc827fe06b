//! Tests of the load generator, and guards for the counts that do not depend on the machine's speed.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bench_keys::hash;
use paxos::bench::{Answer, Bench, Caller, Load, LoadError};
use paxos::tables::{TableApp as _, Transaction, View};
use paxos::{Settings, TestCluster};
use tokio::sync::Semaphore;

use crate::records::{
    BY_HASH, BY_VERSION, Command, IndexedRecords, RECORDS, Record, Records, StoredRecords,
};
use crate::report::Report;

async fn run(line: &str) -> Report {
    let options = crate::parse(line.split(' ').map(str::to_owned)).expect("the line is valid");
    let report = crate::run(options).await.expect("the run ends");
    println!("{}", crate::table::table(&report));
    report
}

async fn until(condition: impl Fn() -> bool) {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < Duration::from_secs(60), "the condition never held");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_counted_command_reaches_the_app() {
    let cluster = TestCluster::with_settings(3, Settings::default()).unwrap();
    let nodes = cluster.start(|| Records::new(false)).await.unwrap();
    let bench = Bench::commands(&nodes, |key| Command::Put { key, record: Record::new(0, 1) });

    let running = bench.start(Load::closed(6).warm_up(Duration::ZERO)).await.unwrap();
    let answered = running.progress();
    until(|| answered() > 200).await;
    let measurement = running.finish().await.unwrap();

    let first_free = |records: &Records| (0..u64::MAX).find(|key| records.get(*key).is_none());
    assert_eq!(nodes[0].read(first_free).await.unwrap(), Some(answered()));
    assert!(nodes.iter().all(|node| node.node().unwrap().metrics().requests > 5));
    assert_eq!(measurement.errors, 0);
    assert!(measurement.costs.unwrap().syncs_per_command > 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_that_tables_refuse_is_no_write() {
    let cluster = TestCluster::new(1).unwrap();
    let nodes = cluster.start_tables::<StoredRecords>().await.unwrap();
    // An empty queue has no first row to remove.
    let bench = Bench::commands(&nodes, |number| Command::Enqueue(Record::new(number, 1)));

    let load = Load::closed(1).warm_up(Duration::ZERO).duration(Duration::from_millis(500));
    let measurement = bench.run(load).await.unwrap();

    assert!(measurement.writes.is_none(), "{measurement:?}");
    assert!(measurement.error.is_none_or(|error| error.contains("`apply` returned an error")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_release_handles_every_row_in_each_step() {
    let report = run("--app record --replicas 1 --entries 5000 --seconds 0.1 --next-release").await;

    let names = report.steps.iter().map(|step| step.name);
    assert!(names.eq(["insert", "scan", "index", "migration", "timers"]));
    assert!(report.steps[..4].iter().all(|step| step.rows > 0 && step.rows % 5000 == 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_get_the_writes() {
    for flag in ["", " --remote", " --remote --state watched --entries 3 --own-keys"] {
        let line = format!("--smoke --app record --replicas 1 --clients 1 --consumers 3{flag}");
        let report = run(&line).await;

        let delivered = &report.rows[1].measurement;
        assert!(delivered.reads.is_some() && delivered.errors == 0, "{delivered:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_and_reads_take_their_given_time() {
    let load = "--app record --clients 1 --reads 50 --seconds 1";
    let report = run(&format!("{load} --command-micros 5000 --query-micros 15000")).await;

    let measurement = &report.rows[0].measurement;
    assert!(measurement.writes.unwrap().p50 >= 4900.0, "{measurement:?}");
    assert!(measurement.reads.unwrap().p50 >= 14_700.0, "{measurement:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_load_has_a_line_for_each_run_and_a_note_with_their_median() {
    let mut report = run("--smoke --replicas 1 --warm-up 0.1 --clients 1,2 --repeat 3").await;
    assert!(report.rows.iter().map(|row| row.measurement.clients).eq([1, 1, 1, 2, 2, 2]));

    for (row, rate) in report.rows.iter_mut().zip([30.0, 10.0, 11.0, 5.0, 7.0, 6.0]) {
        row.measurement.answers_per_second = rate;
    }
    let table = crate::table::table(&report).to_string();
    let notes = "1 client: the median of 3 runs is 11 answers/s, from 10 to 30\n\
                 2 clients: the median of 3 runs is 6 answers/s, from 5 to 7";
    assert!(table.ends_with(notes), "{table}");
}

#[test]
#[cfg(target_os = "linux")]
fn title_says_if_the_directory_is_in_memory() {
    for (dir, is_in_memory) in [("/dev/shm", true), ("/proc", false)] {
        let options = crate::parse(["--app", "record", "--dir", dir].map(str::to_owned)).unwrap();
        assert_eq!(crate::setting(&options).contains("in memory"), is_in_memory, "{dir}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn created_groups_take_writes_and_reads_and_report_their_costs() {
    let line = "--app record --groups 3 --entries 10 --reads 50";
    let options = crate::parse(line.split(' ').map(str::to_owned)).unwrap();
    let target = crate::start(&options, Some(3)).await.unwrap();

    let load = Load::closed(3).warm_up(Duration::ZERO);
    let running = options.trial.start(&target, load, load.clients).await.unwrap();
    let answered = running.progress();
    let before = answered();
    until(|| answered() > before + 20).await;

    let measurement = running.finish().await.unwrap();
    assert!(measurement.writes.and(measurement.reads).is_some(), "{measurement:?}");
    assert!(measurement.costs.unwrap().frames_per_command > 0.0);
    target.stop().await.unwrap();
}

/// A closed loop would record one slow request here, although a hundred were delayed.
#[tokio::test]
async fn open_loop_keeps_sending_up_to_its_limit_while_the_server_stalls() {
    let server = Arc::new((AtomicU64::new(0), Semaphore::new(0)));
    let caller = Caller::new(Arc::clone(&server), |server, _| async move {
        server.0.fetch_add(1, Ordering::Relaxed);
        server.1.acquire().await.map(|_| Answer::Writes(1))
    });
    let mut load = Load::open(1000.0).warm_up(Duration::ZERO);
    load.in_flight_max = 100;

    let running = Bench::new([caller]).start(load).await.unwrap();
    until(|| server.0.load(Ordering::Relaxed) >= 100).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(server.0.load(Ordering::Relaxed), 100);
    server.1.add_permits(1);

    let measurement = running.finish().await.unwrap();
    assert!(measurement.unsent > 0 && measurement.writes.unwrap().p50 >= 500e3, "{measurement:?}");

    let longest = measurement.timeline.iter().filter_map(|at| at.max_us).reduce(f64::max);
    assert_eq!(longest, measurement.latency.map(|latency| latency.max));
    assert_eq!(measurement.timeline[0].max_us, None);
}

#[tokio::test]
async fn invalid_loads_panics_and_early_failures_are_reported() {
    let caller = Caller::new((), |_, number| async move {
        assert!(number > 0, "the first call panics");
        if number == 1 { Err("two\nlines") } else { Ok(Answer::Reads(1)) }
    });
    let bench = Bench::new([caller]);
    let short =
        Load::closed(1).warm_up(Duration::from_millis(50)).duration(Duration::from_millis(50));

    for load in [Load::closed(0), Load::closed(usize::MAX), Load::open(0.0), Load::open(f64::NAN)] {
        assert!(matches!(bench.run(load).await, Err(LoadError::Invalid(_))), "{load:?}");
    }
    assert!(matches!(Bench::new([]).run(short).await, Err(LoadError::Invalid(_))));
    assert!(matches!(bench.run(short).await, Err(LoadError::CallerLost)));

    let report = paxos::bench::Report::new("", [&bench.run(short).await.unwrap()]).to_string();
    assert!(report.ends_with("1 requests failed, the first with: two lines"), "{report}");
}

#[tokio::test]
async fn dropping_a_run_stops_its_load() {
    for load in [Load::closed(4), Load::open(0.01)] {
        let handle = Arc::new(());
        let caller = Caller::new(Arc::clone(&handle), |_, _| async { Err::<Answer, _>("refused") });

        drop(Bench::new([caller]).start(load.warm_up(Duration::ZERO)).await.unwrap());

        until(|| Arc::strong_count(&handle) == 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transports_share_one_table() {
    let names = ["quic", "tcp", "grpc", "websocket", "messages"];
    let report =
        run(&format!("--smoke --seconds 2 --app vec --transport {}", names.join(","))).await;

    assert_eq!(crate::table::table(&report).columns()[0].cells, names);
    assert!(report.rows.iter().all(|row| row.measurement.writes.is_some()));
    assert!(report.rows.iter().filter_map(|row| row.allocations_per_answer).all(|each| each > 1.0));

    let narrow = crate::table::for_terminal(&report).to_string();
    assert!(narrow.lines().all(|line| line.len() <= 100), "{narrow}");
    assert!(
        ["transport", "answers/s", "p99 us", "max us", "failed"]
            .iter()
            .all(|name| narrow.contains(name))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_clients_write_and_read_each_kind_of_state() {
    for state in ["rpds", "tables", "indexed --keys zipf"] {
        let line =
            format!("--app record --entries 10 --replicas 1 --remote --reads 50 --state {state}");
        let options = crate::parse(line.split(' ').map(str::to_owned)).unwrap();
        let target = crate::start(&options, None).await.unwrap();

        let load = Load::closed(4).warm_up(Duration::ZERO);
        let running = options.trial.start(&target, load, load.clients).await.unwrap();
        let answered = running.progress();
        let before = answered();
        until(|| answered() > before + 20).await;

        let measurement = running.finish().await.unwrap();
        assert!(measurement.writes.and(measurement.reads).is_some(), "{measurement:?}");
        target.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_moves_its_row_in_both_indexes() {
    let cluster = TestCluster::new(1).unwrap();
    let node = cluster.start_tables::<IndexedRecords>().await.unwrap().remove(0);
    let rows_of_version_zero = |view: &View| {
        [(BY_VERSION, 0), (BY_HASH, hash(0))]
            .map(|(index, key)| view.index(index).get(&key).count())
    };

    node.execute(Command::Fill { keys: 0..3, record: Record::new(0, 1) }).await.unwrap().unwrap();
    assert_eq!(node.read(rows_of_version_zero).await.unwrap(), [0, 0]);

    node.execute(Command::Put { key: 0, record: Record::new(0, 1) }).await.unwrap().unwrap();
    assert_eq!(node.read(rows_of_version_zero).await.unwrap(), [1, 1]);
}

#[test]
fn queue_keeps_its_length_and_moves_on_by_one_key() {
    let cx = paxos::Context::new(paxos::types::cluster::Slot::FIRST, std::time::UNIX_EPOCH);
    let mut tx = Transaction::new::<StoredRecords>();
    let fill = Command::Fill { keys: 0..3, record: Record::new(0, 1) };
    let writes = (1..=4).map(|version| Command::Enqueue(Record::new(version, 1)));
    for command in [fill].into_iter().chain(writes) {
        StoredRecords::apply(&mut tx, &cx, command).unwrap();
    }
    assert!(tx.range(RECORDS, ..).map(|(key, _)| key).eq(4..7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_fills_nodes_of_its_own_app_and_refuses_others() {
    let cluster = TestCluster::new(1).unwrap();
    let node = cluster.start(|| Records::new(false)).await.unwrap().remove(0);
    let connect = async |state: &str| {
        let line = format!("--app record --connect --entries 7 --state {state}");
        let options = crate::parse(line.split(' ').map(str::to_owned)).unwrap();
        crate::apps::connect(cluster.settings(0), options.app.unwrap()).await.map(drop)
    };
    let filled = |records: &Records| (0..10).filter(|key| records.get(*key).is_some()).count();

    let refusal = connect("tables").await.unwrap_err().to_string();
    assert!(refusal.contains("--state tables"), "{refusal}");
    assert_eq!(node.read(filled).await.unwrap(), 0);

    connect("hash").await.unwrap();
    assert_eq!(node.read(filled).await.unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_names_fork_once_snapshots_stall_commands() {
    let cluster = TestCluster::new(1).unwrap();
    let node = cluster.start(|| Records::new(false)).await.unwrap().remove(0);

    for doublings in 0..12 {
        let fill = Command::Fill { keys: 0..2000 << doublings, record: Record::new(0, 100) };
        // A slow machine may time out, or be making a snapshot already.
        let _ = node.execute(fill).await;
        let _ = node.node().unwrap().snapshot().await;

        let problems = node.probes().report().problems;
        if let Some(problem) = problems.iter().find(|problem| problem.name == "state_pauses") {
            assert!(!problem.is_unready() && problem.remedy.contains("App::fork"), "{problem:?}");
            return;
        }
    }
    panic!("no warning: {}", node.health());
}

/// A window that is too small fails every attempt. A starved process may fail one.
#[tokio::test]
#[ignore = "long: needs an idle machine"]
async fn light_writer_leaves_a_busy_node_150_commands_per_slot() {
    for _attempt in 0..5 {
        let report = run("--app bytes --payload 256 --light-writer 10 --seconds 2").await;
        let [_, busy, light] = &report.rows[..] else { panic!("the scenario has three rows") };

        let per_slot = busy.measurement.costs.map(|costs| costs.commands_per_batch);
        if light.measurement.writes.is_some() && per_slot >= Some(150.0) {
            return;
        }
    }
    panic!("the busy node's batches stayed small: see the tables");
}
