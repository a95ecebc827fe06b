//! The catalog of a cluster whose group 0 runs an application.
//!
//! See rules G1 and G2 in protocol.md.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::ClusterId;
use paxos_core::value::{CommandKind, Level};
use paxos_env::random;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, oneshot};

use crate::low_level::node::Node;
use crate::low_level::node::access::NodeAccess;
use crate::low_level::node::client::Client;
use crate::service::groups::catalog_log::{CatalogLog, Outcome};
use crate::service::groups::error::numbers;
use crate::service::groups::{Catalog, Command, GroupError};
use crate::types::codec::cbor;
use crate::types::error::{ClientError, Uncertainty};
use crate::types::machine::StateMachine;
use crate::types::machine::catalog::{self, CatalogMachine};

/// More than the catalog's types need.
const NESTING_MAX: usize = 64;

/// This host's copy of the catalog, and the callers that wait for their commands.
#[derive(Debug)]
pub(crate) struct EmbeddedCatalog {
    cluster: ClusterId,
    pub(crate) state: Arc<RwLock<Catalog>>,
    /// By the random number in their entry.
    callers: Mutex<BTreeMap<u64, oneshot::Sender<Outcome>>>,
    changed: Notify,
}

impl EmbeddedCatalog {
    pub(crate) fn new(cluster: ClusterId) -> Self {
        Self { cluster, state: Arc::default(), callers: Mutex::default(), changed: Notify::new() }
    }

    fn callers(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Outcome>>> {
        self.callers.lock()
    }

    fn encode(&self, value: &impl Serialize) -> Result<Bytes, String> {
        let mut bytes = self.cluster.bits().to_le_bytes().to_vec();
        cbor::append(value, NESTING_MAX, &mut bytes).map_err(|error| error.to_string())?;
        Ok(bytes.into())
    }

    /// Returns `None` for the bytes of the cluster that this one was restored from. Rule G2.
    fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<Option<T>, String> {
        let own = bytes.strip_prefix(&self.cluster.bits().to_le_bytes());
        let decoded = own.map(|body| cbor::decode(body, NESTING_MAX)).transpose();
        decoded.map_err(|error| format!("the catalog of groups: {error}"))
    }
}

impl CatalogMachine for EmbeddedCatalog {
    fn apply(&self, entry: &[u8]) -> Result<(), String> {
        let Some((number, command)) = self.decode::<(u64, Command)>(entry)? else { return Ok(()) };
        let outcome = self.state.write().unwrap_or_else(PoisonError::into_inner).execute(command);

        if let Some(caller) = self.callers().remove(&number) {
            // The caller may have stopped waiting.
            let _ = caller.send(outcome);
        }
        self.changed.notify_one();
        Ok(())
    }

    fn snapshot(&self) -> Result<Bytes, String> {
        self.encode(&*self.state.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn restore(&self, image: &[u8]) -> Result<(), String> {
        let catalog = self.decode(image)?.unwrap_or_default();
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = catalog;
        self.changed.notify_one();
        Ok(())
    }
}

/// Forgets a caller when its future ends or is dropped.
struct Registration<'a> {
    catalog: &'a EmbeddedCatalog,
    number: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.catalog.callers().remove(&self.number);
    }
}

/// The main group's log.
pub(crate) struct MainLog<M: StateMachine> {
    catalog: Arc<EmbeddedCatalog>,
    client: Client<M>,
    access: NodeAccess,
}

impl<M: StateMachine> MainLog<M> {
    pub(crate) fn new(node: &Node<M>, catalog: Arc<EmbeddedCatalog>) -> Self {
        Self { catalog, client: node.client(), access: node.access() }
    }
}

/// Not generic, so that the encoder is compiled once.
fn entry_of(catalog: &EmbeddedCatalog, number: u64, command: Command) -> Bytes {
    catalog.encode(&(number, command)).expect("a command can be encoded")
}

/// Requires that every member has announced support for the catalog. Rule U1.
fn check_members(access: &NodeAccess) -> Result<(), GroupError> {
    let mut lacking = access.published(|published| published.levels.clone());
    lacking.retain(|(_, known)| known.is_none_or(|known| known.library < catalog::LEVEL));
    if lacking.is_empty() {
        return Ok(());
    }

    let lacking: Vec<_> = lacking.into_iter().map(|(member, _)| member).collect();
    Err(GroupError::Unavailable(format!(
        "the first group can be created only once every member runs a release that calls \
         `paxos::Opener::kinds`; upgrade, start or remove these members: {}",
        numbers(&lacking)
    )))
}

#[async_trait]
impl<M: StateMachine> CatalogLog for MainLog<M> {
    fn is_enabled(&self) -> bool {
        self.access.level().library >= catalog::LEVEL
    }

    async fn enable(&self) -> Result<(), GroupError> {
        if !self.is_enabled() {
            self.barrier().await.map_err(GroupError::unavailable)?;
        }
        if self.is_enabled() {
            return Ok(());
        }

        check_members(&self.access)?;
        let level = Level { library: catalog::LEVEL, machine: 0 };
        let raised = self.client.execute_control(CommandKind::Raise { level }).await;
        raised.map(drop).map_err(GroupError::unavailable)
    }

    async fn execute(&self, command: Command) -> Result<Outcome, ClientError> {
        if !self.is_enabled() {
            self.barrier().await?;
        }
        if !self.is_enabled() {
            let reason = "this cluster has only its main group; create another one first";
            return Ok(Err(GroupError::Refused(reason.to_owned())));
        }

        let number = random::next_u64();
        let entry = entry_of(&self.catalog, number, command);
        let (caller, mut outcome) = oneshot::channel();
        self.catalog.callers().insert(number, caller);
        let _registration = Registration { catalog: &self.catalog, number };

        self.client.execute_entry(catalog::ENTRY, entry).await?;
        outcome.try_recv().map_err(|_| ClientError::Unknown(Uncertainty::Skipped))
    }

    async fn barrier(&self) -> Result<(), ClientError> {
        self.client.barrier().await.map(drop)
    }

    async fn changed(&self) {
        self.catalog.changed.notified().await;
    }
}
