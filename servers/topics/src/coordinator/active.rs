//! The coordinator during one leadership: it proposes the members' requests, and waits for their answers.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use paxos::types::cluster::Slot;
use paxos::types::error::Rejection;
use paxos::{App as _, ClientError, Consistency, Group};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::additions::Progress;
use super::{
    Caller, Change, Command, ConsumerGroups, Join, Leadership, Membership, Phase, Stage, Timers,
};
use crate::kafka::{ErrorCode, JoinGroupResponse};
use crate::metadata::Topics;

/// How often a waiting request restarts its member's session timer. It also looks at the group, in
/// case the request that changed it was cancelled or came through an earlier coordinator.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);
/// The number of signals that the groups share.
const SIGNALS: usize = 256;
/// The most ids that are issued but have not joined. The owner of a forgotten one asks again.
const PENDING_IDS_MAX: NonZeroUsize = NonZeroUsize::new(8192).expect("it is not zero");
/// How long after its last request a member of a lost group may still try to commit.
const ORPHAN_GUARD: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Active {
    group: Group<ConsumerGroups>,
    leadership: Leadership,
    /// Closed when the leadership ends.
    lifetime: watch::Receiver<()>,
    timers: Arc<Mutex<Timers>>,
    pending_ids: Mutex<LruCache<String, ()>>,
    signals: Vec<Notify>,
    /// When a member last called each group that does not exist.
    orphans: Mutex<LruCache<String, Instant>>,
    pub(super) added: Progress,
}

impl Active {
    pub(super) fn new(
        group: Group<ConsumerGroups>,
        leadership: Leadership,
        lifetime: watch::Receiver<()>,
    ) -> Self {
        Self {
            group,
            leadership,
            lifetime,
            timers: Arc::default(),
            pending_ids: Mutex::new(LruCache::new(PENDING_IDS_MAX)),
            orphans: Mutex::new(LruCache::new(PENDING_IDS_MAX)),
            added: Progress::default(),
            signals: (0..SIGNALS).map(|_| Notify::new()).collect(),
        }
    }

    /// Returns an id that no other member has had.
    pub(crate) fn new_member_id(prefix: &str) -> String {
        // `RandomState` is the standard library's only source of randomness.
        let random = RandomState::new();
        format!("{prefix}-{:016x}{:016x}", random.hash_one(0), random.hash_one(1))
    }

    /// Lets a later request join with this id.
    pub(crate) fn expect_member(&self, member_id: String) {
        self.pending_ids.lock().put(member_id, ());
    }

    /// Joins a group, and waits until the next generation begins.
    pub(crate) async fn join(
        &self,
        group: &str,
        mut join: Join,
        topics: Arc<Topics>,
    ) -> Result<JoinGroupResponse, ErrorCode> {
        join.is_new |= self.pending_ids.lock().pop(&join.member_id).is_some();
        let caller = Caller {
            member_id: join.member_id.clone(),
            instance_id: join.profile.instance_id.clone(),
            generation: -1,
        };

        // A static member would get its old assignment back, and never notice what that lacks.
        if join.is_new && caller.instance_id.is_some() {
            self.rebalance_if_incomplete(group, topics).await?;
        }

        loop {
            self.touch(group, &caller);
            self.change(group, Change::Join(join.clone())).await?;
            match self.wait_for(group, &caller, Membership::joined).await {
                Err(ErrorCode::REBALANCE_IN_PROGRESS) => join.is_new = false,
                outcome => return outcome,
            }
        }
    }

    async fn rebalance_if_incomplete(
        &self,
        group: &str,
        topics: Arc<Topics>,
    ) -> Result<(), ErrorCode> {
        let name = group.to_owned();
        let is_incomplete = self.read(move |state| {
            state.membership(&name).is_some_and(|group| group.misses_partitions(&topics))
        });
        if !is_incomplete.await? {
            return Ok(());
        }

        match self.change(group, Change::Rebalance).await {
            Err(ErrorCode::UNSUPPORTED_VERSION) => Ok(()),
            outcome => outcome,
        }
    }

    pub(crate) async fn leave(&self, group: &str, caller: &Caller) -> Result<(), ErrorCode> {
        if self.pending_ids.lock().pop(&caller.member_id).is_some() {
            return Ok(());
        }
        let member_id = self.read_as(group, caller, Membership::identify).await?;
        self.change(group, Change::Leave(member_id)).await
    }

    /// Refuses a commit to a group that a restore has lost while its members run. Some clients
    /// send their old positions once more without a generation, as an operator's tool would.
    pub(crate) async fn check_not_orphaned(
        &self,
        group: &str,
        caller: &Caller,
    ) -> Result<(), ErrorCode> {
        let has_orphans =
            self.orphans.lock().peek(group).is_some_and(|at| at.elapsed() < ORPHAN_GUARD);
        if caller.generation >= 0 || has_orphans {
            self.read_as(group, caller, |_, _| Ok(())).await?;
        }
        Ok(())
    }

    /// Stores the assignments if the caller is the group's leader, and waits for the caller's own.
    pub(crate) async fn sync(
        &self,
        group: &str,
        caller: Caller,
        assignments: BTreeMap<String, Bytes>,
    ) -> Result<Bytes, ErrorCode> {
        let is_awaited = self.read_as(group, &caller, |membership, caller| {
            Ok(membership.awaits_assignment_from(&caller.member_id))
        });
        if is_awaited.await? {
            self.change(group, Change::Assign(caller.clone(), assignments)).await?;
        }
        self.wait_for(group, &caller, Membership::assignment).await
    }

    pub(crate) async fn heartbeat(&self, group: &str, caller: &Caller) -> Result<(), ErrorCode> {
        self.read_as(group, caller, Membership::heartbeat).await
    }

    /// Restarts the caller's session timer.
    pub(crate) fn touch(&self, group: &str, caller: &Caller) {
        self.timers.lock().touch(group, &caller.member_id);
    }

    /// Changes a group, and wakes the requests that wait for it.
    pub(crate) async fn change(&self, group: &str, change: Change) -> Result<(), ErrorCode> {
        let new_stage =
            self.execute(Command::Group(self.leadership, group.to_owned(), change)).await?;
        if let Some((generation, phase)) = new_stage {
            self.signal(group).notify_waiters();
            if phase == Phase::Stable {
                tracing::info!(?group, generation, "a consumer group has rebalanced");
            }
        }
        Ok(())
    }

    pub(crate) async fn delete(&self, group: &str) -> Result<(), ErrorCode> {
        self.execute(Command::Delete(self.leadership, group.to_owned())).await.map(drop)
    }

    /// Returns false while an upgrade has yet to raise the level for this command.
    pub(super) fn supports(&self, command: &Command) -> Result<bool, ErrorCode> {
        let needed = ConsumerGroups::level_of(command);
        let node = || self.group.node().ok_or(ErrorCode::NOT_COORDINATOR);
        Ok(needed == 0 || node()?.status().level.machine >= needed)
    }

    pub(super) async fn execute(&self, command: Command) -> Result<Option<Stage>, ErrorCode> {
        if !self.supports(&command)? {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        self.while_leading(self.group.execute(command)).await?
    }

    /// Reads linearizably, so a coordinator that was deposed without noticing gives no stale answer.
    pub(crate) async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&ConsumerGroups) -> R + Send + 'static,
    ) -> Result<R, ErrorCode> {
        self.read_with(Consistency::Linearizable, read).await
    }

    /// Reads the local replica without a message, so that an idle group stays quiescent.
    pub(super) async fn read_local<R: Send + 'static>(
        &self,
        read: impl FnOnce(&ConsumerGroups) -> R + Send + 'static,
    ) -> Result<R, ErrorCode> {
        self.read_with(Consistency::AtLeast(Slot::ZERO), read).await
    }

    pub(super) async fn advance_timers(&self, elapsed: Duration) -> Vec<(String, Change)> {
        let timers = Arc::clone(&self.timers);
        let changes = self.read_local(move |state| timers.lock().advance(state, elapsed));
        changes.await.unwrap_or_default()
    }

    async fn read_with<R: Send + 'static>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&ConsumerGroups) -> R + Send + 'static,
    ) -> Result<R, ErrorCode> {
        let leadership = Some(self.leadership);
        let read =
            move |state: &ConsumerGroups| (state.leadership() == leadership).then(|| read(state));
        let answer = self.while_leading(self.group.read_with(consistency, read)).await?;
        answer.ok_or(ErrorCode::NOT_COORDINATOR)
    }

    /// Reads a group on behalf of a member, which counts as a heartbeat.
    async fn read_as<R: Send + 'static>(
        &self,
        group: &str,
        caller: &Caller,
        read: fn(&Membership, &Caller) -> Result<R, ErrorCode>,
    ) -> Result<R, ErrorCode> {
        self.touch(group, caller);

        let was_member = caller.generation >= 0;
        let name = group.to_owned();
        let caller = caller.clone();
        let answer = self.read(move |state| Some(read(state.membership(&name)?, &caller))).await?;
        if answer.is_none() && was_member {
            self.orphans.lock().put(group.to_owned(), Instant::now());
        }
        answer.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?
    }

    /// Repeats a read until it has an answer. The rebalance timeout bounds the wait.
    async fn wait_for<R: Send + 'static>(
        &self,
        group: &str,
        caller: &Caller,
        read: fn(&Membership, &Caller) -> Result<Option<R>, ErrorCode>,
    ) -> Result<R, ErrorCode> {
        loop {
            let changed = self.signal(group).notified();
            if let Some(answer) = self.read_as(group, caller, read).await? {
                return Ok(answer);
            }
            let _ = timeout(WAIT_INTERVAL, changed).await;
        }
    }

    /// Awaits a request unless the leadership ends. After `NOT_COORDINATOR` every client keeps its
    /// membership, finds the coordinator and retries, which is also safe if the outcome is unknown.
    async fn while_leading<R>(
        &self,
        request: impl Future<Output = Result<R, ClientError>>,
    ) -> Result<R, ErrorCode> {
        let mut lifetime = self.lifetime.clone();
        let outcome = tokio::select! {
            biased;
            _ = lifetime.changed() => return Err(ErrorCode::NOT_COORDINATOR),
            outcome = request => outcome,
        };

        outcome.map_err(|error| {
            tracing::debug!(%error, "a request to the coordinator's group failed");
            if matches!(error, ClientError::Rejected(Rejection::TooLarge { .. })) {
                ErrorCode::MESSAGE_TOO_LARGE
            } else {
                ErrorCode::NOT_COORDINATOR
            }
        })
    }

    fn signal(&self, group: &str) -> &Notify {
        &self.signals[crc32c::crc32c(group.as_bytes()) as usize % SIGNALS]
    }
}
