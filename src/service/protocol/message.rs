//! The requests and responses of control connections (docs/formats/control.md).

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ClusterId, Epoch, ReplicaId};
use paxos_core::membership::{Change, KeyPin};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::runtime::status::Changed;
use crate::service::error::OperationError;
use crate::service::protocol::description::Description;
use crate::service::protocol::gossip_table::Update;
use crate::service::protocol::own_report::OwnReport;

/// The longest time that a node holds a [`Request::Watch`].
pub(crate) const WATCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The request for a description, from a caller that does not introduce itself.
pub(crate) const DESCRIBE: Request =
    Request::Describe { member: None, caller: None, unresolved: None };
/// The nesting limit of a message.
const NESTING_MAX: usize = 32;
/// How every release begins its refusal of a request that it cannot decode.
const UNREADABLE: &str = "a message is malformed, or from a newer release";

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Request {
    /// Asks for a [`Description`]. A member gives its own address, so that an empty node learns of
    /// the cluster, and its description, so that a member of another cluster does.
    Describe {
        member: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        caller: Option<Box<Description>>,
        /// The name that the member has dialled, if only an earlier lookup of it led here.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unresolved: Option<String>,
    },
    /// Asks for a [`Description`] once the node knows a later membership than this one, or after
    /// [`WATCH_TIMEOUT`].
    Watch(Epoch),
    /// Asks the leader to add the empty node that has this key and listens at this address.
    Join {
        address: String,
        key: KeyPin,
        #[serde(default)]
        as_observer: bool,
    },
    /// Asks a member whether this address leads to this process. The leader also records it.
    Move { address: String, process: u64 },
    /// Tells a member of `cluster` to stop, because `winner` is established at this address.
    Concede {
        cluster: ClusterId,
        winner: ClusterId,
        address: String,
        /// If an order binds the sender, the membership that it checked. A later one may cancel it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bound_in: Option<Epoch>,
    },
    /// Asks a member of `cluster` whether every group has a live quorum without this one.
    MayReplace { cluster: ClusterId, replica: ReplicaId },
    /// Asks the leader for a membership change.
    Change(Change),
    /// Asks the leader to transfer leadership, to the best voter if none is named.
    Transfer(Option<ReplicaId>),
    /// Continues the connection with the client protocol, if the node runs this replica.
    Client(ReplicaId),
    /// Gossip from the host at this address, which has no link to the receiver.
    Gossip { cluster: ClusterId, address: String, update: Update },
    /// Asks for a [`Response::Report`], which follows an immediate [`Response::Accepted`].
    Report,
    /// An operator's request, as a line of the admin protocol. Its answers follow as such lines.
    Admin(String),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Response {
    Description(Box<Description>),
    /// The answer to `Join`, `Move`, `Concede`, `MayReplace`, `Client` and `Admin`.
    Accepted,
    Changed(Changed),
    Transferred(Ballot),
    Gossip(Update),
    Failed(OperationError),
    Report(Box<OwnReport>),
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    ciborium::de::from_reader_with_recursion_limit(bytes, NESTING_MAX)
        .map_err(|error| format!("{UNREADABLE}: {error:?}"))
}
