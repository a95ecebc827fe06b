//! Changes the catalog through group 0's log, which it has to itself or shares with an application.

use async_trait::async_trait;
use tokio::sync::{Mutex, watch};

use crate::app::Replicated;
use crate::low_level::node::Node;
use crate::low_level::node::client::Client;
use crate::runtime::status::NodeEventState;
use crate::service::groups::{Catalog, Command, GroupError};
use crate::types::error::ClientError;

/// The catalog's reply to a command.
pub(super) type Outcome = Result<(), GroupError>;

#[async_trait]
pub(crate) trait CatalogLog: Send + Sync {
    /// Returns whether the log accepts the catalog's commands, as far as this host has applied it.
    fn is_enabled(&self) -> bool;

    async fn enable(&self) -> Result<(), GroupError>;

    /// Returns once this host's copy has applied the command.
    async fn execute(&self, command: Command) -> Result<Outcome, ClientError>;

    async fn barrier(&self) -> Result<(), ClientError>;

    /// Waits until this host's copy may have changed since the last call. For one task only.
    async fn changed(&self);
}

/// The log of a group 0 whose state machine is the catalog.
pub(crate) struct DedicatedLog {
    client: Client<Replicated<Catalog>>,
    events: Mutex<watch::Receiver<NodeEventState>>,
}

impl DedicatedLog {
    pub(crate) fn new(node: &Node<Replicated<Catalog>>) -> Self {
        Self { client: node.client(), events: Mutex::new(node.watch()) }
    }
}

#[async_trait]
impl CatalogLog for DedicatedLog {
    fn is_enabled(&self) -> bool {
        true
    }

    async fn enable(&self) -> Result<(), GroupError> {
        Ok(())
    }

    async fn execute(&self, command: Command) -> Result<Outcome, ClientError> {
        Ok(self.client.execute(command).await?.into_inner())
    }

    async fn barrier(&self) -> Result<(), ClientError> {
        self.client.barrier().await.map(drop)
    }

    async fn changed(&self) {
        self.events.lock().await.changed().await.expect("the client holds the sender");
    }
}
