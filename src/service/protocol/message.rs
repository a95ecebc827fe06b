//! The requests and responses of control connections (docs/formats/control.md).
//!
//! A connection carries one request and one response, each a length and that many bytes of CBOR.

use core::future::poll_fn;
use core::time::Duration;
use std::io;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ClusterId, Epoch, ReplicaId};
use paxos_core::membership::{Change, KeyPin, Member, Membership};
use paxos_core::port::ClientLink;
use paxos_transport_quic::ControlEndpoint;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::service::error::OperationError;
use crate::service::gossip::Update;
use crate::service::lineage::{Lineage, Order};
use crate::service::plan::has_address;
use crate::service::profile::{Profile, Source};
use crate::status::Changed;

/// The size limit of a message: more than the largest membership needs.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The longest time that a node holds a [`Request::Watch`].
pub(super) const WATCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The nesting limit of a message.
const NESTING_MAX: usize = 32;
/// How every release begins its refusal of a request that it cannot decode.
const UNREADABLE: &str = "a message is malformed, or from a newer release";

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) enum Request {
    /// Asks for a [`Description`]. A member gives its own address, so that an empty node learns of
    /// the cluster, and its description, so that a member of another cluster does.
    Describe {
        member: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        caller: Option<Box<Description>>,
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
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) enum Response {
    Description(Box<Description>),
    /// The answer to `Join`, `Move`, `Concede`, `MayReplace` and `Client`.
    Accepted,
    Changed(Changed),
    Transferred(Ballot),
    Gossip(Update),
    Failed(OperationError),
}

/// A node's description of itself.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Description {
    /// Drawn at each start. By it a node recognizes which address is its own.
    pub(super) process: u64,
    /// The key in its directory.
    pub(super) key: KeyPin,
    pub(super) codec: String,
    /// Whether it is a host of many groups, rather than a single node.
    #[serde(default)]
    pub(super) is_host: bool,
    pub(super) standing: Standing,
    #[serde(default)]
    pub(super) profile: Option<Profile>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) enum Standing {
    /// No replica has ever run with this key.
    Empty {
        /// Its list of peers, sorted.
        founders: Vec<String>,
        /// Whether it has run long enough for any members to have contacted it.
        has_waited: bool,
        /// The address of a member that has contacted it and is not among its peers.
        contact: Option<String>,
    },
    Member(View),
}

/// A member's view of its cluster.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct View {
    pub(super) cluster: ClusterId,
    pub(super) replica: ReplicaId,
    /// The newest membership that it knows.
    pub(super) membership: Membership,
    pub(super) leader: Option<ReplicaId>,
}

impl View {
    pub(super) fn own(&self) -> Option<&Member> {
        self.membership.members().find(|member| member.id == self.replica)
    }

    pub(super) fn own_address(&self) -> Option<&String> {
        self.own()?.addresses.first()
    }

    pub(super) fn leader_address(&self) -> Option<&String> {
        self.membership.members().find(|member| Some(member.id) == self.leader)?.addresses.first()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leader == Some(self.replica)
    }

    pub(super) fn voter_count(&self) -> usize {
        self.membership.voters().len()
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.membership.members().flat_map(|member| &member.addresses)
    }

    pub(super) fn has_address(&self, address: &str) -> bool {
        self.membership.members().any(|member| has_address(member, address))
    }
}

impl Description {
    /// Returns whether `other` is a second process with this node's key.
    pub(super) fn is_copy_of(&self, other: &Self) -> bool {
        self.key == other.key && self.process != other.process
    }

    /// Returns whether the two nodes were certainly never meant to be in one cluster.
    pub(super) fn is_unrelated_to(&self, other: &Self) -> bool {
        let profiles = self.profile.as_ref().zip(other.profile.as_ref());
        self.is_host != other.is_host
            || profiles.is_some_and(|(own, other)| own.names.contradiction(&other.names).is_some())
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.view().map(|view| view.cluster)
    }

    pub(super) fn is_unstarted(&self) -> bool {
        self.profile.as_ref().is_some_and(|profile| profile.is_unstarted)
    }

    /// Returns whether `member` is this node or is connected to it.
    pub(super) fn is_connected_to(&self, member: ReplicaId) -> bool {
        self.view().is_some_and(|view| view.replica == member)
            || self.profile.as_ref().is_some_and(|profile| profile.connected.contains(&member))
    }

    /// Returns the data that its cluster began with. An unknown origin counts as empty.
    pub(super) fn source(&self) -> Source {
        let origin = self.profile.as_ref().and_then(|profile| profile.origin);
        origin.map_or(Source::Empty, |origin| origin.source)
    }

    pub(super) fn lineage(&self) -> Option<&Lineage> {
        self.profile.as_ref()?.lineage.as_ref()
    }

    pub(super) fn order_for(&self, cluster: ClusterId) -> Option<&Order> {
        self.view().and(self.lineage())?.order_for(cluster)
    }

    /// Like [`Description::order_for`], once the node may serve.
    pub(super) fn announced_order_for(&self, cluster: ClusterId) -> Option<&Order> {
        self.order_for(cluster).filter(|_| !self.is_unstarted())
    }

    pub(super) fn view(&self) -> Option<&View> {
        match &self.standing {
            Standing::Member(view) => Some(view),
            Standing::Empty { .. } => None,
        }
    }
}

/// The result of asking a node for its description. The error is a clause about that node.
pub(super) type Probe = Result<Description, String>;

/// Asks the node at `address` for its description, within a bounded time. `introduction` is the
/// address and the description of the member that asks.
pub(super) async fn describe(
    endpoint: &ControlEndpoint,
    address: &str,
    introduction: Option<(String, Box<Description>)>,
) -> Probe {
    let (member, caller) = introduction.unzip();
    let limit = endpoint.limits().handshake_timeout * 2;
    match call(endpoint, address, &Request::Describe { member, caller }, limit).await {
        Ok((Response::Description(description), _)) => Ok(*description),
        other => Err(failure(other).to_string()),
    }
}

/// Sends a request and returns the response and the open connection.
///
/// Fails as [`OperationError::Unavailable`] if the request was certainly not sent, and with the
/// other side's error if it answers with one.
pub(super) async fn call(
    endpoint: &ControlEndpoint,
    address: &str,
    request: &Request,
    limit: Duration,
) -> Result<(Response, Box<dyn ClientLink>), OperationError> {
    let connected = timeout(endpoint.limits().handshake_timeout * 2, endpoint.connect(address));
    let mut link = match connected.await {
        Ok(Ok(link)) => link,
        Ok(Err(error)) => return Err(OperationError::Unavailable(error.to_string())),
        Err(_) => return Err(OperationError::Unavailable("timed out connecting".to_owned())),
    };
    let exchange = async {
        write(&mut *link, request).await?;
        read(&mut *link).await
    };

    match timeout(limit, exchange).await {
        Ok(Ok(Response::Failed(error))) => Err(error),
        Ok(Ok(response)) => Ok((response, link)),
        Ok(Err(error)) => Err(OperationError::Unknown(error.to_string())),
        Err(_) => Err(OperationError::Unknown(format!("no answer within {limit:?}"))),
    }
}

/// Returns the error of a call that did not end with the response that its request succeeds with.
pub(super) fn failure<T>(outcome: Result<T, OperationError>) -> OperationError {
    let mismatch = || OperationError::Unknown("the answer does not match the request".to_owned());
    outcome.err().unwrap_or_else(mismatch)
}

/// Returns whether the other side runs a release that does not know the request.
pub(super) fn is_unknown_request(error: &OperationError) -> bool {
    matches!(error, OperationError::Refused(reason) if reason.starts_with(UNREADABLE))
}

pub(super) async fn write(link: &mut dyn ClientLink, message: &impl Serialize) -> io::Result<()> {
    let mut bytes = vec![0; 4];
    ciborium::into_writer(message, &mut bytes).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len() - 4).map_err(io::Error::other)?;
    bytes[..4].copy_from_slice(&length.to_le_bytes());

    let mut rest = &bytes[..];
    while !rest.is_empty() {
        rest = &rest[poll_fn(|cx| link.poll_write(cx, rest)).await?..];
    }
    Ok(())
}

/// Reads exactly one message, so that the link can go on with another protocol.
pub(super) async fn read<T: DeserializeOwned>(link: &mut dyn ClientLink) -> io::Result<T> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    let prefix = read_exact(link, 4).await?.try_into().expect("four bytes were read");
    let length = u32::from_le_bytes(prefix) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(invalid(format!("a message of {length} bytes exceeds {MESSAGE_BYTES_MAX}")));
    }
    decode(&read_exact(link, length).await?).map_err(invalid)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    ciborium::de::from_reader_with_recursion_limit(bytes, NESTING_MAX)
        .map_err(|error| format!("{UNREADABLE}: {error:?}"))
}

async fn read_exact(link: &mut dyn ClientLink, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut buffer = [0; 1024];
    while bytes.len() < length {
        let wanted = buffer.len().min(length - bytes.len());
        match poll_fn(|cx| link.poll_read(cx, &mut buffer[..wanted])).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => bytes.extend_from_slice(&buffer[..count]),
        }
    }
    Ok(bytes)
}
