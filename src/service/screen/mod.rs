//! What the function of [`Opener::screen_clients`](crate::Opener::screen_clients) sees: a remote
//! client, and its request.

pub(super) mod decode;

use core::any::Any;
use core::fmt;
use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::time::Instant;

use parking_lot::Mutex;
use paxos_core::ids::GroupId;
use paxos_core::pacing::Throttle;
use paxos_transport_quic::{Holder, Rights};

use crate::types::error::Rejection;
use crate::types::machine::watch::WatchScope;

/// The shortest time between two logged refusals. A client decides how often it is refused, and must
/// not be able to fill the disk.
const LOG_INTERVAL: Duration = Duration::from_secs(2);
const READ_ONLY: &str = "this client's secret is read-only";
const PANICKED: &str = "the node's function of `screen_clients` has panicked on this request";

/// A remote client, as its credentials prove it.
#[derive(Debug)]
pub struct Caller {
    holder: Holder,
    address: String,
}

impl Caller {
    pub(super) fn new(holder: Holder, address: String) -> Self {
        Self { holder, address }
    }

    /// Returns the name in its [secret](crate::Secret::for_named_client), or the first allowed DNS name
    /// of its certificate, in lower case. The cluster's secret and the plain client secret have none.
    pub fn name(&self) -> Option<&str> {
        self.holder.name.as_deref()
    }

    /// Returns whether its secret is read-only. The function never sees such a caller's commands.
    pub fn is_read_only(&self) -> bool {
        self.holder.rights == Rights::ReadOnly
    }
}

/// What a remote client asks of a group.
#[derive(Debug)]
#[non_exhaustive]
pub enum Request<'a> {
    /// A command. Each of an `execute_all` is shown, and none runs if one is refused.
    Command(Command<'a>),
    /// A change to a session and to nothing else. A client opens one before its first command.
    Session,
    /// A query: a value of one of the served [`Query`](crate::app::Query) types, or a state machine's
    /// `Query`.
    Query(&'a dyn Any),
    /// A page of the change feed.
    Feed,
    /// The rows in a range of a table, or their next changes.
    Watch(&'a WatchScope),
}

impl Request<'_> {
    /// Returns whether the request writes nothing to the log.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Feed | Self::Watch(_))
    }
}

/// A command of the type that its group runs.
#[derive(Debug)]
pub struct Command<'a> {
    value: &'a mut dyn Any,
    is_changed: &'a mut bool,
}

impl Command<'_> {
    /// Returns the command, if it is a `C`.
    pub fn downcast_ref<C: Any>(&self) -> Option<&C> {
        self.value.downcast_ref()
    }

    /// Returns the command, if it is a `C`. It runs as the function leaves it.
    pub fn downcast_mut<C: Any>(&mut self) -> Option<&mut C> {
        *self.is_changed |= self.value.is::<C>();
        self.value.downcast_mut()
    }
}

type Decide = dyn Fn(&Caller, GroupId, Request<'_>) -> Result<(), String> + Send + Sync;

/// The program's function.
pub(super) struct ScreenFunction(pub(super) Box<Decide>);

impl fmt::Debug for ScreenFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScreenFunction").finish_non_exhaustive()
    }
}

/// Decides what a node's remote clients may do, and logs the refusals.
#[derive(Default)]
pub(super) struct Screen {
    pub(super) function: OnceLock<ScreenFunction>,
    refusals: Refusals,
    /// Counted apart, so that a flood of one kind does not keep the other from the log.
    pub(super) refused_operators: Refusals,
}

/// When a refusal was last logged, and the number of refusals since then.
#[derive(Default)]
pub(super) struct Refusals(Mutex<(Throttle<Instant>, u64)>);

impl Refusals {
    /// Counts a refusal. If it is to be logged, returns how many there were since the last logged one.
    pub(super) fn count(&self) -> Option<u64> {
        let (throttle, count) = &mut *self.0.lock();
        *count += 1;
        throttle.admit(paxos_env::time::now(), LOG_INTERVAL).then(|| core::mem::take(count))
    }
}

impl Screen {
    /// Returns whether any request of this caller can be refused.
    pub(super) fn restricts(&self, caller: &Caller) -> bool {
        caller.is_read_only() || self.function.get().is_some()
    }

    /// Refuses a write of a read-only caller. That needs no decoding, and no function can overrule it.
    pub(super) fn check_write(&self, caller: &Caller, group: GroupId) -> Result<(), Rejection> {
        if caller.is_read_only() { Err(self.refuse(caller, group, READ_ONLY)) } else { Ok(()) }
    }

    /// Asks the program's function, if there is one.
    pub(super) fn ask(
        &self,
        caller: &Caller,
        group: GroupId,
        request: Request<'_>,
    ) -> Result<(), Rejection> {
        let Some(ScreenFunction(decide)) = self.function.get() else { return Ok(()) };
        // A panic would end the link, and the client would repeat the request on every node.
        let decided = catch_unwind(AssertUnwindSafe(|| decide(caller, group, request)));
        let decided = decided.unwrap_or_else(|_| Err(PANICKED.to_owned()));
        decided.map_err(|reason| self.refuse(caller, group, &reason))
    }

    pub(super) fn refuse(&self, caller: &Caller, group: GroupId, reason: &str) -> Rejection {
        if let Some(refusals) = self.refusals.count() {
            tracing::warn!(
                client = caller.name(),
                remote = caller.address,
                group = group.number(),
                reason,
                refusals,
                "refused a client's request"
            );
        }
        Rejection::GroupRefused(reason.to_owned())
    }
}
