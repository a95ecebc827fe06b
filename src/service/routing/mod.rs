//! The [`Group`] handle, and how its requests reach a replica (protocol.md, "Routing").
//!
//! This folder owns [`Routing`]. It may send requests to replicas and to other hosts, connect a
//! remote client, and start leaders' tasks. It changes no membership and no file.
//!
//! A handle's `target` is the local replica if there is one. Otherwise each attempt goes to the
//! `router`, which picks a host, and there to `serve`. A remote client's attempts reach the router
//! of its host through the `gateway`, and are `screened` first unless it may do everything.

pub(super) mod connector;
mod feed;
mod frame;
pub(super) mod gateway;
mod group;
mod host_client;
pub(super) mod lookup;
mod reads;
mod router;
mod screened;
mod serve;
mod target;
mod token;
mod versions;
mod waiting;
mod with_token;

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::port::ClientLink;
use paxos_env::time;
use tokio::sync::{Semaphore, mpsc};

#[cfg(feature = "tables")]
pub(crate) use self::feed::WatchPages;
pub(super) use self::feed::answer_history_call;
use self::feed::{Budget, History, Pages};
use self::gateway::MainGroup;
pub use self::group::Group;
pub use self::host_client::{HostClient, connect_host};
pub(super) use self::serve::answer_call;
pub use self::token::SessionToken;
pub use self::waiting::Changes;
use crate::app::feed::Selection;
use crate::low_level::remote::client::calls::Timeouts;
use crate::low_level::remote::client::options::RemoteOptions;
use crate::low_level::remote::client::routed::Sessions;
use crate::low_level::remote::server::options::ServeOptions;
use crate::service::leading::LeaderTasks;
use crate::service::screen::decode::QueryDecoder;
use crate::service::screen::{Caller, Screen};
use crate::service::state::State;
pub use crate::service::types::{AppType, GroupType, Machine};
use crate::settings::{Codec, Settings};
use crate::types::codec::{Cbor, CommandCodec, Postcard};
use crate::types::machine::StateMachine;

const MAIN_GROUP: GroupId = GroupId::new(0);
pub(super) const NO_MAIN_GROUP: &str = "the cluster was started with `Opener::host` and has no \
                                        main group; ask a host or `connect_host` for a group from \
                                        1 up";
/// The number of groups for which a host remembers where to send requests.
const HINTS_MAX: usize = 1 << 16;
/// How long no hint leads back to a host at which an attempt has timed out. A leader whose state
/// machine is blocked keeps leading for about this long.
const AVOIDED_FOR: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct Hint {
    /// The host to try first, which is usually the leader.
    host: ReplicaId,
    /// The last host at which an attempt timed out, and when.
    timed_out: Option<(ReplicaId, Instant)>,
}

/// A remote client that waits to be served.
pub(super) type LinkedClient = (Box<dyn ClientLink>, Caller);

/// A host's state for routing.
pub(crate) struct Routing {
    state: Arc<State>,
    leader_tasks: Arc<LeaderTasks>,
    sessions: Sessions,
    hints: Mutex<BTreeMap<GroupId, Hint>>,
    /// Set once remote clients may use the main group.
    main: OnceLock<MainGroup>,
    pub(super) main_queries: OnceLock<QueryDecoder>,
    pub(super) screen: Screen,
    /// Set once the main group has a change feed.
    main_feed: Mutex<Option<Selection>>,
    pages: Arc<Pages>,
    feed_budget: Budget,
    feed_history: History,
    codec: Codec,
    serve_options: ServeOptions,
    /// Takes the links of remote clients, once they are served.
    pub(super) clients: OnceLock<mpsc::Sender<LinkedClient>>,
}

impl Routing {
    pub(super) fn new(
        state: Arc<State>,
        leader_tasks: Arc<LeaderTasks>,
        settings: &Settings,
    ) -> Self {
        let timeouts = Timeouts::of(&remote_options(settings, ClusterId::new(0)));
        Self {
            state,
            leader_tasks,
            sessions: Sessions::new(
                timeouts,
                settings.node.requests_max.min(Semaphore::MAX_PERMITS),
            ),
            hints: Mutex::default(),
            main: OnceLock::new(),
            main_queries: OnceLock::new(),
            screen: Screen::default(),
            main_feed: Mutex::default(),
            pages: Pages::new(),
            feed_budget: Budget::new(),
            feed_history: History::default(),
            codec: settings.codec,
            serve_options: settings.remote.clone(),
            clients: OnceLock::new(),
        }
    }

    fn hint(&self, group: GroupId) -> Option<ReplicaId> {
        self.hints.lock().get(&group).map(|hint| hint.host)
    }

    fn set_hint(&self, group: GroupId, host: ReplicaId, timed_out: Option<ReplicaId>) {
        let mut hints = self.hints.lock();
        if hints.len() > HINTS_MAX {
            hints.clear();
        }

        let hint = hints.entry(group).or_insert(Hint { host, timed_out: None });
        if let Some(slow) = timed_out {
            *hint = Hint { host, timed_out: Some((slow, time::now())) };
        } else if hint
            .timed_out
            .is_none_or(|(slow, at)| slow != host || time::since(at) >= AVOIDED_FOR)
        {
            hint.host = host;
        }
    }
}

/// Returns the options of a caller that has no replica.
pub(super) fn remote_options(settings: &Settings, cluster: ClusterId) -> RemoteOptions {
    let mut options = RemoteOptions::new(cluster);
    options.request_timeout = settings.node.request_timeout;
    options.attempt_timeout =
        options.attempt_timeout.max(settings.config.election_timeout.saturating_mul(4));
    options
}

pub(super) fn command_codec<M: StateMachine>(codec: Codec) -> Arc<dyn CommandCodec<M::Command>> {
    match codec {
        Codec::Cbor => Arc::new(Cbor),
        Codec::Postcard => Arc::new(Postcard),
    }
}
