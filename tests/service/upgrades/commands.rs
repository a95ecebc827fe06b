//! Clusters whose releases differ in their commands or levels.

use std::time::Duration;

use futures::future::try_join_all;
use paxos::app::{App, Context};
use paxos::service::{AppNode, HostService, Kinds, Opener, ServiceError, TestCluster, connect};
use paxos::settings::Settings;
use paxos::sim::simulate;
use paxos::types::error::{ClientError, Rejection};
use paxos::types::request::SessionRequest;
use paxos_core::ids::{GroupId, RequestNumber};
use scratch_space::Scratch;
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::time::timeout;

use crate::support::hosts::{self, create_empty};

#[derive(Clone, Deserialize, Serialize)]
enum Plain {
    Deposit { amount: u64 },
}

#[derive(Clone, Deserialize, Serialize)]
enum Extended {
    Deposit {
        amount: u64,
        #[serde(default)]
        fee: u64,
        memo: Option<String>,
    },
    Double,
}

fn deposit(fee: u64) -> Extended {
    Extended::Deposit { amount: 100, fee, memo: None }
}

const DEPOSIT: Plain = Plain::Deposit { amount: 100 };

#[derive(Default, Deserialize, Serialize)]
struct Ledger {
    balance: u64,
}

impl App for Ledger {
    type Command = Plain;
    type Reply = u64;
    const REMOVED_FIELDS: &[&str] = &["memo"];

    fn apply(&mut self, _: &Context, Plain::Deposit { amount }: Plain) -> u64 {
        self.balance += amount;
        self.balance
    }
}

/// The next release. From level 1 on, it also counts deposits.
#[derive(Default, Deserialize, Serialize)]
struct FeeLedger<const LEVEL: u32 = 0> {
    balance: u64,
    #[serde(default)]
    deposits: u64,
}

impl<const LEVEL: u32> App for FeeLedger<LEVEL> {
    type Command = Extended;
    type Reply = u64;

    fn apply(&mut self, cx: &Context, command: Extended) -> u64 {
        match command {
            Extended::Deposit { amount, fee, .. } => {
                self.balance += amount - fee;
                self.deposits += u64::from(cx.level() >= 1);
            }
            Extended::Double => self.balance *= 2,
        }
        self.balance
    }

    fn level(&self) -> u32 {
        LEVEL
    }

    fn level_of(command: &Extended) -> u32 {
        if matches!(command, Extended::Double) { LEVEL } else { 0 }
    }
}

fn with_fees() -> FeeLedger {
    FeeLedger::default()
}

/// Keeps a loaded machine from timing out requests, or making a member seem down.
fn be_patient(settings: &mut Settings) {
    settings.node.request_timeout = PATIENCE;
    settings.config.election_timeout = Duration::from_secs(2);
}

fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new(3).unwrap();
    be_patient(cluster.settings_mut());
    cluster
}

async fn is_connected<A: App>(node: &AppNode<A>) {
    let count = || node.node().unwrap().status().replica.connected_peers.len();
    eventually("both peers", async || (count() == 2).then_some(())).await;
}

async fn restart<A: App>(cluster: &TestCluster, index: usize, state: A) -> AppNode<A> {
    let node = cluster.restart(index, state).await.unwrap();
    is_connected(&node).await;
    node
}

#[track_caller]
fn assert_unsupported<T: core::fmt::Debug>(
    outcome: Result<T, ClientError>,
    name: &str,
    members: &[u16],
) {
    let error = outcome.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains(name), "{error}");
    let ClientError::Rejected(Rejection::Unsupported(reason)) = error else { panic!("{error}") };
    assert_eq!(reason.members.iter().map(|id| id.number()).collect::<Vec<_>>(), members);
}

async fn assert_stops_at_fee(cluster: &TestCluster, index: usize) {
    let error = cluster.restart(index, Ledger::default()).await.unwrap_err().to_string();
    assert!(error.contains("would ignore `Deposit.fee`"), "{error}");
}

/// **U6** A node proposes a command only after every reachable member that can be asked has said,
/// in its current incarnation, that it reads that command, or commands of the same shapes, without
/// loss. A field that the member's release has removed is no loss. A member says so of all commands
/// by naming the node's own executable.
#[test]
fn u6_new_fields_and_variants_wait_for_the_last_member() {
    simulate(async {
        let cluster = cluster();
        let old = cluster.start(Ledger::default).await.unwrap();
        let canary = restart(&cluster, 2, with_fees()).await;

        assert_eq!(canary.execute(deposit(0)).await, Ok(100));
        assert_unsupported(canary.execute(deposit(3)).await, ": `Deposit.fee` would", &[1, 2]);
        assert_unsupported(canary.execute(Extended::Double).await, "`Double`", &[1, 2]);
        assert_unsupported(canary.execute_all(vec![deposit(0), deposit(3)]).await, "fee", &[1, 2]);
        assert_eq!(canary.execute_all(vec![deposit(0); 2]).await, Ok(vec![200, 300]));
        assert_eq!(old[0].execute(DEPOSIT).await, Ok(400));

        let request = SessionRequest {
            session: canary.open_session(10 * PATIENCE).await.unwrap(),
            request: RequestNumber::new(1),
            acknowledged_below: RequestNumber::new(1),
        };
        restart(&cluster, 1, with_fees()).await;
        assert_unsupported(canary.execute_in_session(request, deposit(3)).await, "fee", &[1]);

        let last = restart(&cluster, 0, with_fees()).await;
        assert_eq!(last.execute_in_session(request, deposit(3)).await.unwrap().reply, 497);
        let balances = try_join_all((0..200).map(|_| canary.execute(deposit(99)))).await.unwrap();
        assert_eq!(balances, (498..698).collect::<Vec<_>>(), "held commands keep their order");

        // The approval of fees lapses when a member is rolled back.
        assert_eq!(last.read(|ledger| ledger.balance).await, Ok(697));
        last.node().unwrap().snapshot().await.unwrap();
        let rolled_back = restart(&cluster, 0, Ledger::default()).await;
        assert_unsupported(canary.execute(deposit(99)).await, "fee", &[1]);
        assert_eq!(rolled_back.execute(DEPOSIT).await, Ok(797));
    });
}

/// **U7** A node rejects a remote client's command of which it would lose a part.
#[test]
fn u7_newer_remote_client_is_refused_what_the_nodes_lack() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start(Ledger::default).await.unwrap();
        for node in &nodes {
            is_connected(node).await;
        }
        let client = connect::<FeeLedger>(cluster.settings(0)).await.unwrap();

        assert_eq!(client.execute(deposit(0)).await, Ok(100));
        assert_unsupported(client.execute(deposit(3)).await, "`Deposit.fee`", &[1, 2, 3]);
        assert_unsupported(client.execute(Extended::Double).await, "`Double`", &[1, 2, 3]);
        assert_eq!(client.execute_all(vec![deposit(0); 2]).await, Ok(vec![200, 300]));
    });
}

/// **U8** A replica stops before it applies a command if it would ignore a value other than the
/// default, unless its release has removed that field.
#[test]
#[ignore = "slow"]
fn u8_old_replicas_stop_instead_of_losing_an_acknowledged_fee() {
    simulate(async {
        let cluster = cluster();
        cluster.start(Ledger::default).await.unwrap();
        restart(&cluster, 1, with_fees()).await;
        let node = restart(&cluster, 0, with_fees()).await;

        cluster.stop(2).await;
        assert_eq!(node.execute(deposit(0)).await, Ok(100));
        let returned = restart(&cluster, 2, Ledger::default()).await;
        assert_eq!(returned.read(|ledger| ledger.balance).await, Ok(100));

        cluster.stop(2).await;
        assert_eq!(node.execute(deposit(3)).await, Ok(197));
        assert_stops_at_fee(&cluster, 2).await;
        assert_eq!(node.execute(deposit(0)).await, Ok(297));

        // No replica of the new release is left to say what the fee means.
        cluster.stop(1).await;
        assert_stops_at_fee(&cluster, 0).await;

        for node in cluster.start(with_fees).await.unwrap() {
            assert_eq!(node.read(|ledger| ledger.balance).await, Ok(297));
        }
    });
}

#[test]
fn rollback_to_a_release_that_never_ran_stops_at_a_fee() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = cluster.start(with_fees).await.unwrap().remove(0);
        assert_eq!(node.execute(deposit(3)).await, Ok(97));

        assert_stops_at_fee(&cluster, 0).await;
        assert_stops_at_fee(&cluster, 0).await;
        let node = cluster.restart(0, with_fees()).await.unwrap();
        assert_eq!(node.read(|ledger| ledger.balance).await, Ok(97));
    });
}

#[test]
#[ignore = "slow"]
fn removed_field_passes_from_the_log_old_members_and_old_clients() {
    simulate(async {
        let with_memo = || Extended::Deposit { amount: 100, fee: 0, memo: Some("rent".to_owned()) };
        let cluster = cluster();
        let old = cluster.start(with_fees).await.unwrap();
        assert_eq!(old[0].execute(with_memo()).await, Ok(100));

        let canary = restart(&cluster, 2, Ledger::default()).await;
        assert_eq!(old[0].execute(with_memo()).await, Ok(200));
        assert_eq!(canary.execute(DEPOSIT).await, Ok(300));
        assert_unsupported(old[0].execute(Extended::Double).await, "`Double`", &[3]);

        cluster.start(Ledger::default).await.unwrap();
        let client = connect::<FeeLedger>(cluster.settings(0)).await.unwrap();
        assert_eq!(client.execute(with_memo()).await, Ok(400));
        let rolled_back = restart(&cluster, 2, with_fees()).await;
        assert_eq!(rolled_back.read(|ledger| ledger.balance).await, Ok(400));
    });
}

/// **U9** At its first start, a founder of a cluster or group of the high-level API raises the log
/// to the lowest state machine level that the members announce. A founder that finds a history raises nothing.
#[test]
#[ignore = "slow"]
fn u9_first_command_runs_at_the_founders_common_level() {
    simulate(async {
        for has_old_founder in [false, true] {
            let cluster = cluster();
            let node = cluster.open(0, FeeLedger::<1>::default()).await.unwrap();
            cluster.open(1, FeeLedger::<1>::default()).await.unwrap();
            if has_old_founder {
                cluster.open(2, with_fees()).await.unwrap();
            } else {
                cluster.open(2, FeeLedger::<1>::default()).await.unwrap();
            }

            assert_eq!(node.execute(deposit(0)).await, Ok(100));
            assert_eq!(node.read(|ledger| ledger.deposits).await, Ok((!has_old_founder).into()));
            assert_eq!(node.execute(Extended::Double).await.is_err(), has_old_founder);
        }
    });
}

#[test]
#[ignore = "slow"]
fn derived_state_starts_at_the_raise_whatever_the_snapshots() {
    simulate(async {
        let cluster = cluster();
        cluster.start(Ledger::default).await.unwrap();
        let upgraded = cluster.start(FeeLedger::<1>::default).await.unwrap();
        assert_eq!(
            upgraded[0].node().unwrap().status().level.machine,
            0,
            "an upgrade raises nothing"
        );

        for node in cluster.start(Ledger::default).await.unwrap() {
            node.execute(DEPOSIT).await.unwrap();
            node.node().unwrap().snapshot().await.unwrap();
        }
        let nodes = cluster.start(FeeLedger::<1>::default).await.unwrap();
        eventually("the raise", async || nodes[0].node().unwrap().raise_level(1).await.ok()).await;
        nodes[0].execute(deposit(0)).await.unwrap();
        for node in nodes {
            assert_eq!(node.read(|ledger| (ledger.balance, ledger.deposits)).await, Ok((400, 1)));
        }

        let error = cluster.restart(2, Ledger::default()).await.unwrap_err().to_string();
        assert!(error.contains("level"), "{error}");
    });
}

async fn host<A: App + Default>(settings: &Settings) -> Result<HostService, ServiceError> {
    let mut settings = settings.clone();
    be_patient(&mut settings);
    let kinds =
        Kinds::new().app("ledger", |_| A::default()).app("levels", |_| FeeLedger::<1>::default());
    let host = Opener::new(settings).kinds(kinds).host().await?;
    timeout(PATIENCE, host.ready()).await.unwrap().map(|()| host)
}

#[test]
#[ignore = "slow"]
fn groups_check_commands_and_start_at_their_level() {
    simulate(async {
        let scratch = Scratch::new();
        let settings = hosts::settings(scratch.path(), 3, 3);
        let hosts = try_join_all(settings.iter().map(host::<Ledger>)).await.unwrap();
        create_empty(&hosts[0], GroupId::new(1), "ledger").await;
        create_empty(&hosts[0], GroupId::new(2), "levels").await;
        let levels = hosts[0].app::<FeeLedger<1>>(GroupId::new(2)).await.unwrap();
        assert_eq!(levels.execute(Extended::Double).await, Ok(0));

        hosts[2].shutdown().await.unwrap();
        let canary = host::<FeeLedger>(&settings[2]).await.unwrap();
        let ledger = canary.app::<FeeLedger>(GroupId::new(1)).await.unwrap();
        assert_eq!(ledger.execute(deposit(0)).await, Ok(100));
        let own = ledger.node().unwrap().status().replica.replica.number();
        let others: Vec<_> = (1..=3).filter(|id| *id != own).collect();
        assert_unsupported(ledger.execute(deposit(3)).await, "`Deposit.fee`", &others);
    });
}
