//! A remote client that places orders all the time, and remembers those that were acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use paxos::tables::Tables;
use paxos::{AppClient, ClientError, Settings};
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, wait_for};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::Kind;
use super::second::{Command, List, Shop, Stage, TableShop};

const PAUSE: Duration = Duration::from_millis(20);
/// The orders that show a cluster to take writes.
const ORDERS_MIN: usize = 5;

/// The email and the note of each order.
pub(super) type Orders = BTreeMap<u64, (String, Option<String>)>;

/// Every release's answer to its query.
#[derive(Deserialize, Serialize)]
pub(super) struct Listing {
    pub(super) orders: Orders,
    pub(super) by_domain: BTreeSet<(String, u64)>,
}

impl Listing {
    pub(super) fn of(orders: impl Iterator<Item = (u64, String, Option<String>)>) -> Self {
        let orders = orders.map(|(id, email, note)| (id, (email, note))).collect();
        Self { orders, by_domain: BTreeSet::new() }
    }
}

pub(super) fn domain_of(email: &str) -> String {
    email.rsplit('@').next().unwrap().to_owned()
}

#[derive(Clone)]
enum Connection {
    App(AppClient<Shop>),
    Tables(AppClient<Tables<TableShop>>),
}

impl Connection {
    async fn open(kind: Kind, settings: Settings) -> Option<Self> {
        Some(match kind {
            Kind::App => Self::App(paxos::connect(settings).await.ok()?.with_timeout(PATIENCE)),
            Kind::Tables => {
                Self::Tables(paxos::connect(settings).await.ok()?.with_timeout(PATIENCE))
            }
        })
    }

    /// Returns whether the cluster has acknowledged the command.
    async fn execute(&self, command: Command) -> bool {
        let outcome = match self {
            Self::App(client) => client.execute(command).await,
            Self::Tables(client) => client.execute(command).await,
        };
        matches!(outcome, Ok(Ok(())) | Err(ClientError::ReplyNotKept { .. }))
    }

    async fn list(&self) -> Result<Listing, ClientError> {
        match self {
            Self::App(client) => client.query(List).await,
            Self::Tables(client) => client.query(List).await,
        }
    }
}

#[derive(Default)]
struct Progress {
    acknowledged: Orders,
    sends_notes: bool,
}

pub(super) struct Client {
    connection: Connection,
    progress: Arc<Mutex<Progress>>,
    runtime: Runtime,
}

impl Client {
    /// Connects, and places orders from `first_id` on until it is dropped.
    pub(super) fn start(kind: Kind, settings: &Settings, first_id: u64) -> Self {
        let runtime = Runtime::new().unwrap();
        let connect = || runtime.block_on(Connection::open(kind, settings.clone()));
        let connection = wait_for("a connection", connect);
        let progress = Arc::default();

        runtime.spawn(place_orders(connection.clone(), Arc::clone(&progress), first_id));
        Self { connection, progress, runtime }
    }

    pub(super) fn acknowledged(&self) -> Orders {
        self.progress.lock().unwrap().acknowledged.clone()
    }

    pub(super) fn await_orders(&self) {
        let count = || self.progress.lock().unwrap().acknowledged.len();
        let goal = count() + ORDERS_MIN;
        wait_for("further orders", || (count() >= goal).then_some(()));
    }

    /// Returns once no order of the other form is under way.
    pub(super) fn send_notes(&self, sends_notes: bool) {
        self.progress.lock().unwrap().sends_notes = sends_notes;
        self.await_orders();
    }

    pub(super) fn set_stage_of_first_order(&self, stage: Stage) {
        let id = self.acknowledged().into_keys().next().unwrap();
        let execute = || self.connection.execute(Command::SetStage { id, stage });
        wait_for("the new command", || self.runtime.block_on(execute()).then_some(()));
    }

    pub(super) fn list(&self) -> Listing {
        wait_for("the orders", || self.runtime.block_on(self.connection.list()).ok())
    }
}

async fn place_orders(connection: Connection, progress: Arc<Mutex<Progress>>, first_id: u64) {
    for id in first_id..u64::MAX {
        let email = format!("{id}@{}.test", id % 3);
        let note = progress.lock().unwrap().sends_notes.then(|| format!("note {id}"));

        let command = Command::Place { id, email: email.clone(), note: note.clone() };
        if connection.execute(command).await {
            progress.lock().unwrap().acknowledged.insert(id, (email, note));
        }
        sleep(PAUSE).await;
    }
}
