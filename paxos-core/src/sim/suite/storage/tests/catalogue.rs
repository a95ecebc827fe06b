//! Bugs of storages and snapshot stores, by the clause of the contract that each breaks.

use super::super::contract::clauses;
use super::super::{Rule, check_clause, run};
use super::device::Device;

macro_rules! catalogue {
    ($($rule:ident, $words:literal: $($bug:ident),+;)+) => {
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub(super) enum Bug { None, $($($bug,)+)+ }

        const CATALOGUE: &[(Rule, &str, Bug)] = &[$($((Rule::$rule, $words, Bug::$bug),)+)+];
    };
}

catalogue! {
    Lives, "starts a new incarnation": IncarnationUnsynced, IncarnationRepeated, AlwaysFirst;
    Lives, "and the nonce": NonceIgnored;
    Proofs, "in batch order": PanicsWithoutBatches, ProofsReversed;
    Memory, "every write that has a proof": WritesUnsynced, FirstVoteWins, FirstPeerWins,
        ChosenErasesVote, OneMembership, PeersUnsorted, PromiseLost, PeersLost;
    Memory, "the highest ballot": LastPromiseWins, LastCommitWins, LastTrimWins, VoteErasesChosen,
        ClockTrimmed;
    Memory, "durably adds empty groups": CreatesNothing, CreationUnsynced, CreatedSorted,
        CreatedInFirstBoot, MembersOfMain;
    Memory, "all groups or none": CreatesTwice, CreatesSome, MismatchPoisons, DuplicateIsFatal;
    Memory, "durably retires": RetirementUnsynced, RetirementForgotten, RetiredRecovered,
        RetiredImagesKept, CreatesRetired, AbsentNotRetired, AbsentRefused, RefusesAfterDeleting,
        NeverRetired, AbsentIsRetired;
    Memory, "a group returns empty": RetiredLogKept, ReturnsWithLowerId, ReturnsWithSameId;
    Memory, "its own log": ShortGroupIds, OneGroupPerCall, ProofsByGroup, TrimsEveryGroup,
        LoadsMain, LoadsOneByteMore, StoreGivenOnce, MembershipTrimmed, TrimStopsAtCommit,
        OneCommand, MembershipValueLost, LossInvented;
    Memory, "unreadable data": DamageEmptiesLog, DamageUnnoticed;
    Loads, "the chosen value": LoadsTooFar, LoadsNoLargeValue, LoadsAnyBytes, LoadsVote;
    Trims, "trimmed slots are omitted": LoadHidesTrim, LoadsTrimmed, PromiseTrimmed;
    Trims, "log_bytes": CountsTrimmed, CountsUncommitted, StepIgnored;
    Trims, "groups_to_trim": AlwaysWantsTrim, NamesOneToTrim;
    Power, "writes survive": LastWriteLandsFirst;
    Power, "batches of one call": LastBatchLandsFirst;
    Power, "atomically": CreatesOneByOne, DeletesBeforeMarking, ImageDeletedFirst, NoteDeletedFirst,
        ImageUnsynced;
    Failure, "no proof": ErrorSwallowed, ErrorForgotten;
    Failure, "Poisoned": WritesWhenPoisoned, LoadsWhenPoisoned, CreatesWhenPoisoned,
        RetiresWhenPoisoned, CreationErrorForgotten;
    Failure, "everything that recover returns": CacheTrusted;
    Failure, "a failed change": CreationErrorIgnored;
    Refusal, "was written": RefusalLost;
    Refusal, "in any group": OnlyMainRefused, RefusalRetired;
    Sizes, "many batches": ProofsCapped;
    Sizes, "up to their limits": ShortSlots, ShortRounds, LargeValueLost, VotesCapped,
        VotesSortedAsText, MetaCut;
    Sizes, "many groups": GroupsCapped;
    Space, "in-flight writes": FullRefusesPromises, NeverFull, FullForEver;
    Space, "only during persist": AlwaysFull, RoomChangesAnyTime, FullRefusesTrims;
    Snapshots, "no other is listed": PartialListed, ImageMiscounted, DigestIgnored,
        SnapshotUnreported;
    Snapshots, "oldest first": ListedAsText, SameSlotKept, OpensBySlot, GroupsShareImages;
    Snapshots, "remove_below": RemovesNothing, RemovesNewest, RemovesAtSlot, RemovedIsError,
        RemovalEndsReader;
    Snapshots, "one writer of each kind": OldWriterGoesOn, OneWriterForBoth, CreateAppends;
    Snapshots, "a wrong image": LengthIgnored, DownloadTrusted, ExcessAccepted, OtherMetaAccepted,
        InvalidMetaAccepted, BadImageKept, ErrorDeletesImages;
    Snapshots, "of the same image": ResumesBySlot, HoldsZero;
    Snapshots, "unfinished": ObsoletePartialKept, LaterPartialLost;
    Snapshots, "save_note": NoteUnsynced, NoteCut, NoteOfMain, NoteRemoved;
    Snapshots, "shallow": ShallowUnsynced, ShallowOpened, ShallowsPileUp, ShallowEndsWriter,
        AllShallow;
    Snapshots, "a damaged image": RecoversDamagedImage, NoFallback, FallsBackOverGap, ReadsDamage;
    Snapshots, "read_at": ReadsShort, ReadsToEnd;
}

#[test]
#[ignore = "slow"]
fn storage_without_a_bug_passes_every_clause() {
    let passed = run(|| Device::new(Bug::None)).unwrap();
    assert_eq!(passed.kept, Rule::ALL);
    assert!(passed.unchecked_clauses.iter().all(|clause| clause.contains("a review")), "{passed}");
}

#[test]
#[ignore = "slow"]
fn each_bug_is_caught_with_a_message_that_names_its_rule_and_clause() {
    let mut missed = Vec::new();
    for &(rule, words, bug) in CATALOGUE {
        let &(clause, case) = clauses(rule).iter().find(|(text, _)| text.contains(words)).unwrap();
        let Err(broken) = check_clause(rule, clause, case, &mut || Box::new(Device::new(bug)))
        else {
            missed.push(bug);
            continue;
        };

        let text = broken.to_string();
        assert!(text.starts_with(rule.words()) && text.contains(clause), "{bug:?}: {text}");
        assert_eq!(text.contains("panicked"), bug == Bug::PanicsWithoutBatches, "{bug:?}: {text}");
    }
    assert_eq!(missed, []);
}
