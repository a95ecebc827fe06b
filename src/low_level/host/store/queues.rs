//! The jobs that each group has submitted to the shared journal, and the order of serving them.
//!
//! # Invariants
//!
//! - A group's writes and reads are taken in submission order.
//! - Groups take turns, and one write has a bounded size.
//! - A group is retired only after its queued jobs, and no later job of it is accepted.

use std::collections::{BTreeMap, VecDeque};

use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_core::output::LoadTicket;
use paxos_core::port::{Format, LoadRange, Recovered, SnapshotStore};
use smallvec::SmallVec;
use tokio::sync::{mpsc, oneshot};

use crate::low_level::host::error::HostError;
use crate::runtime::mailbox::WorkerEvent;
use crate::runtime::worker::budget::record_bytes;
use crate::runtime::worker::journal::Job;
use crate::types::error::StopReason;

/// The size at which a write takes no further batch. Its groups get equal shares.
pub(super) const WRITE_BYTES_MAX: usize = 8 << 20;
/// The number of ids whose retirement is cached.
const ABSENT_MAX: usize = 1 << 16;

pub(super) type Reply = oneshot::Sender<Result<(), HostError>>;

/// The state that a group's node starts from.
pub(super) struct Stored {
    pub(super) recovered: Recovered,
    pub(super) snapshots: Option<Box<dyn SnapshotStore>>,
    /// Cumulative log bytes by slot.
    pub(super) weights: Vec<(Slot, u64)>,
}

/// The ids of a membership's voters and of its observers.
type MemberIds = [Vec<ReplicaId>; 2];

fn member_ids(membership: &Membership) -> MemberIds {
    let ids = |members: &[Member]| members.iter().map(|member| member.id).collect();
    [ids(membership.voters()), ids(membership.observers())]
}

struct Group {
    replica: ReplicaId,
    founders: MemberIds,
    /// Taken when the group is attached.
    stored: Option<Box<Stored>>,
    /// The channel to the driver. Jobs are accepted only while there is one.
    done: Option<mpsc::UnboundedSender<WorkerEvent>>,
    /// Dropped when the group is detached and its jobs are done.
    ended: Option<oneshot::Sender<()>>,
    jobs: VecDeque<Job>,
    /// Whether the group waits for its turn, or one of its jobs is running.
    is_busy: bool,
    /// Whether the group was asked to trim and has not done so.
    owes_trim: bool,
}

impl Group {
    fn tell(&self, event: WorkerEvent) {
        if let Some(done) = &self.done {
            // The driver may have stopped already.
            let _ = done.send(event);
        }
    }
}

/// The batches of one storage write.
#[derive(Default)]
pub(super) struct GroupCommit {
    pub(super) batches: Vec<WriteBatch>,
    /// The groups in order, each with its number of batches.
    pub(super) groups: SmallVec<(GroupId, usize), 1>,
    pub(super) bytes: usize,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct Queues {
    groups: BTreeMap<GroupId, Group>,
    /// The groups whose next job is a write, and those whose next job is a read.
    writers: VecDeque<GroupId>,
    readers: VecDeque<GroupId>,
    creations: Vec<(Format, Reply)>,
    retirements: Vec<(GroupId, Reply)>,
    /// Whether ids that the storage does not hold are retired, as far as it was asked.
    absent: BTreeMap<GroupId, bool>,
    /// The number of groups that owe a trim.
    trims_owed: usize,
    /// Whether the last trim that was owed has been done since the budget was checked.
    has_trimmed: bool,
    /// Whether new jobs and requests are refused.
    pub(super) is_closing: bool,
    /// Whether the journal thread waits for work.
    pub(super) is_idle: bool,
    /// Whether the drivers are in a round, whose jobs wait for its end.
    pub(super) is_held: bool,
    /// Whether jobs of a round that has ended are waiting.
    pub(super) is_released: bool,
}

impl Queues {
    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.groups.keys().copied().collect()
    }

    pub(super) fn replica_of(&self, group: GroupId) -> Option<ReplicaId> {
        self.groups.get(&group).map(|group| group.replica)
    }

    /// Returns whether an id is retired, if that is known without asking the storage.
    pub(super) fn is_retired(&self, group: GroupId) -> Option<bool> {
        if self.groups.contains_key(&group) {
            Some(false)
        } else {
            self.absent.get(&group).copied()
        }
    }

    pub(super) fn cache_retired(&mut self, group: GroupId, is_retired: bool) {
        if self.absent.len() >= ABSENT_MAX {
            self.absent.clear();
        }
        self.absent.insert(group, is_retired);
    }

    /// Adds a group that the storage holds durably.
    pub(super) fn insert(&mut self, stored: Stored) {
        let format = &stored.recovered.format;
        let id = format.group;
        let founders = member_ids(&format.membership);
        let group = Group {
            replica: format.replica,
            founders,
            stored: Some(Box::new(stored)),
            done: None,
            ended: None,
            jobs: VecDeque::new(),
            is_busy: false,
            owes_trim: false,
        };
        self.groups.insert(id, group);
    }

    /// Removes a group that the storage has retired.
    pub(super) fn remove(&mut self, group: GroupId) {
        self.note_trimmed(group);
        self.groups.remove(&group);
        self.cache_retired(group, true);
    }

    pub(super) fn attach(
        &mut self,
        id: GroupId,
        done: mpsc::UnboundedSender<WorkerEvent>,
        ended: oneshot::Sender<()>,
    ) -> Result<Stored, HostError> {
        if self.is_closing {
            return Err(HostError::Stopped);
        }

        let group = self.groups.get_mut(&id).ok_or(HostError::UnknownGroup(id))?;
        let stored = group.stored.take().ok_or(HostError::AlreadyStarted(id))?;
        group.done = Some(done);
        group.ended = Some(ended);

        if group.owes_trim {
            group.tell(WorkerEvent::TrimWanted(0));
        }
        Ok(*stored)
    }

    /// Accepts no more jobs of a group. Those queued still run, as they may record a halt.
    pub(super) fn detach(&mut self, id: GroupId) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.done = None;
        if !group.is_busy {
            group.ended = None;
        }
    }

    pub(super) fn push(&mut self, id: GroupId, job: Job) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        if self.is_closing || group.done.is_none() {
            return;
        }

        match (group.jobs.back_mut(), job) {
            (Some(Job::Persist(batches)), Job::Persist(more)) => batches.extend(more),
            (_, job) => group.jobs.push_back(job),
        }
        if !group.is_busy {
            self.schedule(id);
        }
    }

    /// Puts a group at the end of the line for its next job, if it has one.
    fn schedule(&mut self, id: GroupId) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.is_busy = !group.jobs.is_empty();
        match group.jobs.front() {
            Some(Job::Persist(_)) => self.writers.push_back(id),
            Some(Job::Load(..)) => self.readers.push_back(id),
            None if group.done.is_none() => group.ended = None,
            None => {}
        }
    }

    /// Delivers the result of a group's job, and schedules its next one.
    pub(super) fn complete(&mut self, id: GroupId, result: WorkerEvent) {
        if let Some(group) = self.groups.get(&id) {
            group.tell(result);
        }
        self.schedule(id);
    }

    pub(super) fn has_work(&self) -> bool {
        let has_jobs = !self.writers.is_empty() || !self.readers.is_empty();
        has_jobs || !self.creations.is_empty() || !self.retirements.is_empty()
    }

    /// Returns whether the journal thread should run.
    pub(super) fn is_ready(&self) -> bool {
        self.is_closing || self.has_work() && (self.is_released || !self.is_held)
    }

    /// Takes the batches for one write: from each group in line at least one, up to its share.
    pub(super) fn take_writes(&mut self) -> GroupCommit {
        self.is_released = false;
        let mut commit = GroupCommit::default();
        let share = WRITE_BYTES_MAX / self.writers.len().max(1);
        while commit.bytes < WRITE_BYTES_MAX
            && let Some(id) = self.writers.pop_front()
        {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            let Some(Job::Persist(batches)) = group.jobs.front_mut() else { continue };
            let mut count = 0;
            let mut bytes = 0;
            while count < batches.len() && (count == 0 || bytes < share) {
                bytes += batches[count].writes().iter().map(record_bytes).sum::<usize>();
                count += 1;
            }

            let trims = group.owes_trim && batches[..count].iter().any(is_trim);
            commit.batches.extend(batches.drain(..count));
            commit.groups.push((id, count));
            commit.bytes += bytes;

            if batches.is_empty() {
                group.jobs.pop_front();
            }
            if trims {
                self.note_trimmed(id);
            }
        }
        commit
    }

    /// Takes the read of the next group in line.
    pub(super) fn take_read(&mut self) -> Option<(GroupId, LoadTicket, LoadRange)> {
        let id = self.readers.pop_front()?;
        let Job::Load(ticket, range) = self.groups.get_mut(&id)?.jobs.pop_front()? else {
            unreachable!("a group is in line for the kind of its next job");
        };
        Some((id, ticket, range))
    }

    /// Returns the result of creating a group that exists, or `None` if it does not.
    pub(super) fn check_existing(&self, format: &Format) -> Option<Result<(), HostError>> {
        let is_same = self.groups.get(&format.group)?.founders == member_ids(&format.membership);
        Some(if is_same { Ok(()) } else { Err(HostError::OtherMembers(format.group)) })
    }

    pub(super) fn request_creation(&mut self, format: Format, reply: Reply) {
        if self.is_closing {
            return;
        }
        match self.check_existing(&format) {
            Some(result) => drop(reply.send(result)),
            None => self.creations.push((format, reply)),
        }
    }

    pub(super) fn take_creations(&mut self) -> Vec<(Format, Reply)> {
        core::mem::take(&mut self.creations)
    }

    pub(super) fn request_retirement(&mut self, id: GroupId, reply: Reply) {
        if !self.is_closing {
            self.retirements.push((id, reply));
        }
    }

    /// Stops the nodes of the groups to retire, and takes the requests of those without jobs.
    pub(super) fn take_retirements(&mut self) -> Vec<(GroupId, Reply)> {
        let mut ready = Vec::new();
        for (id, reply) in core::mem::take(&mut self.retirements) {
            self.stop(id, StopReason::Shutdown);
            let is_busy = self.groups.get(&id).is_some_and(|group| group.is_busy);
            if is_busy { &mut self.retirements } else { &mut ready }.push((id, reply));
        }
        ready
    }

    /// Stops a group's node, if it runs, and accepts no more jobs from it.
    pub(super) fn stop(&mut self, id: GroupId, reason: StopReason) {
        if let Some(group) = self.groups.get(&id) {
            group.tell(WorkerEvent::Failed(reason));
        }
        self.detach(id);
    }

    /// Returns whether a group would be left if these were retired.
    pub(super) fn holds_more_than(&self, ids: &[GroupId]) -> bool {
        ids.iter().filter(|id| self.groups.contains_key(id)).count() < self.groups.len()
    }

    /// Asks exactly these groups to trim their logs. One that has not started is asked when it does.
    pub(super) fn request_trims(&mut self, ids: &[GroupId], excess_bytes: u64) {
        if core::mem::take(&mut self.trims_owed) > 0 {
            self.groups.values_mut().for_each(|group| group.owes_trim = false);
        }

        for id in ids {
            let Some(group) = self.groups.get_mut(id) else { continue };
            if !core::mem::replace(&mut group.owes_trim, true) {
                self.trims_owed += 1;
                group.tell(WorkerEvent::TrimWanted(excess_bytes));
            }
        }
    }

    fn note_trimmed(&mut self, id: GroupId) {
        if self.groups.get_mut(&id).is_some_and(|group| core::mem::take(&mut group.owes_trim)) {
            self.trims_owed -= 1;
            self.has_trimmed = self.trims_owed == 0;
        }
    }

    /// Returns, once, that all groups that were asked to trim have done so.
    pub(super) fn take_trimmed(&mut self) -> bool {
        core::mem::take(&mut self.has_trimmed)
    }

    /// Stops every group, and drops all jobs, requests and handles to the storage.
    pub(super) fn stop_all(&mut self, reason: &StopReason) {
        self.is_closing = true;
        self.writers.clear();
        self.readers.clear();
        self.creations.clear();
        self.retirements.clear();

        for group in self.groups.values_mut() {
            group.tell(WorkerEvent::Failed(reason.clone()));
            group.jobs.clear();
            group.stored = None;
            group.done = None;
            group.ended = None;
        }
    }
}

fn is_trim(batch: &WriteBatch) -> bool {
    batch.writes().iter().any(|write| matches!(write, Write::Trimmed(_)))
}
