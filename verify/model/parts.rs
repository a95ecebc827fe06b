//! Defines the worlds: the scope and state count of each part, and the rules to exercise.
//!
//! A part with a pinned state count is explored exhaustively; the others are cut short. The sizes
//! come from experiments: most consensus bugs need at most three replicas, two candidates and one
//! crash.

use crate::marks::Mark;
use crate::members::{ChangeRequest, Votes};
use crate::scope::{Clocks, End, Link, Part, REPLICAS, Scope, World};

/// Messages that only report progress. Safety needs none of them, and each doubles the state space.
const HINTS: &[&str] = &["Reject", "Commit", "Fetch", "Fetched", "Heartbeat"];

/// Any replica may crash.
const ANY: &[u8] = &[0, 1, 2];

/// Three voters with majority quorums.
const MAJORITY: Votes = Votes { voters: &[1, 2, 3], observers: &[], prepare: 2, accept: 2 };

const ONE_SLOT: Scope = Scope {
    campaigns: [1, 1, 0],
    campaigns_all: 2,
    turns: &[],
    victims: &[],
    prompt: false,
    first_slot: 1,
    slots: 1,
    requests: 1,
    first: MAJORITY,
    window: 4,
    change_requests: &[],
    change_slots: 0,
    moments: [false; REPLICAS],
    reads: [0; REPLICAS],
    quorum_reads: [0; REPLICAS],
    transfer_targets: &[],
    clocks: None,
    lost: HINTS,
    links: &[],
};

/// Two voters, with a prepare quorum of two and an accept quorum of one.
const TWO: Votes = Votes { voters: &[2, 3], observers: &[], prepare: 2, accept: 1 };
/// A single voter.
const ONE: Votes = Votes { voters: &[3], observers: &[], prepare: 1, accept: 1 };
/// Three voters, with a prepare quorum of three and an accept quorum of one.
const QUICK: Votes = Votes { voters: &[1, 2, 3], observers: &[], prepare: 3, accept: 1 };

/// Replicas 1 and 3 exchange only phase-1 messages, and learn the rest through replica 2.
const APART: &[Link] = &[
    Link { from: 0, to: 2, passes: &["Prepare"] },
    Link { from: 2, to: 0, passes: &["Prepare", "Promise"] },
];
/// Like `APART`, but replica 1 may also fetch from replica 3.
const FETCHING: &[Link] = &[
    Link { from: 0, to: 2, passes: &["Prepare", "Fetch"] },
    Link { from: 2, to: 0, passes: &["Prepare", "Promise", "Fetched"] },
];
/// Only the messages that tell replica 1 of its removal get through.
const LEFT: &[Link] = &[
    Link { from: 0, to: 1, passes: &[] },
    Link { from: 0, to: 2, passes: &["Heartbeat"] },
    Link { from: 1, to: 0, passes: &[] },
    Link { from: 2, to: 0, passes: &["Removed"] },
];

/// A membership change in slot 1, which takes effect in slot 3.
const ONE_CHANGE: Scope = Scope {
    campaigns: [1, 0, 1],
    prompt: true,
    first_slot: 3,
    slots: 3,
    window: 2,
    change_requests: &[ChangeRequest { epoch: 1, into: TWO }],
    change_slots: 1,
    moments: [true, false, false],
    lost: &["Reject", "Commit", "Heartbeat"],
    links: APART,
    ..ONE_SLOT
};

/// Two successive leaders, with writes that are durable immediately.
const READS: Scope =
    Scope { campaigns: [1, 0, 1], turns: &[0, 2], prompt: true, requests: 1, ..ONE_SLOT };

/// Replica 1 has a slow clock and the others fast ones, at the maximum allowed drift. A grant lasts
/// one step of a fast clock, and the leader relies on it for one step of its slow clock.
const CLOCKS: Clocks =
    Clocks { lease: 3, drift_ppm: 200_000, slow: 2, fast: 3, steps: 1, rates: &[0b110] };

/// Like `READS`, with leases.
const LEASES: Scope = Scope {
    reads: [1, 0, 0],
    clocks: Some(CLOCKS),
    lost: &["Reject", "Commit", "Fetch", "Fetched"],
    ..READS
};

/// Like `LEASES`, but the slow clock drifts more than the lease terms allow.
const BEYOND: Scope = Scope { clocks: Some(Clocks { slow: 1, ..CLOCKS }), ..LEASES };

/// Any clock may be slow or fast at any time.
const WIDE_CLOCKS: Clocks =
    Clocks { steps: 3, rates: &[0b000, 0b001, 0b010, 0b100, 0b011, 0b101, 0b110], ..CLOCKS };

/// All features together, for random walks.
const WIDE_LEASES: Scope = Scope {
    campaigns: [2, 1, 2],
    campaigns_all: 4,
    turns: &[],
    victims: ANY,
    slots: 3,
    requests: 2,
    moments: [true; REPLICAS],
    reads: [2, 1, 2],
    quorum_reads: [1, 1, 0],
    transfer_targets: &[2],
    clocks: Some(WIDE_CLOCKS),
    lost: &[],
    ..LEASES
};

/// Like `WIDE_LEASES`, with membership changes instead of clocks.
const WIDE_CHANGES: Scope = Scope {
    window: 2,
    change_requests: &[
        ChangeRequest { epoch: 1, into: TWO },
        ChangeRequest { epoch: 1, into: QUICK },
        ChangeRequest { epoch: 2, into: MAJORITY },
        ChangeRequest { epoch: 2, into: ONE },
    ],
    slots: 5,
    change_slots: 3,
    clocks: None,
    ..WIDE_LEASES
};

pub(crate) const WORLDS: &[World] = &[
    World {
        name: "s",
        parts: &[
            Part {
                name: "two candidates, a crash",
                scope: Scope { victims: ANY, ..ONE_SLOT },
                end: End::Whole(3_712_098),
            },
            Part {
                name: "one candidate twice, a crash",
                scope: Scope { victims: ANY, campaigns: [2, 0, 0], ..ONE_SLOT },
                end: End::Whole(120_389),
            },
            Part {
                name: "two candidates, every message",
                scope: Scope { lost: &["Heartbeat"], ..ONE_SLOT },
                end: End::Whole(944_675),
            },
            Part {
                name: "two candidates, one fetches",
                scope: Scope {
                    lost: &["Reject", "Heartbeat"],
                    moments: [false, false, true],
                    ..ONE_SLOT
                },
                end: End::Whole(1_021_109),
            },
        ],
        shows: &[
            Mark::PrepareRejected,
            Mark::AcceptRejected,
            Mark::AcceptRaisedPromise,
            Mark::VoteReported,
            Mark::PrefixReported,
            Mark::ChosenAnswered,
            Mark::PromiseWaited,
            Mark::AcceptedWaited,
            Mark::PrepareWaited,
            Mark::OwnVoteWasLast,
            Mark::AppliedWhenDurable,
            Mark::Adopted,
            Mark::PrefixFetched,
            Mark::DeposedByPrepare,
            Mark::CampaignEndedByPrepare,
            Mark::DeposedByAccept,
            Mark::ChosenByQuorum,
            Mark::RepeatedAccepted,
            Mark::IncarnationPersisted,
            Mark::OldIncarnationRefused,
            Mark::DeposedByReject,
            Mark::CampaignEndedByReject,
            Mark::ChosenByWatermark,
            Mark::WatermarkNotTaken,
            Mark::Fetched,
            Mark::AcceptedOfOtherBallot,
            Mark::PromiseLost,
            Mark::VoteLost,
            Mark::VoteRecovered,
        ],
    },
    World {
        name: "s1",
        parts: &[
            Part {
                name: "three candidates",
                scope: Scope { campaigns: [1, 1, 1], campaigns_all: 3, ..ONE_SLOT },
                end: End::Whole(3_537_652),
            },
            Part {
                name: "three campaigns of two candidates",
                scope: Scope { campaigns: [2, 2, 0], campaigns_all: 3, ..ONE_SLOT },
                end: End::Whole(1_080_761),
            },
            Part {
                name: "three candidates, a crash",
                scope: Scope { victims: ANY, campaigns: [1, 1, 1], campaigns_all: 3, ..ONE_SLOT },
                end: End::Cut(20_000_000),
            },
        ],
        shows: &[
            Mark::PrepareRejected,
            Mark::AcceptRejected,
            Mark::AcceptRaisedPromise,
            Mark::VoteReported,
            Mark::PrefixReported,
            Mark::ChosenAnswered,
            Mark::PromiseWaited,
            Mark::AcceptedWaited,
            Mark::PrepareWaited,
            Mark::OwnVoteWasLast,
            Mark::AppliedWhenDurable,
            Mark::Adopted,
            Mark::PrefixFetched,
            Mark::DeposedByPrepare,
            Mark::CampaignEndedByPrepare,
            Mark::DeposedByAccept,
            Mark::ChosenByQuorum,
            Mark::RepeatedAccepted,
            Mark::HighestOfSeveral,
        ],
    },
    World {
        name: "s2",
        parts: &[
            Part {
                name: "two slots, two candidates",
                scope: Scope { slots: 2, requests: 2, ..ONE_SLOT },
                end: End::Whole(6_338_703),
            },
            Part {
                name: "two slots, two candidates, one fetches",
                scope: Scope {
                    slots: 2,
                    requests: 2,
                    lost: &["Reject", "Heartbeat"],
                    moments: [false, false, true],
                    ..ONE_SLOT
                },
                end: End::Cut(20_000_000),
            },
        ],
        shows: &[
            Mark::PrepareRejected,
            Mark::AcceptRejected,
            Mark::AcceptRaisedPromise,
            Mark::VoteReported,
            Mark::PrefixReported,
            Mark::ChosenAnswered,
            Mark::PromiseWaited,
            Mark::AcceptedWaited,
            Mark::PrepareWaited,
            Mark::OwnVoteWasLast,
            Mark::AppliedWhenDurable,
            Mark::Adopted,
            Mark::PrefixFetched,
            Mark::DeposedByPrepare,
            Mark::CampaignEndedByPrepare,
            Mark::DeposedByAccept,
            Mark::ChosenByQuorum,
            Mark::RepeatedAccepted,
            Mark::ChosenReported,
            Mark::HoleFilled,
            Mark::CommandAboveAdopted,
            Mark::ChosenBeyondGap,
            Mark::ChosenByWatermark,
        ],
    },
    World {
        name: "s3",
        parts: &[
            Part {
                name: "new voters, then a candidate from the old voters",
                scope: Scope { turns: &[2, 0], ..ONE_CHANGE },
                end: End::Whole(239_083),
            },
            Part {
                name: "new quorums, then a candidate unaware of them",
                scope: Scope {
                    turns: &[2, 0],
                    change_requests: &[ChangeRequest { epoch: 1, into: QUICK }],
                    ..ONE_CHANGE
                },
                end: End::Whole(90_249),
            },
            Part {
                name: "new voters, a command in a slot before they take effect",
                scope: Scope { turns: &[2, 0], first_slot: 2, slots: 2, ..ONE_CHANGE },
                end: End::Whole(20_347),
            },
            Part {
                name: "two changes in one window",
                scope: Scope {
                    campaigns: [1, 0, 2],
                    campaigns_all: 3,
                    turns: &[2, 0, 2],
                    first_slot: 1,
                    slots: 1,
                    change_requests: &[
                        ChangeRequest { epoch: 1, into: TWO },
                        ChangeRequest { epoch: 1, into: QUICK },
                    ],
                    change_slots: 2,
                    moments: [false; REPLICAS],
                    lost: HINTS,
                    ..ONE_CHANGE
                },
                end: End::Whole(556_298),
            },
            Part {
                name: "two changes, one after the other",
                scope: Scope {
                    campaigns: [0, 0, 1],
                    slots: 5,
                    requests: 0,
                    change_requests: &[
                        ChangeRequest { epoch: 1, into: TWO },
                        ChangeRequest { epoch: 2, into: ONE },
                    ],
                    change_slots: 3,
                    moments: [true; REPLICAS],
                    lost: &["Reject", "Fetch", "Fetched"],
                    links: LEFT,
                    ..ONE_CHANGE
                },
                end: End::Cut(10_000_000),
            },
            Part {
                name: "new voters, a crash",
                scope: Scope {
                    campaigns: [1, 0, 2],
                    campaigns_all: 2,
                    turns: &[2, 2],
                    victims: ANY,
                    moments: [false; REPLICAS],
                    lost: HINTS,
                    links: LEFT,
                    ..ONE_CHANGE
                },
                end: End::Whole(12_563),
            },
            Part {
                name: "a leader that retires the old voters",
                scope: Scope {
                    campaigns: [0, 0, 1],
                    moments: [false, false, true],
                    lost: HINTS,
                    links: &[],
                    ..ONE_CHANGE
                },
                end: End::Whole(1_711_819),
            },
            Part {
                name: "a candidate that fetches what new voters report",
                scope: Scope { turns: &[2, 0], links: FETCHING, ..ONE_CHANGE },
                end: End::Whole(962_435),
            },
            Part {
                name: "new voters, candidates in any order",
                scope: Scope { first_slot: 1, links: &[], ..ONE_CHANGE },
                end: End::Cut(10_000_000),
            },
        ],
        shows: &[
            Mark::Governs,
            Mark::GovernsNothing,
            Mark::NewVotersAsked,
            Mark::LatePromise,
            Mark::LatePrefix,
            Mark::NewVotersAwaited,
            Mark::ChangeProposed,
            Mark::ChangeRefused,
            Mark::WindowFilled,
            Mark::GivenUp,
            Mark::Removed,
            Mark::GovernsRecovered,
            Mark::LeadsWithoutVote,
        ],
    },
    World {
        name: "r",
        parts: &[
            Part {
                name: "two reads of a leader that is deposed",
                scope: Scope { reads: [2, 0, 0], ..READS },
                end: End::Whole(68_349),
            },
            Part {
                name: "a read of each leader",
                scope: Scope { reads: [1, 0, 1], ..READS },
                end: End::Whole(93_951),
            },
            Part {
                name: "a quorum read, two leaders",
                scope: Scope { quorum_reads: [0, 1, 0], ..READS },
                end: End::Whole(302_622),
            },
            Part {
                name: "two quorum reads, one leader",
                scope: Scope { campaigns: [1, 0, 0], quorum_reads: [0, 2, 0], ..READS },
                end: End::Whole(78_297),
            },
            Part {
                name: "two quorum reads at a replica that crashes",
                scope: Scope {
                    campaigns: [1, 0, 0],
                    quorum_reads: [0, 2, 0],
                    victims: &[1],
                    ..READS
                },
                end: End::Whole(1_560_203),
            },
            Part {
                name: "quorum reads with an accept quorum of one",
                scope: Scope {
                    quorum_reads: [0, 1, 0],
                    first: QUICK,
                    lost: &["Reject", "Fetch", "Fetched", "Heartbeat"],
                    ..READS
                },
                end: End::Whole(316_802),
            },
            Part {
                name: "a leadership transfer",
                scope: Scope {
                    campaigns: [1, 0, 0],
                    transfer_targets: &[2],
                    reads: [1, 0, 1],
                    ..READS
                },
                end: End::Whole(17_303),
            },
            Part {
                name: "a read at the end of a membership",
                scope: Scope {
                    campaigns: [1, 0, 1],
                    turns: &[0, 2],
                    first_slot: 2,
                    slots: 2,
                    change_requests: &[ChangeRequest { epoch: 1, into: QUICK }],
                    moments: [false; REPLICAS],
                    lost: HINTS,
                    links: &[],
                    reads: [1, 0, 0],
                    ..ONE_CHANGE
                },
                end: End::Cut(10_000_000),
            },
            Part {
                name: "a read at the beginning of a membership",
                scope: Scope {
                    turns: &[2, 0],
                    reads: [1, 0, 0],
                    moments: [false; REPLICAS],
                    lost: HINTS,
                    ..ONE_CHANGE
                },
                end: End::Whole(253_212),
            },
        ],
        shows: &[
            Mark::ReadIndexByRound,
            Mark::RoundForLater,
            Mark::ReadWaitsForPast,
            Mark::ConfirmRejected,
            Mark::ReadsLost,
            Mark::ConfirmedBefore,
            Mark::ReadIndexByQuorum,
            Mark::PointSettled,
            Mark::ReplyToOldIncarnation,
            Mark::TransferTaken,
            Mark::TransferIgnored,
            Mark::RejectsDuringTransfer,
        ],
    },
    World {
        name: "l",
        parts: &[
            Part {
                name: "a leader with a lease, and a candidate",
                scope: LEASES,
                end: End::Whole(506_289),
            },
            Part {
                name: "a leader with a lease, a candidate, and the first again",
                scope: Scope {
                    campaigns: [2, 0, 1],
                    campaigns_all: 3,
                    turns: &[0, 2, 0],
                    reads: [0, 0, 1],
                    clocks: Some(CLOCKS),
                    ..LEASES
                },
                end: End::Cut(10_000_000),
            },
            Part {
                name: "a voter that crashes",
                scope: Scope { victims: &[1], ..LEASES },
                end: End::Cut(10_000_000),
            },
            Part {
                name: "a leader that crashes",
                scope: Scope { victims: &[0], ..LEASES },
                end: End::Cut(10_000_000),
            },
            Part {
                name: "a leadership transfer with a lease",
                scope: Scope { campaigns: [1, 0, 0], transfer_targets: &[2], ..LEASES },
                end: End::Whole(359_984),
            },
            Part {
                name: "a clock beyond the allowed drift, and a second leader",
                scope: BEYOND,
                end: End::Breaks("leases never overlap"),
            },
            Part {
                name: "a clock beyond the allowed drift, and a reader",
                scope: BEYOND,
                end: End::Breaks("reads are fresh"),
            },
        ],
        shows: &[
            Mark::ReadIndexByLease,
            Mark::PrepareWithheld,
            Mark::LeaseGivenUp,
            Mark::LeaseRanOut,
            Mark::ClocksDrift,
        ],
    },
    World {
        name: "w",
        parts: &[
            Part {
                name: "leases: candidates in any order, a crash, clocks that drift",
                scope: WIDE_LEASES,
                end: End::RandomWalks(8),
            },
            Part {
                name: "new voters, reads, candidates in any order, a crash",
                scope: WIDE_CHANGES,
                end: End::RandomWalks(8),
            },
            Part {
                name: "leases with new voters",
                scope: Scope {
                    clocks: Some(WIDE_CLOCKS),
                    quorum_reads: [0; REPLICAS],
                    ..WIDE_CHANGES
                },
                end: End::RandomWalks(8),
            },
            Part {
                name: "a slow disk: three leaders, a crash, reads",
                scope: Scope { clocks: None, prompt: false, ..WIDE_LEASES },
                end: End::RandomWalks(8),
            },
        ],
        shows: &[],
    },
];
