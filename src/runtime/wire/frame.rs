//! Frames that nodes exchange outside the core protocol: forwarded commands, read indexes,
//! announcements and digests. [`encode`] shows the layout.
//!
//! Decoding never panics and never allocates by a claimed length. Payloads stay slices of the
//! received buffer.

use core::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use paxos_core::ballot::Ballot;
use paxos_core::codec;
use paxos_core::ids::{GroupId, Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::value::{Batch, Level, Value};

use crate::equal_states::audit::AuditFrame;
use crate::equal_states::migration_step::Results;
use crate::runtime::history::HistoryFrame;
use crate::runtime::wire::compat_frame::CompatFrame;
use crate::runtime::wire::fitness::FitnessReport;
use crate::types::machine::StateDigest;

pub(super) const VERSION: u8 = 2;
/// A batch of at least this size is sent as a separate chunk instead of being copied.
const CHUNK_MIN: usize = 1024;

/// The reason why a leader will never propose a forwarded batch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Refusal {
    NotLeader = 0,
    /// Its queue of forwarded commands is full.
    Busy = 1,
    /// The frame exceeds its batch size.
    TooLarge = 2,
    StorageFull = 3,
}

/// The settings of a node that affect its peers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct PeerConfig {
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout: Duration,
    /// Its transport's largest frame; `message_bytes` is the largest message that it sends.
    pub(crate) frame_bytes: u64,
    pub(crate) message_bytes: u64,
    /// The largest batch that it proposes.
    pub(crate) batch_bytes: u64,
    /// Its limit on bytes in flight as leader, and on unwritten bytes as follower.
    pub(crate) window_bytes: u64,
    /// Its interval between state digests.
    pub(crate) digest_slots: u64,
}

/// A node's clocks at one moment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Reading {
    pub(crate) wall: LogClock,
    /// Its estimate of log time.
    pub(crate) log: LogClock,
    /// The highest stamp that it knows in the log, which the estimate runs on from.
    pub(crate) highest: LogClock,
    /// Whether followers should adopt `log`: the sender leads, and `log` is not just a lower bound.
    pub(crate) leads: bool,
}

/// A frame on the host channel. In a request `origin` is the sender's incarnation; in a reply it is
/// that of the node that asked, and `sequence` repeats the request's.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum HostFrame {
    /// Commands for the leader to propose in one slot.
    Forward {
        origin: Incarnation,
        /// The leader's incarnation. A later one must not propose the commands, as this one may
        /// have.
        target: Incarnation,
        /// Counts this incarnation's frames from 1, across all leaders.
        sequence: u64,
        batch: Batch,
    },
    /// Reply: the commands were proposed. Only a hint, since the sender sees them applied.
    Taken { origin: Incarnation, sequence: u64, slot: Slot, ballot: Ballot },
    /// Asks the leader for a read index.
    AskPoint { origin: Incarnation, sequence: u64 },
    /// Reply: the read index for all reads that began before the request.
    Point { origin: Incarnation, sequence: u64, slot: Slot },
    /// Reply: the sender cannot provide a read index.
    NoPoint { origin: Incarnation, sequence: u64 },
    /// The digest of the sender's state after a slot.
    Mark {
        origin: Incarnation,
        slot: Slot,
        digest: StateDigest,
        /// The sender wants the receiver's digest of that slot.
        asks: bool,
    },
    /// A step in comparing the committed histories.
    History { origin: Incarnation, frame: HistoryFrame },
    /// The features and log level of the sender's release.
    Announce {
        origin: Incarnation,
        /// One bit per optional feature.
        features: u64,
        /// The highest log level that it supports.
        known: Level,
        /// The sender wants the receiver's announcement.
        asks: bool,
    },
    /// A step in checking commands. `origin` and `release` are always the sender's.
    Compat { origin: Incarnation, release: u32, frame: CompatFrame },
    /// A step of the audit whose check is in `slot`.
    Audit { origin: Incarnation, slot: Slot, frame: AuditFrame },
    /// How well the sender could lead. `origin` is always the sender's.
    Fitness { origin: Incarnation, report: FitnessReport },
    /// About a migration's results for the state at `slot`. `origin` is always the sender's.
    Results { origin: Incarnation, slot: Slot, results: Results },
    /// The sender has begun a clean shutdown.
    Leaving { origin: Incarnation },
    /// The sender's state machine has this much more to apply than it should.
    Backlog { origin: Incarnation, excess: Duration },
    /// The sender's settings.
    Tunables { origin: Incarnation, tunables: PeerConfig },
    /// The sender's clocks.
    Clock { origin: Incarnation, reading: Reading },
    /// Reply: this incarnation has not proposed the commands and never will.
    Refused { origin: Incarnation, sequence: u64, reason: Refusal },
}

/// Encodes a frame, little-endian:
///
/// ```text
/// version u8 · kind u8 · zero u16 · zero u32 · group u64 · origin u64 · sequence u64
/// kind 1 Forward: target u64 · batch (its length is the rest)
/// kind 2 Taken:   slot u64 · round u64 · leader u16
/// kind 3 Refused: reason u8
/// kind 4 AskPoint, kind 6 NoPoint: nothing more
/// kind 5 Point:   slot u64
/// kind 7 Mark:    digest u128 · asks u8 (0 or 1); the sequence is the slot
/// kind 8 Announce: library u16 · machine u32 · asks u8 (0 or 1); the sequence is the features
/// kind 9 Tunables: election timeout u64 · largest frame u64 · largest message u64 · largest batch u64 ·
///                  window in bytes u64 · slots between digests u64; the sequence is the heartbeat interval;
///                  both times are nanoseconds
/// kind 10 History: see docs/formats/snapshot.md; the sequence is zero
/// kind 11 Clock:  log time u64 · highest stamp u64 · leads u8 (0 or 1); the sequence is the wall clock;
///                  all three are milliseconds since 1970
/// kind 12 Compat: see docs/formats/app.md; the sequence is the release
/// kind 16 Audit:  see docs/formats/app.md; the sequence is the slot
/// kind 24 Fitness: see docs/formats/host.md; the sequence is the applied slot
/// kind 25 Results: see docs/formats/tables.md; the sequence is the slot
/// kind 26 Leaving: nothing more; the sequence is zero
/// kind 27 Backlog: nothing more; the sequence is the excess in nanoseconds
/// ```
pub(crate) fn encode(group: GroupId, frame: &HostFrame) -> Vec<Bytes> {
    let mut head = BytesMut::with_capacity(64);
    let (kind, origin, sequence) = match frame {
        HostFrame::Mark { origin, slot, .. } => (7, *origin, slot.number()),
        HostFrame::Announce { origin, features, .. } => (8, *origin, *features),
        HostFrame::Tunables { origin, tunables } => {
            (9, *origin, nanos(tunables.heartbeat_interval))
        }
        HostFrame::History { origin, .. } => (10, *origin, 0),
        HostFrame::Clock { origin, reading } => (11, *origin, reading.wall.millis()),
        HostFrame::Compat { origin, release, .. } => (12, *origin, u64::from(*release)),
        HostFrame::Audit { origin, slot, .. } => (16, *origin, slot.number()),
        HostFrame::Fitness { origin, report } => (24, *origin, report.applied.number()),
        HostFrame::Results { origin, slot, .. } => (25, *origin, slot.number()),
        HostFrame::Leaving { origin } => (26, *origin, 0),
        HostFrame::Backlog { origin, excess } => (27, *origin, nanos(*excess)),
        HostFrame::Forward { origin, sequence, .. } => (1, *origin, *sequence),
        HostFrame::Taken { origin, sequence, .. } => (2, *origin, *sequence),
        HostFrame::Refused { origin, sequence, .. } => (3, *origin, *sequence),
        HostFrame::AskPoint { origin, sequence } => (4, *origin, *sequence),
        HostFrame::Point { origin, sequence, .. } => (5, *origin, *sequence),
        HostFrame::NoPoint { origin, sequence } => (6, *origin, *sequence),
    };

    head.put_slice(&[VERSION, kind, 0, 0, 0, 0, 0, 0]);
    head.put_u64_le(group.number());
    head.put_u64_le(origin.bits());
    head.put_u64_le(sequence);

    match frame {
        HostFrame::Forward { target, batch, .. } => {
            head.put_u64_le(target.bits());
            let encoded = batch.encoded();
            if encoded.len() >= CHUNK_MIN {
                return vec![head.freeze(), encoded.clone()];
            }
            head.put_slice(encoded);
        }
        HostFrame::Taken { slot, ballot, .. } => {
            head.put_u64_le(slot.number());
            head.put_u64_le(ballot.round());
            head.put_u16_le(ballot.leader().number());
        }
        HostFrame::History { frame, .. } => frame.put(&mut head),
        HostFrame::Audit { frame, .. } => head.put_slice(&frame.encode()),
        HostFrame::AskPoint { .. }
        | HostFrame::NoPoint { .. }
        | HostFrame::Leaving { .. }
        | HostFrame::Backlog { .. } => {}
        HostFrame::Compat { frame, .. } => frame.put(&mut head),
        HostFrame::Fitness { report, .. } => report.put(&mut head),
        HostFrame::Results { results, .. } => put_results(*results, &mut head),
        HostFrame::Point { slot, .. } => head.put_u64_le(slot.number()),
        HostFrame::Announce { known, asks, .. } => {
            head.put_u16_le(known.library);
            head.put_u32_le(known.machine);
            head.put_u8(u8::from(*asks));
        }
        HostFrame::Tunables { tunables, .. } => put_tunables(tunables, &mut head),
        HostFrame::Mark { digest, asks, .. } => {
            head.put_u128_le(digest.0);
            head.put_u8(u8::from(*asks));
        }
        HostFrame::Clock { reading, .. } => {
            head.put_u64_le(reading.log.millis());
            head.put_u64_le(reading.highest.millis());
            head.put_u8(u8::from(reading.leads));
        }
        HostFrame::Refused { reason, .. } => head.put_u8(*reason as u8),
    }
    vec![head.freeze()]
}

fn put_results(results: Results, head: &mut BytesMut) {
    match results {
        Results::Wanted => head.put_u8(0),
        Results::Unknown => head.put_u8(1),
        Results::Hash(hash) => {
            head.put_u8(2);
            head.put_u64_le(hash);
        }
    }
}

fn take_results(rest: &mut Bytes) -> Option<Results> {
    match take::<1>(rest)? {
        [0] => Some(Results::Wanted),
        [1] => Some(Results::Unknown),
        [2] => u64_le(rest).map(Results::Hash),
        [_] => None,
    }
}

fn put_tunables(tunables: &PeerConfig, head: &mut BytesMut) {
    head.put_u64_le(nanos(tunables.election_timeout));
    let PeerConfig { frame_bytes, message_bytes, batch_bytes, .. } = tunables;
    let PeerConfig { window_bytes, digest_slots, .. } = tunables;
    for number in [frame_bytes, message_bytes, batch_bytes, window_bytes, digest_slots] {
        head.put_u64_le(*number);
    }
}

/// Decodes a frame; `None` if it is malformed or of another version or group.
pub(crate) fn decode(group: GroupId, mut bytes: Bytes) -> Option<HostFrame> {
    let rest = &mut bytes;
    let [version, kind, zeros @ ..] = take::<8>(rest)?;
    if version != VERSION || zeros != [0; 6] || u64_le(rest)? != group.number() {
        return None;
    }

    let origin = Incarnation::from_bits(u64_le(rest)?);
    let sequence = u64_le(rest)?;
    let frame = match kind {
        1 => {
            let target = Incarnation::from_bits(u64_le(rest)?);
            let batch = core::mem::take(rest);
            // The kind byte of a batch, as in messages and in the log.
            let Ok(Value::Batch(batch)) = codec::decode_value(2, batch) else {
                return None;
            };
            HostFrame::Forward { origin, target, sequence, batch }
        }
        2 => {
            let slot = Slot::new(u64_le(rest)?);
            let round = u64_le(rest)?;
            let leader = ReplicaId::new(u16::from_le_bytes(take(rest)?));
            HostFrame::Taken { origin, sequence, slot, ballot: Ballot::new(round, leader) }
        }
        3 => {
            let reason = match take::<1>(rest)? {
                [0] => Refusal::NotLeader,
                [1] => Refusal::Busy,
                [2] => Refusal::TooLarge,
                [3] => Refusal::StorageFull,
                [_] => return None,
            };
            HostFrame::Refused { origin, sequence, reason }
        }
        4 => HostFrame::AskPoint { origin, sequence },
        5 => HostFrame::Point { origin, sequence, slot: Slot::new(u64_le(rest)?) },
        6 => HostFrame::NoPoint { origin, sequence },
        7 => {
            let digest = StateDigest(u128::from_le_bytes(take(rest)?));
            HostFrame::Mark { origin, slot: Slot::new(sequence), digest, asks: flag(rest)? }
        }
        8 => {
            let library = u16::from_le_bytes(take(rest)?);
            let known = Level { library, machine: u32::from_le_bytes(take(rest)?) };
            HostFrame::Announce { origin, features: sequence, known, asks: flag(rest)? }
        }
        9 => HostFrame::Tunables { origin, tunables: take_tunables(sequence, rest)? },
        10 if sequence == 0 => HostFrame::History { origin, frame: HistoryFrame::take(rest)? },
        11 => HostFrame::Clock { origin, reading: reading(sequence, rest)? },
        12 => compat(origin, sequence, rest)?,
        16 => audit(origin, Slot::new(sequence), rest)?,
        24 => HostFrame::Fitness { origin, report: FitnessReport::take(sequence, rest)? },
        25 => {
            HostFrame::Results { origin, slot: Slot::new(sequence), results: take_results(rest)? }
        }
        26 if sequence == 0 => HostFrame::Leaving { origin },
        27 => HostFrame::Backlog { origin, excess: Duration::from_nanos(sequence) },
        _ => return None,
    };
    rest.is_empty().then_some(frame)
}

fn take_tunables(heartbeat_nanos: u64, rest: &mut Bytes) -> Option<PeerConfig> {
    Some(PeerConfig {
        heartbeat_interval: Duration::from_nanos(heartbeat_nanos),
        election_timeout: Duration::from_nanos(u64_le(rest)?),
        frame_bytes: u64_le(rest)?,
        message_bytes: u64_le(rest)?,
        batch_bytes: u64_le(rest)?,
        window_bytes: u64_le(rest)?,
        digest_slots: u64_le(rest)?,
    })
}

fn compat(origin: Incarnation, release: u64, rest: &mut Bytes) -> Option<HostFrame> {
    let release = u32::try_from(release).ok()?;
    Some(HostFrame::Compat { origin, release, frame: CompatFrame::take(rest)? })
}

fn audit(origin: Incarnation, slot: Slot, rest: &mut Bytes) -> Option<HostFrame> {
    let frame = AuditFrame::decode(&core::mem::take(rest))?;
    Some(HostFrame::Audit { origin, slot, frame })
}

fn reading(wall: u64, rest: &mut Bytes) -> Option<Reading> {
    let [wall, log, highest] = [wall, u64_le(rest)?, u64_le(rest)?].map(LogClock::from_millis);
    Some(Reading { wall, log, highest, leads: flag(rest)? })
}

/// Saturates at about 584 years.
fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn take<const N: usize>(rest: &mut Bytes) -> Option<[u8; N]> {
    let array = *rest.first_chunk::<N>()?;
    rest.advance(N);
    Some(array)
}

pub(super) fn flag(rest: &mut Bytes) -> Option<bool> {
    match take::<1>(rest)? {
        [0] => Some(false),
        [1] => Some(true),
        [_] => None,
    }
}

fn u64_le(rest: &mut Bytes) -> Option<u64> {
    take(rest).map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::runtime::wire::fitness::Fitness;
    use paxos_core::ids::{ClientId, RequestNumber};
    use paxos_core::value::Command;

    fn frames() -> Vec<HostFrame> {
        let origin = Incarnation::new(3, 0xdead_beef);
        let command = |len| {
            Command::apply(ClientId::new(9), RequestNumber::new(4), Bytes::from(vec![7; len]))
        };
        let forward = |len| HostFrame::Forward {
            origin,
            target: Incarnation::new(1, 2),
            sequence: 77,
            batch: Batch::new(LogClock::default(), vec![command(len), command(0)]),
        };

        let mut frames = vec![
            forward(3),
            forward(5000),
            HostFrame::Taken {
                origin,
                sequence: u64::MAX,
                slot: Slot::new(12),
                ballot: Ballot::new(5, ReplicaId::new(2)),
            },
        ];

        frames.push(HostFrame::AskPoint { origin, sequence: 3 });
        frames.push(HostFrame::Point { origin, sequence: 3, slot: Slot::new(8) });
        frames.push(HostFrame::NoPoint { origin, sequence: 3 });

        for asks in [false, true] {
            let slot = Slot::new(1024);
            let digest = StateDigest(1 << 99);
            frames.push(HostFrame::Mark { origin, slot, digest, asks });
            let [wall, log, highest] = [1 << 40, u64::MAX, 5].map(LogClock::from_millis);
            let reading = Reading { wall, log, highest, leads: asks };
            frames.push(HostFrame::Clock { origin, reading });
            for fitness in [Fitness::Unfit, Fitness::Limited, Fitness::Fit] {
                let report = FitnessReport { fitness, applied: slot, asks };
                frames.push(HostFrame::Fitness { origin, report });
            }
            let known = Level { library: 3, machine: 1 << 20 };
            frames.push(HostFrame::Announce { origin, features: 1 << 40 | 1, known, asks });
        }

        let tunables = PeerConfig {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(7),
            frame_bytes: u64::MAX,
            message_bytes: 4,
            batch_bytes: 3,
            window_bytes: 2,
            digest_slots: 1,
        };
        frames.push(HostFrame::Tunables { origin, tunables });
        frames.extend(HistoryFrame::samples().map(|frame| HostFrame::History { origin, frame }));

        let payload = crate::runtime::wire::payload::Payload::join(&["a".into()]);
        let steps = [
            CompatFrame::Question { number: 1, payload },
            CompatFrame::Answer { number: 2, objection: "fee".to_owned() },
            CompatFrame::Lineage("releases".into()),
        ];
        frames.extend(steps.map(|frame| HostFrame::Compat { origin, release: 7, frame }));

        frames.push(HostFrame::Leaving { origin });
        frames.push(HostFrame::Backlog { origin, excess: Duration::from_millis(70) });
        let results = [Results::Wanted, Results::Unknown, Results::Hash(u64::MAX)];
        frames.extend(results.map(|results| HostFrame::Results {
            origin,
            slot: Slot::new(4),
            results,
        }));
        for reason in [Refusal::NotLeader, Refusal::Busy, Refusal::TooLarge, Refusal::StorageFull] {
            frames.push(HostFrame::Refused { origin, sequence: 1, reason });
        }
        frames
    }

    #[test]
    fn frames_round_trip_and_reject_truncation_or_extension() {
        let group = GroupId::new(6);
        for frame in frames() {
            let bytes = Bytes::from(encode(group, &frame).concat());
            assert_eq!(decode(group, bytes.clone()).as_ref(), Some(&frame));
            assert_eq!(decode(GroupId::new(7), bytes.clone()), None);
            for len in 0..bytes.len() {
                assert_eq!(decode(group, bytes.slice(..len)), None, "cut at {len}");
            }
            let mut longer = bytes.to_vec();
            longer.push(0);
            assert_eq!(decode(group, longer.into()), None);
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic() {
        let mut state = 1_u64;
        let good = Bytes::from(encode(GroupId::new(0), &frames()[0]).concat());
        for _ in 0..20_000 {
            let mut bytes = good.to_vec();
            for _ in 0..3 {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let place = (state >> 33) as usize % bytes.len();
                bytes[place] = (state >> 24) as u8;
            }
            let _ = decode(GroupId::new(0), bytes.into());
        }
    }
}
