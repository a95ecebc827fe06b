//! The rule that each broken transport must fail with.

use paxos::core::membership::Member;
use paxos::sim::suite::{self, Report};
use paxos::{Format, MemoryFaults, MemoryNetwork, ReplicaId};

use super::assert_caught;
use super::bus::{Bus, Quirk};

const ADDRESSES: [&str; 4] = ["bus:1", "bus:2", "bus:3", "bus:4"];

/// Caught by both entry points.
const REQUIRED: &[(Quirk, &str)] = &[
    (Quirk::WrongOwnId, "`replica` must return"),
    (Quirk::SendsFirstChunk, "unaltered"),
    (Quirk::ReversesChunks, "unaltered"),
    (Quirk::StopsAtEmptyChunk, "unaltered"),
    (Quirk::SendsOnly1024Chunks, "unaltered"),
    (Quirk::LengthIn16Bits, "unaltered"),
    (Quirk::TrimsZeros, "unaltered"),
    (Quirk::ReportsFirstPeerAsSender, "must name its sender"),
    (Quirk::Broadcasts, "only the replica that it was sent to"),
    (Quirk::ChannelFromLane, "must keep its channel"),
    (Quirk::DropsBulk, "on Bulk"),
    (Quirk::DropsKeyedFrames, "never arrived"),
    (Quirk::DropsLargestFrame, "every size"),
    (Quirk::DropsRepeatedFrames, "even if repeated"),
    (Quirk::RefusesLargestFrame, "must be accepted"),
    (Quirk::LimitsEachChunk, "oversized frame must be rejected"),
    (Quirk::FrameBeforeUp, "Up must precede"),
    (Quirk::NeverUp, "has no Up"),
    (Quirk::UpTwice, "only once"),
    (Quirk::Flaps, "not end without a cause"),
    (Quirk::UpForItself, "Up must name the peer"),
    (Quirk::TruncatesIncarnation, "Up must name the peer and its incarnation"),
    (Quirk::KeepsFirstIncarnation, "current incarnation"),
    (Quirk::NeverDown, "Down must report"),
    (Quirk::NeverReconnects, "must reconnect"),
    (Quirk::MissesQuickRestart, "must reconnect"),
    (Quirk::QueuesBeforeUp, "before Up must return Down"),
    (Quirk::QueuesAfterDown, "after Down must return Down"),
    (Quirk::QueuesForStrangers, "unknown replica"),
    (Quirk::DeliversRefusedFrames, "returned Down must be dropped"),
    (Quirk::Blocks, "never block"),
    (Quirk::UnboundedBulk, "must be bounded"),
    (Quirk::StaysFull, "after its queue was full"),
    (Quirk::FramesDoNotWake, "must wake"),
    (Quirk::KeepsFirstWaker, "must wake"),
    (Quirk::EndsEventsWithLink, "must not end its events"),
    (Quirk::ResetsCounters, "never fall"),
    (Quirk::KeepsRemovedMembers, "must close the links"),
    (Quirk::IgnoresAddedMembers, "added member"),
    (Quirk::DeliversFromRemoved, "must close the links"),
    (Quirk::LinksFormerMembers, "former member must get no link"),
    (Quirk::NotifiesMembers, "only a former member"),
    (Quirk::LocksOutAll, "must not list"),
    (Quirk::ReleaseHangs, "within a second"),
];

/// Caught only with addresses and keys.
const WITH_ADDRESSES: &[(Quirk, &str)] = &[
    (Quirk::AdmitsNothing, "`admits` must accept"),
    (Quirk::AdmitsStrangers, "only members"),
    (Quirk::IdInOneByte, "Up must name the peer"),
    (Quirk::KeepsOldAddress, "new address"),
    (Quirk::OneIdPerAddress, "new id at an old address"),
    (Quirk::IgnoresReceiver, "only the replica that it was sent to"),
    (Quirk::UsesFirstKey, "each listed key"),
    (Quirk::KeepsLinkOfOldKey, "no longer listed"),
    (Quirk::LocksOutNobody, "`locked_out_by` must list"),
    (Quirk::NeverLocksOutItself, "`locked_out_by` must list"),
    (Quirk::ReleaseKeepsAddress, "must free the address"),
];

/// Caught only by `lanes`.
const RECOMMENDED: &[(Quirk, &str)] = &[
    (Quirk::CoalescesAllKeys, "same lane and key"),
    (Quirk::RefusesControlFrames, "drop its oldest"),
    (Quirk::NeverDrained, "Drained"),
    (Quirk::DrainsOtherLane, "Drained must name the peer and lane"),
    (Quirk::ControlWaits, "must overtake"),
];

async fn by_format(quirk: Quirk) -> Report {
    let bus = Bus::new(quirk);
    let open = async |format: Format, _| {
        bus.open(format.membership.members().find(|own| own.id == format.replica).unwrap().clone())
    };
    suite::transport_adapter(ADDRESSES, open).await
}

async fn by_id(quirk: Quirk) {
    let bus = Bus::new(quirk);
    suite::transport(async |id| bus.open(Member::new(id)).unwrap()).await;
}

async fn lanes(quirk: Quirk) {
    let bus = Bus::new(quirk);
    suite::lanes(async |id| bus.open(Member::new(id)).unwrap()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn suite_with_addresses_names_each_broken_rule() {
    assert_caught(&[REQUIRED, WITH_ADDRESSES].concat(), by_format).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn suite_with_only_ids_names_each_broken_rule() {
    assert_caught(REQUIRED, by_id).await;
}

#[tokio::test(start_paused = true)]
async fn recommendations_are_checked_only_by_lanes() {
    lanes(Quirk::Plain).await;
    assert_caught(RECOMMENDED, lanes).await;
    for (quirk, _) in RECOMMENDED {
        by_format(*quirk).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn unusual_transports_pass() {
    for quirk in [
        Quirk::Plain,
        Quirk::Lossy,
        Quirk::DropsWhenFull,
        Quirk::RelinksOnChange,
        Quirk::RestartsWithoutDown,
        Quirk::LinksBeforeMembers,
        Quirk::SmallFrames,
        Quirk::Unlimited,
        Quirk::NoticesStopsLate,
    ] {
        by_id(quirk).await;
        let report = by_format(quirk).await.to_string();
        assert_eq!(report.contains("4 MiB"), quirk == Quirk::Unlimited, "{quirk:?}: {report}");
        for checked in ["removals", "authentication", "set_former"] {
            assert!(!report.contains(checked), "{quirk:?}: {report}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transport_that_needs_no_members_passes_with_a_list_of_unchecked_rules() {
    let network = MemoryNetwork::new();
    network.set_faults(MemoryFaults { loss: 30, duplication: 30, reorder: 30, seed: 1 });
    let open = async |format: Format, _| Ok(network.transport(format.replica));
    let report = suite::transport_adapter(ADDRESSES, open).await;
    for rule in ["removals", "authentication"] {
        assert!(report.unchecked().iter().any(|line| line.starts_with(rule)), "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn caller_that_makes_only_the_released_three_transports_passes() {
    let network = MemoryNetwork::new();
    let mut ends = [1, 2, 2].map(|id| network.transport(ReplicaId::new(id))).into_iter();
    suite::transport(async |_| ends.next().unwrap()).await;
    assert_eq!(ends.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn transport_without_the_optional_notice_passes_and_the_report_says_so() {
    let report = by_format(Quirk::IgnoresFormer).await;
    assert!(report.unchecked().iter().any(|line| line.contains("`set_former`")), "{report}");
}
