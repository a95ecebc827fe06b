//! [`connect_host`] and the [`HostClient`] handle.

use core::any::type_name;
use core::fmt;
use core::time::Duration;
use std::sync::Arc;

use parking_lot::Mutex;
use paxos_core::ids::{ClusterId, GroupId};
use paxos_env::time;

use super::feed::Pages;
use super::frame::Description;
use super::target::{Remote, Target};
use super::{Group, GroupType, MAIN_GROUP, command_codec};
use crate::low_level::remote::after;
use crate::low_level::remote::client::RemoteClient;
use crate::low_level::remote::client::calls::Timeouts;
use crate::low_level::remote::client::channel::{Channel, Connection};
use crate::low_level::remote::client::routed::{RoutedChannel, Sessions};
use crate::low_level::remote::wire::Operation;
use crate::runtime::pipeline::timeline::Timeline;
use crate::service::error::ServiceError;
use crate::service::groups::GroupError;
use crate::service::routing::connector::{self, Wanted};
use crate::service::types::short_name;
use crate::settings::{Codec, Settings};
use crate::types::error::{ClientError, Rejection};

/// Half of the requests that a link carries by default, so that a group without a leader leaves
/// room for the others.
const GROUP_REQUESTS_MAX: usize = 64;

/// Connects to all groups of a cluster from a program that runs no replica. It takes the same
/// settings as [`crate::connect`].
///
/// # Example
///
/// ```no_run
/// # async fn run<Counter>() -> Result<(), Box<dyn std::error::Error>>
/// # where Counter: paxos::App<Command = u64> {
/// let client = paxos::connect_host(paxos::Settings::from_env()?).await?;
/// let counter = client.group::<Counter>(paxos::types::cluster::GroupId::new(7)).await?;
/// counter.execute(1).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// As [`crate::connect`].
pub async fn connect_host(settings: Settings) -> Result<HostClient, ServiceError> {
    HostClient::connect(settings, Wanted::AnyGroup).await
}

/// A connection to a cluster, created by [`connect_host`]. Cheap to clone.
///
/// Its clones and its groups share one link to one host, which passes each request to a replica.
/// The link fails over to other hosts, and closes when the last of these handles is dropped.
#[derive(Clone)]
pub struct HostClient {
    link: Link,
    watched: Arc<WatchedCluster>,
    pages: Arc<Pages>,
    codec: Codec,
}

/// The way to one cluster.
#[derive(Clone)]
struct Link {
    cluster: ClusterId,
    connection: Arc<Connection>,
    sessions: Arc<Sessions>,
    timeout: Duration,
}

impl Link {
    async fn open(settings: Settings, wanted: Wanted) -> Result<Self, ServiceError> {
        let (connection, options) = connector::open(settings, wanted).await?;
        Ok(Self {
            cluster: options.cluster,
            connection: Arc::new(connection),
            sessions: Arc::new(Sessions::new(Timeouts::of(&options), GROUP_REQUESTS_MAX)),
            timeout: options.request_timeout,
        })
    }

    fn channel(&self, group: GroupId) -> Arc<RoutedChannel> {
        self.sessions.channel(group, self.connection.clone())
    }
}

/// The cluster that a client's watches follow: its own, and then the one that a restore puts in its place.
///
/// The client's other calls never move, because their caller would not notice that writes are gone.
/// A watch begins again with all rows, and says so.
pub(super) struct WatchedCluster {
    settings: Settings,
    link: Mutex<Link>,
    /// Held by the watch that connects for all.
    connecting: tokio::sync::Mutex<()>,
}

impl WatchedCluster {
    pub(super) fn channel(&self, group: GroupId) -> (ClusterId, Arc<RoutedChannel>) {
        let link = self.link.lock();
        (link.cluster, link.channel(group))
    }

    /// Tries to connect to the cluster that has replaced `old`, unless another watch does.
    pub(super) async fn replace(&self, old: ClusterId) {
        let Ok(_turn) = self.connecting.try_lock() else { return };
        if self.link.lock().cluster == old
            && let Ok(link) = Link::open(self.settings.clone(), Wanted::AnyGroup).await
        {
            *self.link.lock() = link;
        }
    }
}

impl fmt::Debug for HostClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostClient").field("timeout", &self.link.timeout).finish_non_exhaustive()
    }
}

/// What the caller expects a group to run.
#[derive(Clone, Copy)]
enum Expected<'a> {
    Machine(&'a str),
    Kind(&'a str),
}

impl HostClient {
    async fn connect(settings: Settings, wanted: Wanted) -> Result<Self, ServiceError> {
        let codec = settings.codec;
        let link = Box::pin(Link::open(settings.clone(), wanted)).await?;
        let connecting = tokio::sync::Mutex::default();
        let watched = WatchedCluster { settings, link: Mutex::new(link.clone()), connecting };
        Ok(Self { link, watched: Arc::new(watched), pages: Pages::new(), codec })
    }

    /// Connects to the main group, without checking its type.
    pub(crate) async fn connect_main<T: GroupType>(
        settings: Settings,
    ) -> Result<Group<T>, ServiceError> {
        let client = Self::connect(settings, Wanted::MainGroup).await?;
        let channel = client.link.channel(MAIN_GROUP);
        Ok(client.handle(MAIN_GROUP, channel))
    }

    /// Returns a handle of a group, where 0 is the main one. This takes a round trip, so keep it.
    ///
    /// # Errors
    ///
    /// Fails if the group does not exist, is internal or has no reachable replica. Also fails unless
    /// `T` has the name of the type that the group runs, whatever their modules.
    pub async fn group<T: GroupType>(&self, group: GroupId) -> Result<Group<T>, GroupError> {
        let channel = self.channel(group, Expected::Machine(type_name::<T::Machine>())).await?;
        Ok(self.handle(group, channel))
    }

    /// Like [`HostClient::group`], but checks the group's kind instead of its type's name. Use it if
    /// the client's type has another name, or the servers' may be renamed. The main group's kind is
    /// `"main"`.
    ///
    /// # Errors
    ///
    /// As [`HostClient::group`].
    pub async fn group_of_kind<T: GroupType>(
        &self,
        group: GroupId,
        kind: &str,
    ) -> Result<Group<T>, GroupError> {
        let channel = self.channel(group, Expected::Kind(kind)).await?;
        Ok(self.handle(group, channel))
    }

    fn handle<T: GroupType>(&self, group: GroupId, channel: Arc<RoutedChannel>) -> Group<T> {
        let codec = command_codec::<T::Machine>(self.codec);
        // Every node has a replica of the main group.
        let requests: Arc<dyn Channel> =
            if group == MAIN_GROUP { self.link.connection.clone() } else { channel.clone() };

        let routed = RemoteClient::new(requests, codec, self.link.timeout);
        let pages = Arc::clone(&self.pages);
        let watched = Arc::clone(&self.watched);
        let remote = Remote { cluster: self.link.cluster, routed, channel, pages, watched };
        Group::new(group, Target::Remote(remote))
    }

    /// Checks what a group runs. Once is enough: its kind never changes, and its id is never reused.
    async fn channel(
        &self,
        group: GroupId,
        expected: Expected<'_>,
    ) -> Result<Arc<RoutedChannel>, GroupError> {
        let routed = self.link.channel(group);
        let deadline = after(time::now(), self.link.timeout);
        match routed.send(Operation::Describe, deadline, &Timeline::default()).await {
            Ok(done) => expected.check(group, &done.payload).map_err(GroupError::Refused)?,
            Err(ClientError::Rejected(Rejection::UnknownGroup)) => {
                return Err(GroupError::Unknown(group));
            }
            Err(ClientError::Rejected(Rejection::RetiredGroup)) => {
                return Err(GroupError::Retired(group));
            }
            Err(ClientError::Rejected(rejection)) if !rejection.is_retryable() => {
                return Err(GroupError::Refused(rejection.to_string()));
            }
            Err(error) => return Err(GroupError::Unreachable { group, reason: error.to_string() }),
        }

        Ok(routed)
    }
}

impl Expected<'_> {
    fn check(self, group: GroupId, description: &[u8]) -> Result<(), String> {
        let Description { kind, type_name } = postcard::from_bytes(description)
            .map_err(|error| format!("the description of {group} is malformed: {error}"))?;

        match self {
            Self::Kind(wanted) if wanted != kind => {
                Err(format!("{group} has the kind {kind:?}, not {wanted:?}"))
            }
            Self::Machine(wanted) if short_name(wanted) != type_name => Err(format!(
                "{group} has the kind {kind:?}, which runs {}, not {}; if these are two names for \
                 one type, use `group_of_kind`",
                type_name.escape_debug(),
                short_name(wanted)
            )),
            Self::Kind(_) | Self::Machine(_) => Ok(()),
        }
    }
}
