//! Coverage marks, which record that a rule of protocol.md was exercised.
//!
//! A mark's position in [`Mark::ALL`] is its bit in [`Marks`].

/// An observed application of a rule.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Mark {
    PrepareRejected,
    AcceptRejected,
    AcceptRaisedPromise,
    VoteReported,
    ChosenReported,
    PrefixReported,
    ChosenAnswered,
    PromiseWaited,
    AcceptedWaited,
    PrepareWaited,
    OwnVoteWasLast,
    IncarnationPersisted,
    OldIncarnationRefused,
    AppliedWhenDurable,
    Adopted,
    HighestOfSeveral,
    HoleFilled,
    PrefixFetched,
    CommandAboveAdopted,
    DeposedByPrepare,
    CampaignEndedByPrepare,
    DeposedByAccept,
    DeposedByReject,
    CampaignEndedByReject,
    ChosenByQuorum,
    ChosenByWatermark,
    WatermarkNotTaken,
    Fetched,
    RepeatedAccepted,
    AcceptedOfOtherBallot,
    ChosenBeyondGap,
    PromiseLost,
    VoteLost,
    VoteRecovered,
    Governs,
    GovernsNothing,
    NewVotersAsked,
    LatePromise,
    LateVoteAdopted,
    LatePrefix,
    NewVotersAwaited,
    VoteOfNoVoter,
    ChangeProposed,
    ChangeRefused,
    WindowFilled,
    GivenUp,
    Removed,
    GovernsRecovered,
    CampaignForbidden,
    LeadsWithoutVote,
    ReadIndexByRound,
    RoundForLater,
    ReadWaitsForPast,
    ConfirmRejected,
    ReadsLost,
    ConfirmedBefore,
    ReadIndexByLease,
    PrepareWithheld,
    LeaseGivenUp,
    LeaseRanOut,
    ClocksDrift,
    ReadIndexByQuorum,
    PointSettled,
    ReplyToOldIncarnation,
    TransferTaken,
    TransferIgnored,
    RejectsDuringTransfer,
}

impl Mark {
    pub(crate) const ALL: [(Self, &'static str); 67] = [
        (Self::PrepareRejected, "A1  a Prepare below the promise is rejected"),
        (Self::AcceptRejected, "A2  an Accept below the promise is rejected"),
        (Self::AcceptRaisedPromise, "A2  an Accept raises the promise"),
        (Self::VoteReported, "A4  a Promise names a vote"),
        (Self::ChosenReported, "A4  a Promise names a chosen value beyond its prefix"),
        (Self::PrefixReported, "A4  a Promise reports a committed prefix"),
        (Self::ChosenAnswered, "A5  an Accept is answered with the chosen value"),
        (Self::PromiseWaited, "D1  a Promise waits for its proof"),
        (Self::AcceptedWaited, "D2  an Accepted waits for its proof"),
        (Self::PrepareWaited, "D3  a Prepare waits for its proof"),
        (
            Self::OwnVoteWasLast,
            "D4  the leader's own vote becomes durable last and completes the quorum",
        ),
        (Self::IncarnationPersisted, "D5  a new incarnation is persisted, then answered"),
        (Self::OldIncarnationRefused, "D5  a message from an old incarnation is refused"),
        (Self::AppliedWhenDurable, "D6  a chosen value waits for its proof to be applied"),
        (Self::Adopted, "P2  a value is adopted"),
        (Self::HighestOfSeveral, "P2  of two votes for a slot the higher is adopted"),
        (Self::HoleFilled, "P2  a hole is filled with a no-op"),
        (Self::PrefixFetched, "P3  a new leader is behind a reported prefix"),
        (Self::CommandAboveAdopted, "P4  a command is proposed above adopted values"),
        (Self::DeposedByPrepare, "P7  a Prepare deposes a leader"),
        (Self::CampaignEndedByPrepare, "P7  a Prepare ends a campaign"),
        (Self::DeposedByAccept, "P7  an Accept deposes a leader"),
        (Self::DeposedByReject, "A1  a Reject deposes a leader"),
        (Self::CampaignEndedByReject, "A1  a Reject ends a campaign"),
        (Self::ChosenByQuorum, "L1  a value is chosen by counting"),
        (Self::ChosenByWatermark, "L3  a watermark settles a slot"),
        (Self::WatermarkNotTaken, "L3  a watermark meets a vote of another ballot"),
        (Self::Fetched, "L4  a chosen value is fetched"),
        (Self::RepeatedAccepted, "Q2  a repeated Accepted is ignored"),
        (Self::AcceptedOfOtherBallot, "L1  an Accepted of another ballot is ignored"),
        (Self::ChosenBeyondGap, "L2  a value is chosen beyond a gap"),
        (Self::PromiseLost, "    a crash loses a promise that was not durable"),
        (Self::VoteLost, "    a crash loses a vote that was not durable"),
        (Self::VoteRecovered, "    a restart finds a vote"),
        (Self::Governs, "M1  a committed membership is scheduled to take effect"),
        (Self::GovernsNothing, "M1  a membership that is not a valid successor is ignored"),
        (Self::NewVotersAsked, "M2  a leader sends Prepare to the voters of a new membership"),
        (Self::LatePromise, "M2  a leader accepts a late promise"),
        (Self::LateVoteAdopted, "M2  a leader adopts a vote from a late promise"),
        (Self::LatePrefix, "M2  a late promise reports a longer prefix"),
        (Self::NewVotersAwaited, "M2  a command waits for promises from the voters of its slot"),
        (Self::VoteOfNoVoter, "M3  an Accepted from a non-voter of the slot is not counted"),
        (Self::ChangeProposed, "M4  a change is proposed"),
        (Self::ChangeRefused, "M4  a change is refused while another is in progress"),
        (Self::WindowFilled, "M5  a leader fills the window before a new membership"),
        (Self::GivenUp, "M6  an old membership is retired"),
        (Self::Removed, "M6  a removed replica stops"),
        (Self::GovernsRecovered, "M7  a restart recovers the membership history"),
        (Self::CampaignForbidden, "M8  a replica that votes in no open slot does not campaign"),
        (Self::LeadsWithoutVote, "M10 a leader proposes in a slot in which it does not vote"),
        (Self::ReadIndexByRound, "R2  a confirmation round yields a read index"),
        (Self::RoundForLater, "R2  a read waits for the round after the open one"),
        (Self::ReadWaitsForPast, "R1  a read waits for the slots that promises reported"),
        (Self::ConfirmRejected, "R3  a Confirm below the promise is rejected"),
        (Self::ReadsLost, "R5  a leader is deposed while a read waits"),
        (Self::ConfirmedBefore, "R5  a Confirmed of an earlier round is ignored"),
        (Self::ReadIndexByLease, "R7  a lease yields a read index"),
        (Self::PrepareWithheld, "R6  a Prepare waits for the end of a grant"),
        (Self::LeaseGivenUp, "R8  a leader gives up its lease"),
        (Self::LeaseRanOut, "R7  a leader's lease expires"),
        (Self::ClocksDrift, "R7  clocks drift apart while a leader holds a lease"),
        (
            Self::ReadIndexByQuorum,
            "R10 a quorum read returns a slot that is already committed locally",
        ),
        (Self::PointSettled, "R10 a quorum read waits for its slot to commit locally"),
        (Self::ReplyToOldIncarnation, "R12 a reply to an earlier incarnation is ignored"),
        (Self::TransferTaken, "E9  a Transfer starts a campaign"),
        (Self::TransferIgnored, "E9  a Transfer from a deposed leader is ignored"),
        (Self::RejectsDuringTransfer, "E7  a leader rejects commands during a leadership transfer"),
    ];

    pub(crate) fn text(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

/// A set of marks.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Marks(pub(crate) u128);

impl Marks {
    pub(crate) fn add(&mut self, mark: Mark) {
        self.0 |= 1 << mark as u128;
    }

    pub(crate) fn add_if(&mut self, mark: Mark, holds: bool) {
        if holds {
            self.add(mark);
        }
    }

    pub(crate) fn contains(self, mark: Mark) -> bool {
        self.0 >> mark as u128 & 1 == 1
    }
}
