//! Each request logs one event, which says where its time went.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Mutex;
use std::time::Duration;

use paxos::sim::simulate;
use paxos::types::request::{RequestNumber, SessionRequest};
use paxos::{AppNode, Consistency, Group, SessionToken, Slot};
use tokio::join;
use tokio::time::{Instant, sleep, timeout};
use tracing::field::{Field, Visit};
use tracing::{Instrument as _, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;

use super::deadlines::{APP_GROUP, start_hosts, without_replica};
use crate::support::chores::{Chore, Chores, default_cluster, start_chore_tables, start_chores};

const MILLI: Duration = Duration::from_millis(1);

/// The events so far, each with the id of its span.
static EVENTS: Mutex<Vec<(Option<u64>, Event)>> = Mutex::new(Vec::new());

#[derive(Debug, Default)]
struct Event(BTreeMap<&'static str, String>);

impl Visit for Event {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}").replace('"', ""));
    }
}

impl Event {
    /// Checks `name=value` pairs. An empty value stands for an absent field.
    #[track_caller]
    fn assert_has(&self, fields: &str) {
        for (name, value) in fields.split(' ').map(|field| field.split_once('=').unwrap()) {
            assert_eq!(self.0.get(name).map_or("", String::as_str), value, "{name} in {self:?}");
        }
    }

    fn millis(&self, stage: &str) -> f64 {
        self.0[&*format!("{stage}_ms")].parse().unwrap()
    }

    /// Allows for the simulated network and disks, and for the sweep that finds timeouts.
    #[track_caller]
    fn assert_times(&self, queued: f64, replicating: f64, applying: f64) {
        let stages = [("queued", queued), ("replicating", replicating), ("applying", applying)];
        for (stage, expected) in stages {
            assert!((self.millis(stage) - expected).abs() < 100.0, "{stage} in {self:?}");
        }
    }
}

struct Collector;

impl<S: Subscriber + for<'span> LookupSpan<'span>> Layer<S> for Collector {
    fn on_event(&self, event: &tracing::Event<'_>, context: Context<'_, S>) {
        let mut fields = Event::default();
        event.record(&mut fields);
        let span = context.event_span(event).map(|span| span.id().into_u64());
        EVENTS.lock().unwrap().push((span, fields));
    }
}

/// Simulates `test` in a process of its own, since a subscriber changes what other tests do.
fn simulate_with_events(level: Level, test: impl Future<Output = ()>) {
    if testkit::in_child_process(&[]) {
        let targets = Targets::new()
            .with_target("paxos::requests", level)
            .with_target("caller", Level::DEBUG);
        let subscriber = tracing_subscriber::registry().with(targets).with(Collector);
        tracing::subscriber::set_global_default(subscriber).unwrap();
        simulate(test);
    }
}

/// Runs `call` in a new span. Returns its result, and the only event of that span.
async fn followed<T>(call: impl Future<Output = T>) -> (T, Event) {
    let span = tracing::info_span!(target: "caller", "call");
    let id = span.id().map(|id| id.into_u64());
    let began = Instant::now();
    let result = Box::pin(call).instrument(span).await;

    let [event] = take_events(id);
    let stages = event.0.keys().filter_map(|name| name.strip_suffix("_ms"));
    let sum: f64 =
        stages.filter(|stage| *stage != "backlog").map(|stage| event.millis(stage)).sum();
    let took = began.elapsed().as_secs_f64() * 1e3;
    assert!((sum - took).abs() < 0.01, "{event:?} took {took} ms");
    (result, event)
}

fn take_events<const N: usize>(span: Option<u64>) -> [Event; N] {
    let mut events = EVENTS.lock().unwrap();
    let taken = events.extract_if(.., |(id, _)| *id == span).map(|(_, event)| event);
    taken.collect::<Vec<_>>().try_into().unwrap()
}

/// Returns the index of the leader, after each node has opened its session.
async fn warm_up(nodes: &[AppNode<Chores>]) -> usize {
    for node in nodes {
        node.execute(Chore::millis(0)).await.unwrap();
    }
    EVENTS.lock().unwrap().clear();
    nodes.iter().position(|node| node.group().leader() == node.host().id()).unwrap()
}

/// Sends each kind of request, and checks that it logs one event with these `fields`.
async fn assert_each_kind_logs(group: &Group<Chores>, fields: &str) {
    let chore = Chore::millis(0);
    let check = |kind: &str, event: Event| {
        event.assert_has(&format!("kind={kind} outcome=ok stage= attempts=1 {fields}"));
        event
    };

    let (applied, event) = followed(group.execute_at(chore)).await;
    let event = check("write", event);
    event.assert_has(&format!("slot={}", applied.unwrap().slot.number()));
    assert!(["node", "session", "number"].iter().all(|name| event.0.contains_key(name)));
    check("write", followed(group.execute_all(vec![chore; 2])).await.1);

    let (session, event) = followed(group.open_session(1000 * MILLI)).await;
    let session = session.unwrap();
    let named = format!("session={:x}", session.bits());
    check("open_session", event).assert_has(&named);
    let number = RequestNumber::new(7);
    let request = SessionRequest { session, request: number, acknowledged_below: number };
    let (_, event) = followed(group.execute_in_session(request, chore)).await;
    check("write", event).assert_has(&format!("{named} number=7"));
    check("close_session", followed(group.close_session(session)).await.1).assert_has(&named);

    for (kind, consistency) in [
        ("linearizable_read", Consistency::Linearizable),
        ("quorum_read", Consistency::Quorum),
        ("at_least_read", Consistency::AtLeast(Slot::FIRST)),
        ("stale_read", Consistency::Stale { lag_max: 1000 * MILLI }),
    ] {
        check(kind, followed(group.query_with(consistency, chore)).await.1).assert_has("session=");
    }

    let mut token = SessionToken::new();
    check("write", followed(group.execute_with_token(&mut token, chore)).await.1);
    check("at_least_read", followed(group.query_with_token(&mut token, chore)).await.1);
}

#[test]
fn each_kind_of_request_logs_once_through_each_handle() {
    simulate_with_events(Level::DEBUG, async {
        let cluster = default_cluster(4);
        let hosts = start_hosts(&cluster).await;
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let voter = hosts[0].placement(APP_GROUP).unwrap().voters[0];
        let host = hosts.iter().find(|host| host.id() == Some(voter)).unwrap();

        for id in [paxos::GroupId::new(0), APP_GROUP] {
            let local = format!("group={} node={} remote_ms=", id.number(), voter.number());
            assert_each_kind_logs(&host.group(id).await.unwrap(), &local).await;
            let remote = format!("group={} applying_ms=", id.number());
            assert_each_kind_logs(&client.group(id).await.unwrap(), &remote).await;
        }
        let routed = without_replica(&hosts, APP_GROUP).await;
        assert_each_kind_logs(&routed, "group=1 applying_ms=").await;
    });
}

#[test]
fn slow_work_counts_as_applying_and_what_waits_for_it_as_queued() {
    simulate_with_events(Level::DEBUG, async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        warm_up(&nodes).await;

        for group in nodes.iter().map(AppNode::group) {
            let behind = async {
                sleep(300 * MILLI).await;
                join!(followed(group.execute(Chore::millis(0))), followed(group.read(|_| ())))
            };
            let ((_, slow), ((_, write), (_, read))) =
                join!(followed(group.execute(Chore::millis(1000))), behind);
            slow.assert_times(0.0, 0.0, 1000.0);
            write.assert_times(700.0, 0.0, 0.0);
            read.assert_times(700.0, 0.0, 0.0);
            assert!(read.millis("backlog") > 600.0, "{read:?}");

            followed(group.query(Chore::millis(400))).await.1.assert_times(0.0, 0.0, 400.0);
        }
    });
}

#[test]
fn slow_work_on_tables_counts_as_applying() {
    simulate_with_events(Level::DEBUG, async {
        let cluster = default_cluster(1);
        let group = start_chore_tables(&cluster).await.remove(0);

        followed(group.execute(Chore::millis(600))).await.1.assert_times(0.0, 0.0, 600.0);
        followed(group.group().query(Chore::millis(400))).await.1.assert_times(0.0, 0.0, 400.0);
    });
}

#[test]
fn wait_for_a_quorum_counts_as_replicating_and_wait_for_a_leader_as_queued() {
    simulate_with_events(Level::DEBUG, async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let leader = warm_up(&nodes).await;
        // A command of a new shape would wait for the followers' approval, and its random id decides that.
        let chore = Chore::millis(0);
        nodes[leader].execute(chore).await.unwrap();
        let followers = [1, 2].map(|step| (leader + step) % 3);
        join!(cluster.stop(followers[0]), cluster.stop(followers[1]));

        let group = nodes[leader].group().with_timeout(300 * MILLI);
        let write = || followed(group.execute(chore));
        let read = || followed(group.read(|_| ()));
        let ((_, written), (_, answered)) = join!(write(), read());
        written.assert_has("outcome=unknown reason=Timeout stage=replicating");
        assert!(written.0.contains_key("slot") && written.0.contains_key("session"));
        answered.assert_has("outcome=rejected stage=replicating");
        written.assert_times(0.0, 300.0, 0.0);
        answered.assert_times(0.0, 300.0, 0.0);

        sleep(5000 * MILLI).await;
        for event in [write().await.1, read().await.1] {
            event.assert_has("outcome=rejected reason=NoLeader stage=queued slot=");
            event.assert_times(300.0, 0.0, 0.0);
        }
    });
}

#[test]
fn request_without_an_answer_logs_its_stage_and_no_data() {
    simulate_with_events(Level::DEBUG, async {
        let cluster = default_cluster(1);
        let nodes = start_chores(&cluster).await;
        warm_up(&nodes).await;
        let group = nodes[0].group().with_timeout(300 * MILLI);

        let (outcome, event) = followed(group.read(|_| -> u8 { panic!("password") })).await;
        assert!(outcome.unwrap_err().to_string().contains("password"));
        event.assert_has("outcome=rejected reason=Answer stage=applying");
        assert!(!format!("{event:?}").contains("password"));

        let (_, event) = followed(group.execute(Chore::millis(2000))).await;
        event.assert_has("outcome=unknown reason=Timeout stage=applying");
        event.assert_times(0.0, 0.0, 300.0);
        let (_, event) = followed(group.read(|_| ())).await;
        event.assert_has("outcome=rejected reason=TimedOut stage=backlog");
        let (_, event) = followed(timeout(100 * MILLI, group.read(|_| ()))).await;
        event.assert_has("outcome=cancelled reason= stage=backlog");

        cluster.stop(0).await;
        let (_, event) = followed(group.execute(Chore::millis(0))).await;
        event.assert_has("outcome=rejected reason=Stopped stage=queued");
    });
}

#[test]
fn remote_client_and_its_node_log_the_same_session_and_number() {
    simulate_with_events(Level::DEBUG, async {
        let cluster = default_cluster(3);
        let _nodes = start_chores(&cluster).await;
        let client = paxos::connect::<Chores>(cluster.settings(0)).await.unwrap();
        client.execute(Chore::millis(0)).await.unwrap();
        EVENTS.lock().unwrap().clear();

        let (_, of_client) = followed(client.execute(Chore::millis(500))).await;
        let [of_node] = take_events(None);
        of_node.assert_times(0.0, 0.0, 500.0);
        assert!(of_client.millis("remote") >= of_node.millis("applying"), "{of_client:?}");
        for name in ["node", "session", "number", "slot"] {
            assert_eq!(of_client.0[name], of_node.0[name], "{name}");
        }

        let hasty = client.with_timeout(300 * MILLI);
        let (_, event) = followed(hasty.execute(Chore::millis(1000))).await;
        event.assert_has("outcome=unknown reason=Timeout stage=remote");
    });
}

#[test]
fn requests_log_nothing_above_debug_level() {
    simulate_with_events(Level::INFO, async {
        let cluster = default_cluster(1);
        let nodes = start_chores(&cluster).await;

        nodes[0].execute(Chore::millis(0)).await.unwrap();
        nodes[0].read(|_| ()).await.unwrap();
        assert!(EVENTS.lock().unwrap().is_empty());
    });
}
