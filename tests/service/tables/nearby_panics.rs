//! A node survives panics in the code around `apply`: in `Serialize` and in `level_of`.

use std::time::SystemTime;

use paxos::sim::simulate;
use paxos::tables::{AnyTable, Table, TableApp, Tables, Transaction, View};
use paxos::{AppNode, ClientError, Context, Rejection, RequestNumber, SessionRequest, TestCluster};
use serde::{Deserialize, Serialize, Serializer};
use testkit::{PATIENCE, eventually};
use tokio::time::sleep;

use super::cluster::{assert_mentions, cause};
use super::hotel::{AUDIT_TIME, EMILE, FAULTY, FIXED, initial};
use super::replays::kill;

const ALARMS: Table<u8, SystemTime> = Table::new("alarms");

/// A name that is serialized as its first letter.
#[derive(Clone, Debug, Deserialize)]
#[serde(transparent)]
struct Initial<const IS_FIXED: bool>(String);

impl<const IS_FIXED: bool> Serialize for Initial<IS_FIXED> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&initial::<IS_FIXED>(&self.0))
    }
}

#[derive(Deserialize, Serialize)]
enum Command {
    Greet(String),
    Sign(u8, String),
    SetAlarm,
    Ring,
}

struct Desk<const IS_FIXED: bool>;

impl<const IS_FIXED: bool> Desk<IS_FIXED> {
    const SIGNATURES: Table<u8, Initial<IS_FIXED>> = Table::new("signatures");
}

impl<const IS_FIXED: bool> TableApp for Desk<IS_FIXED> {
    type Command = Command;
    type Reply = Option<Initial<IS_FIXED>>;
    type Error = ();
    const TABLES: &'static [&'static dyn AnyTable] = &[&ALARMS, &Self::SIGNATURES];

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<Self::Reply, ()> {
        match command {
            Command::Greet(guest) => return Ok(Some(Initial(guest))),
            Command::Sign(room, guest) => tx.insert(Self::SIGNATURES, &room, &Initial(guest)),
            Command::SetAlarm => tx.insert(ALARMS, &0_u8, &cx.now()),
            Command::Ring => _ = tx.remove(ALARMS, &0_u8),
        }
        Ok(None)
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Command)> {
        Some((view.get(ALARMS, &0_u8)?, Command::Ring))
    }

    fn level_of(command: &Command) -> u32 {
        assert!(!matches!(command, Command::Ring), "no level was chosen");
        0
    }
}

async fn found() -> (TestCluster, AppNode<Tables<Desk<FAULTY>>>) {
    let cluster = TestCluster::new(1).unwrap();
    let node = cluster.start_tables::<Desk<FAULTY>>().await.unwrap().remove(0);
    node.execute(Command::Sign(1, "Ada".into())).await.unwrap().unwrap();
    sleep(AUDIT_TIME).await;
    (cluster, node)
}

#[test]
fn reply_whose_serialize_panics_is_lost_and_the_node_keeps_serving() {
    simulate(async {
        let (cluster, node) = found().await;
        let client = paxos::connect::<Tables<Desk<FAULTY>>>(cluster.settings(0)).await.unwrap();
        let session = client.open_session(PATIENCE).await.unwrap();
        let number = RequestNumber::new(1);
        let request = SessionRequest { session, request: number, acknowledged_below: number };

        let outcome = client.execute_in_session(request, Command::Greet(EMILE.into())).await;
        assert!(matches!(outcome, Err(ClientError::ReplyNotKept { .. })), "{outcome:?}");

        let reply = client.execute(Command::Greet("Bob".into())).await.unwrap();
        assert_eq!(reply.unwrap().unwrap().0, "B");
        assert!(node.health().is_ready());
    });
}

#[test]
fn timer_whose_level_of_panics_is_reported_and_the_node_keeps_serving() {
    simulate(async {
        let (_cluster, node) = found().await;
        node.execute(Command::SetAlarm).await.unwrap().unwrap();

        let warning = eventually("the warning", async || cause(&node, "timer_stuck")).await;
        assert_mentions(&warning, "no level was chosen");
        node.execute(Command::Sign(2, "Bob".into())).await.unwrap().unwrap();
        assert_eq!(node.read(|view| view.len(ALARMS)).await, Ok(1));
    });
}

#[test]
fn row_whose_serialize_panics_is_not_applied_by_a_fixed_release_after_a_kill() {
    simulate(async {
        let (cluster, faulty) = found().await;
        let outcome = faulty.execute(Command::Sign(2, EMILE.into())).await;
        assert!(matches!(outcome, Err(ClientError::Rejected(Rejection::Codec(_)))), "{outcome:?}");

        kill(&cluster, &[0]).await;
        let fixed = cluster.restart_tables::<Desk<FIXED>>(0).await.unwrap();
        assert_eq!(fixed.read(|view| view.len(Desk::<FIXED>::SIGNATURES)).await, Ok(1));

        fixed.execute(Command::Sign(2, EMILE.into())).await.unwrap().unwrap();
        assert_eq!(fixed.read(|view| view.len(Desk::<FIXED>::SIGNATURES)).await, Ok(2));
    });
}
