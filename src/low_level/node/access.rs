//! All that the service layer may ask of a running node. A test of the layers keeps it from the rest
//! of [`Shared`], so a change inside a node ends at this file.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, LogClock, ReplicaId, Slot, Time};
use paxos_core::membership::{Change, Membership};
use paxos_core::value::{Level, Value};
use tokio::sync::{Notify, oneshot, watch};

use super::command_stream::until_confirmed;
use super::{Node, control};
use crate::base::home::HomeRuntime;
use crate::base::problem::{Problem, Problems};
use crate::equal_states::audit::Subject;
use crate::equal_states::visibility::{Refusal, Use};
use crate::runtime::mailbox::{Control, OpenSnapshot, PageRequest};
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::pipeline::hold::Hold;
use crate::runtime::pipeline::unapplied::Unapplied;
pub(crate) use crate::runtime::shared::{Closing, LINKS_KEPT, Transition};
use crate::runtime::shared::{EndGuard, Shared};
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::runtime::status::{Changed, Leadership, NodeEventState, NodeStatus, Published};
use crate::types::capacity::Shortage;
use crate::types::error::{
    MakeSnapshotError, ReconfigureError, Rejection, StopReason, StreamEnd, TransferError,
    TrimLogError,
};
use crate::types::machine::StateMachine;
use crate::types::machine::founding::Founding;
use crate::types::machine::migrations::Migrations;
#[cfg(feature = "service")]
use crate::types::machine::watch::WatchedTables;
use crate::types::metrics::Meters;

/// A node of any state machine. It does not keep the node running.
#[derive(Clone, Debug)]
pub(crate) struct NodeAccess(Arc<Shared>);

/// A [`NodeAccess`] for what the node itself holds on to.
#[derive(Debug, Default)]
pub(crate) struct WeakAccess(Weak<Shared>);

impl WeakAccess {
    pub(crate) fn upgrade(&self) -> Option<NodeAccess> {
        self.0.upgrade().map(NodeAccess)
    }
}

impl<M: StateMachine> Node<M> {
    pub(crate) fn access(&self) -> NodeAccess {
        NodeAccess(self.shared())
    }
}

/// Defines methods that call those of [`Shared`] with the same names.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $output:ty)?;)*) => {$(
        #[inline]
        pub(crate) fn $name(&self, $($argument: $type),*) $(-> $output)? {
            self.0.$name($($argument),*)
        }
    )*};
}

/// What the node is, and where it stands.
impl NodeAccess {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Not for the service layer.
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.0
    }

    pub(crate) fn downgrade(&self) -> WeakAccess {
        WeakAccess(Arc::downgrade(&self.0))
    }

    forward! {
        fn status() -> NodeStatus;
        fn applied() -> Slot;
        fn state_slot() -> Slot;
        fn clock_at_start() -> LogClock;
        fn has_taken_commands() -> bool;
        fn has_state_dir() -> bool;
        fn shortage() -> Option<Shortage>;
        fn is_disk_low() -> bool;
        fn request_timeout() -> Duration;
        fn keeps_deadlines() -> bool;

        fn membership() -> Membership;
        fn memberships() -> Vec<(Option<Slot>, Arc<Membership>)>;
        fn drops_needed_member(next: &Membership) -> bool;
        fn host_of(replica: ReplicaId) -> ReplicaId;
        fn leader_host() -> Option<ReplicaId>;
        fn leadership() -> Leadership;
        fn events() -> NodeEventState;
        fn links_so_far() -> BTreeSet<u64>;

        fn level() -> Level;
        fn raisable_level() -> Level;
        fn common_level() -> Option<Level>;
        fn founding() -> Option<&Founding>;
        fn migrations() -> Option<Arc<dyn Migrations>>;

        fn watch_events() -> watch::Receiver<NodeEventState>;
        fn watch_leadership() -> watch::Receiver<Leadership>;
        fn watch_stop() -> watch::Receiver<Option<StopReason>>;
        fn stop_reason() -> Option<StopReason>;
        fn roles_changed() -> &Notify;
        fn drained() -> &Notify;
    }

    pub(crate) fn published<T>(&self, read: impl FnOnce(&Published) -> T) -> T {
        self.0.published(|published| read(published))
    }

    pub(crate) fn committed_at_start(&self) -> Slot {
        self.0.committed_at_start
    }

    pub(crate) fn known_level(&self) -> Level {
        self.0.known
    }

    pub(crate) fn now(&self) -> Time {
        self.0.clock.now()
    }

    pub(crate) fn home(&self) -> &HomeRuntime {
        &self.0.home
    }

    pub(crate) fn meters(&self) -> &Meters {
        &self.0.meters
    }

    pub(crate) fn problems(&self) -> &Problems {
        &self.0.problems
    }

    pub(crate) fn unapplied(&self) -> &Unapplied {
        &self.0.unapplied
    }

    /// Returns the clock of the first batch in the log's page that begins at `from`.
    pub(crate) async fn first_clock(&self, from: Slot) -> Result<Option<LogClock>, StreamEnd> {
        let (answer, page) = oneshot::channel();
        self.request(Control::Page(PageRequest { from, answer }));
        let values = self.unless_stopped(page).await.ok_or(StreamEnd::Stopped)??;
        Ok(values.iter().find_map(|value| match value {
            Value::Batch(batch) => Some(batch.clock()),
            Value::Noop | Value::Membership(_) => None,
        }))
    }
}

/// What the node may show of its state, and the facts about that which the service finds.
impl NodeAccess {
    forward! {
        fn is_incomplete() -> bool;
        fn lacks_source() -> bool;
        fn set_lacks_source(lacks_source: bool);
    }

    #[inline]
    pub(crate) fn refusal(&self, usage: Use) -> Option<Refusal> {
        self.0.visibility.refusal(usage)
    }

    #[inline]
    pub(crate) fn refuses(&self, usage: Use) -> bool {
        self.0.visibility.refuses(usage)
    }

    pub(crate) fn shows(&self, usage: Use, slot: Slot) -> bool {
        self.0.visibility.shows(usage, slot)
    }

    pub(crate) async fn confirm_page(&self, first: Slot) -> Result<(), StreamEnd> {
        until_confirmed(&self.0, Use::Page, first).await
    }

    #[cfg(feature = "service")]
    pub(crate) fn watched_tables(&self) -> Option<Arc<dyn WatchedTables>> {
        self.0.watched_tables()
    }

    /// Waits until a watch may have rows of the state of `slot`, which are both a page and a read.
    #[cfg(feature = "service")]
    pub(crate) async fn confirm_rows(&self, slot: Slot) -> Result<(), Refusal> {
        self.0.visibility.until_shown(Use::Page, slot).await?;
        self.0.visibility.until_shown(Use::Read, slot).await
    }

    pub(crate) async fn confirm_image(&self, slot: Slot) -> Result<(), Rejection> {
        control::confirm_image(&self.0, slot).await
    }

    pub(crate) fn set_rival(&self, has_rival: bool) {
        self.0.visibility.change(|facts| facts.has_rival = has_rival);
    }

    pub(crate) fn set_damaged_parts(&self, has_damaged_parts: bool) {
        self.0.visibility.change(|facts| facts.has_damaged_parts = has_damaged_parts);
    }

    pub(crate) fn set_damaged(&self) {
        self.0.visibility.change(|facts| facts.is_damaged = true);
    }

    pub(crate) fn is_audited_app(&self) -> bool {
        self.0.audit().is_some_and(|audit| audit.subject == Subject::App)
    }

    /// Returns the problem of a replay or a panic that only the previous release or an operator can end.
    pub(crate) fn refused_release(&self) -> Option<Problem> {
        self.0.audit()?.refusal().or_else(|| self.0.skips()?.refusal())
    }
}

/// Orders.
impl NodeAccess {
    forward! {
        fn request(control: Control);
        fn closing() -> Closing;
        fn close(closing: Closing);
        fn fail(reason: StopReason);
        fn delay_end() -> EndGuard;
        fn transition() -> Transition;
        fn set_transition(transition: Transition);
        fn init_application(name: String);
        fn note_command_taken();
        fn next_bucket() -> ClientBucket;
    }

    pub(crate) fn level_hold(&self) -> &Hold {
        &self.0.level_hold
    }

    pub(crate) async fn unless_stopped<T>(&self, answer: oneshot::Receiver<T>) -> Option<T> {
        self.0.unless_stopped(answer).await
    }

    pub(crate) async fn reconfigure_from(
        &self,
        change: Change,
        based_on: Option<Epoch>,
    ) -> Result<Changed, ReconfigureError> {
        control::reconfigure_from(&self.0, change, based_on).await
    }

    pub(crate) async fn transfer(&self, to: Option<ReplicaId>) -> Result<Ballot, TransferError> {
        control::transfer(&self.0, to).await
    }

    pub(crate) async fn make_snapshot(&self) -> Result<SnapshotInfo, MakeSnapshotError> {
        control::make_snapshot(&self.0).await
    }

    pub(crate) async fn trim(&self) -> Result<Slot, TrimLogError> {
        control::trim(&self.0, None).await
    }

    pub(crate) async fn open_image(&self) -> Result<OpenSnapshot, MakeSnapshotError> {
        control::open_image(&self.0).await
    }
}
