//! Replicas whose states differ, and their repair.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures::future::join_all;
use paxos_core::ids::RequestNumber;
use paxos_env::fs;

use super::support::groups::{create, group, settled};
use super::*;
use crate::equal_states::visibility::Use;
use crate::operations::admin::{Answer, Handler, Request};
use crate::runtime::shared::Shared;
use crate::service::{HostService, Kinds, Opener, TestCluster, connect};
use crate::types::codec::cbor;
use crate::types::error::{ClientError, Rejection, StopReason};
use crate::types::machine::StateDigest;
use crate::types::request::SessionRequest;

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) enum Command {
    Deposit(u64),
    AddJobs(u64),
    TakeAnyJob,
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Ledger {
    /// Atomic, so that a read can corrupt it.
    balance: AtomicU64,
    jobs: HashMap<u64, bool>,
    taken: Vec<u64>,
    has_digest: bool,
}

impl Ledger {
    pub(super) fn balance(&self) -> u64 {
        self.balance.load(Ordering::Relaxed)
    }
}

impl App for Ledger {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, _: &Context, command: Command) -> u64 {
        match command {
            Command::Deposit(amount) => *self.balance.get_mut() += amount,
            Command::AddJobs(count) => self.jobs.extend((0..count).map(|job| (job, true))),
            Command::TakeAnyJob => {
                let job = *self.jobs.keys().next().unwrap();
                self.jobs.remove(&job);
                self.taken.push(job);
            }
        }
        self.balance()
    }

    fn digest(&self) -> Option<StateDigest> {
        crate::app::digest(&(&self.balance, &self.taken)).filter(|_| self.has_digest)
    }
}

/// The next release, which counts deposits.
#[derive(Default, Deserialize, Serialize)]
struct Counting {
    balance: AtomicU64,
    #[serde(default)]
    deposits: u64,
}

impl App for Counting {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, _: &Context, command: Command) -> u64 {
        if let Command::Deposit(amount) = command {
            *self.balance.get_mut() += amount;
            self.deposits += 1;
        }
        *self.balance.get_mut()
    }
}

pub(super) fn shared<A: App>(node: &AppNode<A>) -> Arc<Shared> {
    node.node().unwrap().shared()
}

pub(super) fn alarm(shared: &Shared) -> Option<String> {
    let mut problems = shared.problems.list().into_iter();
    problems.find(|problem| problem.name == "divergence_alarm").map(|problem| problem.cause)
}

pub(super) async fn until(what: &str, holds: impl Fn() -> bool) {
    eventually(what, async || holds().then_some(())).await;
}

pub(super) async fn send<A: App<Command = Command>>(
    node: &AppNode<A>,
    command: Command,
) -> A::Reply {
    let attempt = async || match node.execute(command).await {
        Err(error) if error.is_retryable() => None,
        outcome => Some(outcome.unwrap()),
    };
    eventually("a reply", attempt).await
}

pub(super) async fn read<A: App, T: Send + 'static>(node: &AppNode<A>, look: fn(&A) -> T) -> T {
    eventually("a read", async || node.read(look).await.ok()).await
}

/// Waits until all nodes are ready and give one answer.
pub(super) async fn one_answer<A: App, T: PartialEq + Send + 'static>(
    nodes: &[AppNode<A>],
    look: fn(&A) -> T,
) -> T {
    let attempt = async || {
        let mut answers = join_all(nodes.iter().map(|node| read(node, look))).await;
        answers.dedup();
        let are_ready = nodes.iter().all(|node| node.health().is_ready());
        answers.pop().filter(|_| answers.is_empty() && are_ready)
    };
    eventually("one answer", attempt).await
}

/// Waits until an audit has confirmed all that the replica has applied.
pub(super) async fn confirmed(shared: &Shared) {
    let applied = shared.applied();
    until("an audit", || shared.status().comparison.confirmed >= Some(applied)).await;
}

pub(super) fn corrupt(ledger: &Ledger) {
    ledger.balance.fetch_add(1000, Ordering::Relaxed);
}

/// Starts three nodes that agree on a balance of 100.
pub(super) async fn funded(cluster: &TestCluster, has_digest: bool) -> Vec<AppNode<Ledger>> {
    let nodes = cluster.start(|| Ledger { has_digest, ..Ledger::default() }).await.unwrap();
    send(&nodes[0], Command::Deposit(100)).await;
    for node in &nodes {
        assert_eq!(read(node, Ledger::balance).await, 100);
        confirmed(&shared(node)).await;
    }
    nodes
}

async fn clear_alarm<A: App>(node: &AppNode<A>) -> Answer {
    Handler::new(node.node().unwrap(), None).answer(Request::ClearAlarm).await
}

#[test]
#[ignore = "slow"]
fn counter_that_starts_at_three_slots_ends_with_one_count() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        for node in &cluster.start(Ledger::default).await.unwrap() {
            send(node, Command::Deposit(1)).await;
            node.node().unwrap().snapshot().await.unwrap();
        }

        let nodes = cluster.start(Counting::default).await.unwrap();
        let deposits = one_answer(&nodes, |state| state.deposits).await;
        let alarms: Vec<_> = nodes.iter().filter_map(|node| alarm(&shared(node))).collect();
        assert!(alarms.len() == 2 && alarms[0].contains("in `deposits`"), "{alarms:?}");

        assert_eq!(send(&nodes[2], Command::Deposit(1)).await, 4);
        assert_eq!(one_answer(&nodes, |state| state.deposits).await, deposits + 1);
    });
}

#[tokio::test]
#[ignore = "slow"]
async fn order_of_a_hash_map_ends_with_one_answer_with_and_without_a_digest() {
    for has_digest in [false, true] {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = funded(&cluster, has_digest).await;
        send(&nodes[0], Command::AddJobs(50)).await;
        nodes[0].execute_all(vec![Command::TakeAnyJob; 50]).await.unwrap();

        // Commands that are in flight during the repair count once.
        let write = async |node| {
            let mut count = 0;
            while nodes.iter().map(|node| shared(node).metrics().states_repaired).sum::<u64>() < 2 {
                send(node, Command::Deposit(1)).await;
                count += 1;
            }
            count
        };
        let counts = timeout(PATIENCE, join_all(nodes.iter().map(write))).await.unwrap();
        assert_eq!(one_answer(&nodes, |ledger| ledger.taken.clone()).await.len(), 50);
        assert_eq!(one_answer(&nodes, Ledger::balance).await, 100 + counts.iter().sum::<u64>());
    }
}

/// **H14** A repair restores a durable snapshot of the verdict's slot or a later one, before the
/// replica applies any later slot.
#[test]
fn h14_repair_and_alarm_of_a_corrupt_leader_survive_restarts() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = funded(&cluster, false).await;
        let session = nodes[0].open_session(PATIENCE * 10).await.unwrap();
        let number = RequestNumber::new(1);
        let request = SessionRequest { session, request: number, acknowledged_below: number };
        read(&nodes[0], corrupt).await;
        nodes[0].execute_in_session(request, Command::Deposit(1)).await.unwrap();
        nodes[0].node().unwrap().snapshot().await.unwrap();

        assert_eq!(one_answer(&nodes, Ledger::balance).await, 101);
        assert!(alarm(&shared(&nodes[0])).unwrap().contains("in `balance`"));
        assert_eq!(alarm(&shared(&nodes[1])), None);
        let saved = fs::read(cluster.dir(0).join("audit/0/first.cbor")).unwrap();
        assert!(cbor::decode::<Ledger>(&saved, 100).unwrap().balance() > 1000);

        // A retry is not applied again, and does not get the wrong reply again.
        let retry =
            nodes[0].execute_in_session(request, Command::Deposit(1)).await.map(|it| it.reply);
        assert!(matches!(retry, Ok(101) | Err(ClientError::ReplyNotKept { .. })), "{retry:?}");

        let node = cluster.restart(0, Ledger::default()).await.unwrap();
        assert_eq!(read(&node, Ledger::balance).await, 101);
        assert_eq!(shared(&node).metrics().states_diverged, 0);
        assert!(node.prometheus().contains("divergence_alarm"));
        assert!(matches!(clear_alarm(&node).await, Answer::AlarmCleared(it) if it.cleared == 1));
        assert_eq!(alarm(&shared(&node)), None);
        assert_eq!(alarm(&shared(&cluster.restart(0, Ledger::default()).await.unwrap())), None);
    });
}

/// **H12** From the slot of a verdict that it loses, until it is repaired or kept, a replica gives
/// no reply, answer or snapshot from its state, even after a restart.
#[test]
#[ignore = "slow"]
fn h12_replica_without_a_source_of_its_release_answers_nothing() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = funded(&cluster, false).await;
        let canary = cluster.restart(0, Counting::default()).await.unwrap();
        read(&canary, |state| state.balance.store(7, Ordering::Relaxed)).await;
        send(&nodes[1], Command::Deposit(1)).await;
        until("the verdict", || shared(&canary).visibility.refuses(Use::Reply)).await;
        canary.node().unwrap().snapshot().await.unwrap();
        assert!(!canary.health().is_ready());

        let canary = cluster.open(0, Counting::default()).await.unwrap();
        let refusal = Err(ClientError::Rejected(Rejection::Diverged));
        assert_eq!(canary.execute(Command::Deposit(1)).await, refusal);
        eventually("a refusal", async || {
            (Err(canary.read(|state| state.deposits).await.unwrap_err()) == refusal).then_some(())
        })
        .await;
        assert!(matches!(clear_alarm(&canary).await, Answer::Error(_)));
        let client = connect::<Ledger>(cluster.settings(0)).await.unwrap();
        assert_eq!(client.execute(Command::Deposit(1)).await, Ok(102));

        let mut balances = canary.changes(|state| state.balance.load(Ordering::Relaxed));
        assert!(timeout(Duration::from_millis(100), balances.next()).await.is_err());

        let upgraded = [canary, cluster.restart(1, Counting::default()).await.unwrap()];
        assert_eq!(timeout(PATIENCE, balances.next()).await, Ok(Ok(102)));
        assert_eq!(one_answer(&upgraded, |state| state.balance.load(Ordering::Relaxed)).await, 102);
    });
}

#[test]
#[ignore = "slow"]
fn majority_that_dropped_a_field_loses_even_after_a_restart() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = funded(&cluster, false).await;
        cluster.stop(2).await;
        for node in &nodes[..2] {
            shared(node).note_ignored_field();
        }
        join_all(nodes[..2].iter().map(|node| read(node, corrupt))).await;
        for node in &nodes[..2] {
            node.node().unwrap().snapshot().await.unwrap();
        }

        let nodes = cluster.start(Ledger::default).await.unwrap();
        assert_eq!(one_answer(&nodes, Ledger::balance).await, 100);
    });
}

#[test]
#[ignore = "slow"]
fn remaining_replicas_choose_again_when_the_source_of_a_repair_goes_down() {
    simulate(async {
        let mut cluster = TestCluster::new(3).unwrap();
        cluster.settings_mut().repair_without_evidence = true;
        cluster.settings_mut().node.snapshot_send_bytes_per_second = 1;
        let mut nodes = funded(&cluster, false).await;
        cluster.settings_mut().node.snapshot_send_bytes_per_second = 1 << 20;
        for index in [1, 2] {
            // The slow node wins the tie, as the only one that never restored a snapshot.
            nodes[index].node().unwrap().snapshot().await.unwrap();
            nodes[index] = cluster.restart(index, Ledger::default()).await.unwrap();
        }
        send(&nodes[0], Command::AddJobs(50)).await;
        nodes[0].execute_all(vec![Command::TakeAnyJob; 25]).await.unwrap();
        until("the verdict", || nodes[1..].iter().all(|node| alarm(&shared(node)).is_some())).await;

        cluster.stop(0).await;
        let taken = one_answer(&nodes[1..], |ledger| ledger.taken.clone()).await;
        assert_eq!(send(&nodes[2], Command::Deposit(1)).await, 101);

        let returned = [cluster.restart(0, Ledger::default()).await.unwrap(), nodes[1].clone()];
        assert_eq!(one_answer(&returned, |ledger| ledger.taken.clone()).await, taken);
    });
}

#[test]
#[ignore = "slow"]
fn minority_with_an_explicit_digest_stops() {
    simulate(async {
        let mut cluster = TestCluster::new(3).unwrap();
        cluster.settings_mut().node.digest_slots = 32;
        let nodes = funded(&cluster, true).await;
        read(&nodes[2], corrupt).await;
        send(&nodes[0], Command::Deposit(1)).await;
        until("the verdict", || shared(&nodes[2]).visibility.refuses(Use::Reply)).await;

        for _ in 0..32 {
            send(&nodes[0], Command::Deposit(1)).await;
        }
        let stopped = || shared(&nodes[2]).status().stopped;
        until("the stop", || matches!(stopped(), Some(StopReason::Diverged { .. }))).await;
    });
}

/// **H9** Checks and verdicts are values in the log. A replica obeys only those that name its
/// incarnation, and a verdict only if it is about the last check that the replica answered.
#[test]
fn h9_replayed_checks_are_skipped() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = funded(&cluster, false).await;
        let applied = shared(&nodes[0]).applied();
        assert!(shared(&nodes[0]).metrics().state_checks > 0);
        join_all((0..3).map(|index| cluster.stop(index))).await;

        let alone = shared(&cluster.open(0, Ledger::default()).await.unwrap());
        until("the replay", || alone.applied() >= applied).await;
        assert_eq!(alone.metrics().state_checks, 0);
    });
}

#[test]
#[ignore = "slow"]
fn group_of_a_host_is_repaired_and_becomes_quiescent() {
    simulate(async {
        let site = Site::new().await;
        let kinds = || Kinds::new().app("ledger", |_| Ledger::default());
        let open =
            async |host| Opener::new(site.settings(host)).kinds(kinds()).host().await.unwrap();
        let hosts = join_all([0, 1, 2].map(open)).await;
        timeout(PATIENCE, join_all(hosts.iter().map(HostService::ready))).await.unwrap();
        create(&hosts[0], [1], "ledger").await;
        let mut replicas = Vec::new();
        for host in &hosts {
            let replica = settled(async || host.app::<Ledger>(group(1)).await).await.unwrap();
            eventually("a read", async || replica.read(Ledger::balance).await.ok()).await;
            replicas.push(replica);
        }

        replicas[1].read(corrupt).await.unwrap();
        replicas[0].execute(Command::Deposit(1)).await.unwrap();
        let running: Vec<_> = replicas.iter().map(|replica| replica.node().unwrap()).collect();
        let all: Vec<_> = running.iter().map(|node| node.shared()).collect();
        until("the repair", || all[1].metrics().states_repaired == 1).await;
        assert_eq!(replicas[1].read(Ledger::balance).await, Ok(1));
        until("the alarm", || hosts[1].prometheus().contains("divergence_alarm")).await;

        let wakes = || all.iter().map(|shared| shared.metrics().wakes).sum::<u64>();
        eventually("two seconds without a wake-up", async || {
            let before = wakes();
            sleep(Duration::from_secs(2)).await;
            (wakes() == before).then_some(())
        })
        .await;
    });
}

#[test]
fn node_that_replayed_commands_is_ready_only_after_a_comparison() {
    simulate(async {
        let mut cluster = TestCluster::new(3).unwrap();
        cluster.settings_mut().node.request_timeout = PATIENCE;
        funded(&cluster, false).await;

        let wrong = Ledger { balance: 7.into(), ..Ledger::default() };
        let restarted = cluster.restart(2, wrong).await.unwrap();
        assert!(alarm(&shared(&restarted)).is_some());
        assert_eq!(read(&restarted, Ledger::balance).await, 100);
    });
}
