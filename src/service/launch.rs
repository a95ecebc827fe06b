//! Starts a service's replica on its log and transport: as a single node, or as group 0 of a host.

use async_trait::async_trait;
use paxos_core::ids::GroupId;
use paxos_storage::Wal;
use paxos_transport_quic::QuicTransport;

use crate::app::Replicated;
use crate::codec::{Cbor, Postcard};
use crate::host::Host;
use crate::machine::StateMachine;
use crate::node::Node;
use crate::service::error::ServiceError;
use crate::service::first_level;
use crate::service::groups::{Catalog, Groups, Kinds};
use crate::service::running::Running;
use crate::settings::{Codec, Settings};

#[async_trait]
pub(super) trait Launch: Send {
    fn is_host(&self) -> bool;

    /// Returns the replica, and a host's other groups.
    async fn start(
        self: Box<Self>,
        settings: &Settings,
        storage: Wal,
        transport: QuicTransport,
    ) -> Result<(Running, Option<Groups>), ServiceError>;
}

pub(super) struct SingleNode<M>(pub(super) M);

#[async_trait]
impl<M: StateMachine> Launch for SingleNode<M> {
    fn is_host(&self) -> bool {
        false
    }

    async fn start(
        self: Box<Self>,
        settings: &Settings,
        storage: Wal,
        transport: QuicTransport,
    ) -> Result<(Running, Option<Groups>), ServiceError> {
        let builder = Node::builder()
            .storage(storage)
            .transport(transport)
            .config(settings.config.clone())
            .options(settings.node.clone())
            .audit_in(settings.dir.clone())
            .commit_delay(settings.commit_delay);
        let builder = match settings.codec {
            Codec::Cbor => builder.codec(Cbor),
            Codec::Postcard => builder.codec(Postcard),
        };

        let node = builder.start(self.0).await?;
        if node.status().replica.incarnation.boot() == 1 {
            first_level::raise(&node);
        }
        Ok((Running::new(node), None))
    }
}

#[async_trait]
impl Launch for Kinds {
    fn is_host(&self) -> bool {
        true
    }

    async fn start(
        self: Box<Self>,
        settings: &Settings,
        storage: Wal,
        transport: QuicTransport,
    ) -> Result<(Running, Option<Groups>), ServiceError> {
        let builder = Host::builder()
            .storage(storage)
            .transport(transport)
            .config(settings.config.clone())
            .node_options(settings.node.clone())
            .options(settings.host.clone());
        let host = builder.open().await?;

        let machine = Replicated::new(Catalog::default());
        let catalog = machine.shared_state();
        let node = host.group(GroupId::default()).codec(Cbor).start(machine).await?;
        let groups = Groups::new(host, &node, catalog, *self, settings.clone());
        Ok((Running::new(node), Some(groups)))
    }
}
