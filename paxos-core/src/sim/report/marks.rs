//! Coverage marks: rare situations that a long run must reach to be meaningful.
//!
//! Marks are detected from outside, using trace events, sent messages and replica status, so
//! production code knows nothing about them. The idea comes from rust-analyzer's coverage marks.
//!
//! # Invariants
//!
//! - A mark counts a situation that happened, never one that was only scheduled.
//! - Detecting marks does not affect the run.

mod watch;

use core::fmt;

pub(crate) use watch::MarkDetector;

macro_rules! marks {
    ($($(#[doc = $doc:literal])+ $name:ident => $words:literal),* $(,)?) => {
        /// A situation that a long run must reach.
        #[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        #[non_exhaustive]
        pub enum Mark { $($(#[doc = $doc])+ $name),* }

        impl Mark {
            /// Every mark.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns a short description.
            pub const fn words(self) -> &'static str {
                match self { $(Self::$name => $words),* }
            }
        }
    };
}

marks! {
    /// One leader adopted values from more than one lower ballot.
    AdoptedFromSeveral => "values of several ballots adopted by one leader",
    /// Two values had been proposed in a slot, and the leader had to adopt the higher ballot's.
    AdoptedAmongSeveral => "value of the highest of several ballots adopted",
    /// A slot was proposed at three ballots or more before it was chosen.
    ThirdBallot => "slot proposed at a third ballot",
    /// A no-op was chosen.
    NoopChosen => "no-op chosen in a gap",
    /// A Promise was lost, and the same acceptor promised the same ballot again.
    PromiseRetried => "Promise lost, then sent again",
    /// A promise came in more than one page.
    PromisePaged => "Promise in pages",
    /// A promise reported a longer committed prefix than the candidate's.
    PromiseAhead => "Promise names a longer prefix",
    /// A promise reported a chosen value beyond a gap.
    PromiseChosen => "Promise names a chosen value",
    /// A leader was deposed with values in flight.
    DeposedInFlight => "leader deposed with values in flight",
    /// A leader crashed with values in flight.
    CrashedInFlight => "leader crashed with values in flight",
    /// A candidate lost its election.
    CampaignLost => "campaign lost",
    /// A candidate crashed.
    CandidateCrashed => "candidate crashed",
    /// Two replicas claimed leadership at once.
    TwoLeaders => "two leaders at once",
    /// A leader was paused.
    LeaderPaused => "leader paused",
    /// A value was chosen before its leader's own vote was durable.
    LeaderVotedLate => "self-vote durable after the remote quorum",
    /// A value was chosen while an earlier slot was not.
    ChosenOutOfOrder => "value chosen beyond a gap",
    /// A replica recorded a chosen value that it had not voted for.
    LearnedWithoutVote => "chosen value learned without a vote",
    /// One Accept carried several values.
    AcceptOfSeveral => "Accept of several slots",
    /// A replica sent a Reject because it had promised a higher ballot.
    Rejected => "Reject sent",
    /// A replica replayed its log after a restart.
    LogReplayed => "log replayed after a restart",
    /// A replica read its log for a peer.
    LogServed => "Fetch served from the log",
    /// A Fetch got an empty reply because the slot was trimmed.
    FetchedNothing => "Fetch below the trim",
    /// A message from an old or not yet known incarnation was dropped.
    StaleLife => "message of a stale life dropped",
    /// A message with an old ballot, or a duplicate vote, was dropped.
    StaleBallot => "stale vote or ballot dropped",
    /// An Accept more than two windows ahead was ignored.
    BeyondWindow => "Accept beyond the window left",
    /// A wiped directory was refused.
    LifeRefused => "incarnation refused",
    /// A replica refused commands and named the leader.
    NotLeaderHint => "refused: another leads",
    /// A replica refused commands and knew of no leader.
    NotLeader => "refused: nobody leads",
    /// Commands were refused because the slot window was full.
    WindowFull => "refused: the window of slots is full",
    /// Commands were refused because the byte window was full.
    WindowBytesFull => "refused: the window of bytes is full",
    /// One Confirm round served several reads.
    ReadsShared => "several reads at one read point",
    /// A leader was deposed with reads pending.
    ReadsLost => "reads lost with the leader",
    /// A read waited for slots of earlier ballots to be committed.
    ReadsWaited => "reads wait for what earlier ballots chose",
    /// A replica that knew of no leader served a quorum read.
    LeaderlessRead => "quorum read without a leader",
    /// A quorum read got a read index above its replica's committed prefix.
    QuorumReadWaited => "quorum read waits for its slot",
    /// A quorum read failed because too few voters answered.
    QuorumReadUnreached => "quorum read without a quorum",
    /// A quorum read failed because its slot was not decided in time.
    QuorumReadUnsettled => "quorum read of a slot that is not settled",
    /// A read was served by a lease.
    LeaseRead => "read served by a lease",
    /// A read was served by a lease after a membership change.
    LeaseMoved => "read served by a lease after a change",
    /// A leader got a read after its lease had expired.
    LeaseRanOut => "read not served by a lease that ran out",
    /// A Confirm was retransmitted to a voter.
    ConfirmRetried => "round of Confirm asked again",
    /// A leader released its lease.
    LeaseReleased => "lease given up",
    /// A Prepare was left unanswered until a grant ended.
    PrepareWithheld => "Prepare withheld for a grant",
    /// A leadership transfer completed: the old leader promised the target's ballot.
    TransferDone => "leader handed over",
    /// A leadership transfer timed out and the leader continued.
    TransferGivenUp => "handing over given up",
    /// A replica ignored a Transfer because it did not follow the sender or could not lead.
    TransferIgnored => "stale Transfer ignored",
    /// Commands were refused during a leadership transfer.
    Transferring => "refused: the leader makes way",
    /// A leader installed a snapshot.
    InstalledByLeader => "snapshot installed by a leader",
    /// All slots of an incoming snapshot were committed before it was installed.
    InstallOvertaken => "snapshot overtaken by the log",
    /// A snapshot transfer resumed after the receiver restarted.
    SnapshotResumed => "snapshot resumed after a restart",
    /// A second peer continued a snapshot transfer that another had begun.
    SnapshotOfTwo => "snapshot of two senders",
    /// The sender removed an image during its transfer.
    SnapshotGone => "snapshot gone at its sender",
    /// A state machine was restored from a snapshot at startup.
    SnapshotRestored => "state restored from a snapshot",
    /// A trim was limited to keep slots that a connected peer lacked.
    TrimHeldBack => "trim held back for a peer",
    /// A membership was chosen and takes effect.
    MembershipGoverns => "membership chosen that governs",
    /// A chosen membership was void because another of its epoch preceded it.
    MembershipVoid => "membership chosen that changes nothing",
    /// The leader promoted an observer that had caught up to voter.
    Promoted => "joiner promoted by the leader",
    /// A leader halted because it was removed.
    LeaderRemoved => "leader removed",
    /// A removal notice was sent.
    RemovedTold => "removal told to a former member",
    /// A joining replica learned the memberships from a snapshot.
    JoinedBySnapshot => "joiner began with a snapshot",
    /// A leader filled slots so that a new membership takes effect sooner.
    WindowFilled => "window filled for a change",
    /// A promise reported slots with lost votes.
    DoubtTold => "Promise doubts a slot",
    /// A replica started without a value of its recorded prefix and repaired it from its peers.
    PrefixRepaired => "recorded prefix repaired by others",
    /// The queue of slots being applied reached its limit.
    ApplyFull => "queue of slots to apply at its bound",
}

impl Mark {
    /// Returns whether this mark is visible only with bare replicas. Hosts propose, read and
    /// transfer snapshots internally, and count their own marks.
    pub(crate) const fn is_of_bare_replicas(self) -> bool {
        matches!(
            self,
            Self::NotLeaderHint
                | Self::NotLeader
                | Self::WindowFull
                | Self::WindowBytesFull
                | Self::Transferring
                | Self::FetchedNothing
                | Self::ReadsShared
                | Self::ReadsLost
                | Self::ReadsWaited
                | Self::LeaderlessRead
                | Self::QuorumReadWaited
                | Self::QuorumReadUnreached
                | Self::QuorumReadUnsettled
                | Self::InstalledByLeader
                | Self::InstallOvertaken
                | Self::SnapshotResumed
                | Self::SnapshotOfTwo
                | Self::SnapshotGone
                | Self::SnapshotRestored
                | Self::TrimHeldBack
                | Self::MembershipVoid
                | Self::Promoted
                | Self::LeaderRemoved
                | Self::RemovedTold
                | Self::JoinedBySnapshot
                | Self::LeaseRanOut
                | Self::ConfirmRetried
                | Self::LeaseMoved
        )
    }
}

/// The number of hits of each mark.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Marks([u64; Mark::ALL.len()]);

impl Default for Marks {
    fn default() -> Self {
        Self([0; Mark::ALL.len()])
    }
}

impl Marks {
    pub(crate) fn hit(&mut self, mark: Mark) {
        self.hit_times(mark, 1);
    }

    pub(crate) fn hit_times(&mut self, mark: Mark, times: u64) {
        self.0[mark as usize] += times;
    }

    /// Returns the number of hits of a mark.
    pub fn count(&self, mark: Mark) -> u64 {
        self.0[mark as usize]
    }

    /// Adds the counts of other runs.
    pub(crate) fn add(&mut self, other: &Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }

    /// Returns the marks that were never hit.
    pub fn missing(&self) -> impl Iterator<Item = Mark> {
        Mark::ALL.iter().copied().filter(|mark| self.count(*mark) == 0)
    }
}

impl fmt::Display for Marks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Mark::ALL
            .iter()
            .try_for_each(|mark| writeln!(f, "{:>52} {:>12}", mark.words(), self.count(*mark)))
    }
}

#[cfg(test)]
mod tests;
