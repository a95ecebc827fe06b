//! The entry that a migration puts in the log for each step, and when a leader proposes one.
//! See docs/formats/tables.md for the layout.
//!
//! Like an audit's marker, it closes a session that never existed. Only a release that has the
//! migration's level can have it in its log.

use core::hash::Hasher as _;
use core::time::Duration;
use std::collections::BTreeSet;

use bytes::Bytes;
use paxos_core::ids::{ReplicaId, RequestNumber, SessionId, Slot};
use paxos_core::trace::Digest;
use paxos_core::value::{Batch, Command, CommandKind};

pub(crate) use super::ids::SCHEDULER;
use super::ids::STEP_PREFIX;

/// The session of the marker at which members compare their results. It is no step.
const COMPARISON: SessionId = SessionId::new(STEP_PREFIX | 1 << 48);

/// The bits of a [`Build`] below those of its platform.
const PROGRAM_BITS: u32 = 28;

/// Identifies an executable that lists migrations, and its platform.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Build(pub(crate) u32);

impl Build {
    /// That of a release without migrations, or of 0.1.5 and earlier.
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn of(program: u64) -> Self {
        use std::env::consts::{ARCH, OS};

        let code = |known: [&str; 2], own: &str| {
            known.iter().take_while(|name| **name != own).count() as u32 + 1
        };
        // A seed must give the same run everywhere.
        let platform = if paxos_env::is_simulated() {
            1
        } else {
            code(["linux", "macos"], OS) << 2 | code(["x86_64", "aarch64"], ARCH)
        };
        Self(platform << PROGRAM_BITS | (program % (1 << PROGRAM_BITS)) as u32)
    }

    /// Identifies a set of builds that differ, as one more build for the first of their platforms.
    fn of_set(builds: &BTreeSet<u32>) -> Self {
        let mut digest = Digest::new();
        for build in builds {
            digest.write_u32(*build);
        }
        let platform = builds.first().map_or(0, |first| first >> PROGRAM_BITS);
        Self(platform << PROGRAM_BITS | (digest.finish() % (1 << PROGRAM_BITS)) as u32)
    }

    /// Builds for two platforms cannot be compared, and are taken for one release.
    pub(crate) fn differs_from(self, other: Self) -> bool {
        let is_comparable = self.0 >> PROGRAM_BITS == other.0 >> PROGRAM_BITS;
        self != other && (is_comparable || self == Self::NONE || other == Self::NONE)
    }
}

/// One step. A step over no rows pauses the migration.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MigrationStep {
    pub(crate) rows: u16,
    /// That of the leader, or of the set of the members' builds.
    pub(crate) build: Build,
}

/// Gives a step as release 0.1.5 proposed it.
impl From<u16> for MigrationStep {
    fn from(rows: u16) -> Self {
        Self { rows, build: Build::NONE }
    }
}

/// The step that a state wants next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ScheduledStep {
    pub(crate) step: MigrationStep,
    pub(crate) adds_data: bool,
    /// The least time since the last step. `None` while it would stop at the same row.
    pub(crate) delay: Option<Duration>,
    pub(crate) is_paused: bool,
    /// Whether commands call the migration's function.
    pub(crate) converts_writes: bool,
    /// That of the migration's last step.
    pub(crate) last_build: Build,
}

/// What a leader knows about another member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) id: ReplicaId,
    /// The last that it has announced.
    pub(crate) build: Option<Build>,
    pub(crate) is_heard: bool,
    /// Whether it has a link, and so will soon announce its build.
    pub(crate) is_linked: bool,
}

/// A question or an answer about the results of a migration's function.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Results {
    Wanted,
    /// The member has not hashed them at that slot.
    Unknown,
    Hash(u64),
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Decision {
    /// Propose a step that names this build.
    Advance(Build),
    Pause,
    /// Compare the results of this set of builds.
    Compare(Build),
    WaitForRollout(ReplicaId),
    WaitForReturn(ReplicaId),
}

impl ScheduledStep {
    /// Rule W5. `agreed` is a set of builds that was found to give the same results.
    pub(crate) fn decide(&self, peers: &[Peer], agreed: Option<Build>) -> Decision {
        let builds = peers.iter().filter_map(|peer| peer.build);
        let differing =
            |other| peers.iter().find(|peer| peer.build.is_some_and(|own| own.differs_from(other)));
        let Some(other) = [self.step.build].into_iter().chain(builds).find_map(differing) else {
            return self.decide_under(self.step.build, peers);
        };

        // A release without migrations has no results to compare.
        if peers.iter().any(|peer| peer.build == Some(Build::NONE)) {
            return self.pause_if(self.converts_writes, peers, Decision::WaitForRollout(other.id));
        }
        if let Some(unknown) = peers.iter().find(|peer| peer.build.is_none()) {
            let is_needed = !unknown.is_linked && self.needs_pause_to_wait();
            return self.pause_if(is_needed, peers, Decision::WaitForReturn(unknown.id));
        }

        let builds = peers.iter().filter_map(|peer| peer.build).chain([self.step.build]);
        let set = Build::of_set(&builds.map(|build| build.0).collect());
        let decision = self.decide_under(set, peers);
        if set == self.last_build || decision != Decision::Advance(set) {
            decision
        } else if self.converts_writes {
            Decision::Pause
        } else if agreed == Some(set) {
            decision
        } else {
            Decision::Compare(set)
        }
    }

    /// Decides for members that all have this build, or one of this set.
    fn decide_under(&self, build: Build, peers: &[Peer]) -> Decision {
        let is_running = !self.last_build.differs_from(build) && !self.is_paused;
        // A member that is down may be in the middle of its upgrade.
        let is_unknown =
            |peer: &&Peer| if peer.is_heard { peer.build.is_none() } else { !is_running };
        let Some(peer) = peers.iter().find(is_unknown) else { return Decision::Advance(build) };

        // A member that has just linked is about to announce its build.
        let is_announcing = peer.is_linked && peer.build.is_none();
        let is_needed = !is_running && !is_announcing && self.needs_pause_to_wait();
        self.pause_if(is_needed, peers, Decision::WaitForReturn(peer.id))
    }

    /// A first step records the migration in the history, even if it only pauses.
    fn needs_pause_to_wait(&self) -> bool {
        self.converts_writes || self.last_build == Build::NONE
    }

    fn pause_if(&self, is_needed: bool, peers: &[Peer], wait: Decision) -> Decision {
        // All members understood the last step, if that had a build.
        let is_understood =
            peers.iter().all(|peer| peer.build.unwrap_or(self.last_build) != Build::NONE);
        if is_needed && is_understood { Decision::Pause } else { wait }
    }
}

fn closing(session: SessionId, slot: Slot) -> Command {
    Command {
        kind: CommandKind::CloseSession { session },
        ..Command::apply(SCHEDULER, RequestNumber::new(slot.number()), Bytes::new())
    }
}

/// Returns the marker of a comparison. It must be the only command of its batch.
pub(crate) fn encode_comparison(slot: Slot) -> Command {
    closing(COMPARISON, slot)
}

pub(crate) fn is_comparison(batch: &Batch) -> bool {
    let marker = CommandKind::CloseSession { session: COMPARISON };
    matches!(batch.commands(), [Command { client: SCHEDULER, kind, .. }] if *kind == marker)
}

/// Returns a step's command. It must be the only one of its batch.
pub(crate) fn encode(step: MigrationStep, slot: Slot) -> Command {
    let session =
        SessionId::new(STEP_PREFIX | u128::from(step.build.0) << 16 | u128::from(step.rows));
    closing(session, slot)
}

#[inline]
pub(crate) fn decode(batch: &Batch) -> Option<MigrationStep> {
    let [Command { client: SCHEDULER, kind: CommandKind::CloseSession { session }, .. }] =
        batch.commands()
    else {
        return None;
    };
    let bits = session.bits() ^ STEP_PREFIX;
    Some(MigrationStep { rows: bits as u16, build: Build(u32::try_from(bits >> 16).ok()?) })
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::LogClock;

    use paxos_core::ids::ClientId;

    use super::*;

    /// **W4** A migration advances only by steps in the log. A step names its number of rows, and is
    /// alone in its slot.
    #[test]
    fn layout_is_pinned_and_a_client_cannot_send_a_step() {
        let step = encode(1000.into(), Slot::new(7));
        let session = SessionId::new(0xffff_8000_0000_0000_0000_0000_0000_03e8);
        assert_eq!(step.kind, CommandKind::CloseSession { session });

        let decoded = |command| decode(&Batch::new(LogClock::default(), vec![command]));
        assert_eq!(decoded(step.clone()), Some(1000.into()));
        assert_eq!(decoded(Command { client: ClientId::new(3), ..step }), None);

        let with_build = MigrationStep { rows: 2, build: Build(0x5123_4567) };
        let step = encode(with_build, Slot::new(7));
        let session = SessionId::new(0xffff_8000_0000_0000_0000_5123_4567_0002);
        assert_eq!(step.kind, CommandKind::CloseSession { session });
        assert_eq!(decoded(step), Some(with_build));
    }

    #[test]
    fn marker_of_a_comparison_is_no_step() {
        let batch = Batch::new(LogClock::default(), vec![encode_comparison(Slot::new(7))]);
        assert!(is_comparison(&batch));
        assert_eq!(decode(&batch), None);
    }

    const OWN: Build = Build(0x5000_0001);
    const FIXED: Build = Build(0x5000_0002);
    const ID: ReplicaId = ReplicaId::new(2);

    fn wanted(last_build: Build, is_paused: bool, converts_writes: bool) -> ScheduledStep {
        let step = MigrationStep { rows: 1, build: OWN };
        ScheduledStep { step, adds_data: true, delay: None, is_paused, converts_writes, last_build }
    }

    fn peer(build: Option<Build>, is_heard: bool) -> Peer {
        Peer { id: ID, build, is_heard, is_linked: is_heard }
    }

    #[test]
    fn wait_for_a_member_begins_with_a_pause_if_the_build_has_changed_or_nothing_is_recorded() {
        let decide = |last_build, converts_writes: bool, build| {
            let wanted = wanted(last_build, !converts_writes, converts_writes);
            wanted.decide(&[peer(build, false)], None)
        };
        assert_eq!(decide(FIXED, true, None), Decision::Pause);
        assert_eq!(decide(Build::NONE, false, Some(OWN)), Decision::Pause);
        assert_eq!(decide(OWN, false, None), Decision::WaitForReturn(ID));
        assert_eq!(decide(Build::NONE, true, None), Decision::WaitForReturn(ID));
    }

    #[test]
    fn builds_that_have_agreed_pause_only_when_one_changes() {
        let peers = [peer(Some(FIXED), true)];
        let Decision::Compare(set) = wanted(Build::NONE, false, false).decide(&peers, None) else {
            panic!("the results are not known yet");
        };
        let first = wanted(Build::NONE, false, false).decide(&peers, Some(set));
        assert_eq!(first, Decision::Advance(set));

        let running = wanted(set, false, true);
        assert_eq!(running.decide(&[peer(Some(FIXED), false)], None), Decision::Advance(set));
        let restarting = [peer(Some(FIXED), true), peer(None, true)];
        assert_eq!(running.decide(&restarting, None), Decision::WaitForReturn(ID));
        assert_eq!(running.decide(&restarting[1..], None), Decision::WaitForReturn(ID));
        assert_eq!(running.decide(&[peer(Some(Build(0x5000_0009)), true)], None), Decision::Pause);
    }

    /// **W5** A leader advances a migration only while the members have one build, or builds that
    /// have given the same results for all rows. To begin or resume one, it must hear all members.
    #[test]
    fn migration_advances_only_under_one_build_or_equal_results() {
        let [on_arm, fixed_on_arm] = [0x6000_0003, 0x6000_0004].map(Build);
        let builds = [Build::NONE, OWN, FIXED, on_arm, fixed_on_arm].map(Some);
        let mut all = Vec::new();
        for build in builds.into_iter().chain([None]) {
            all.extend([false, true].map(|is_heard| peer(build, is_heard)));
        }
        let pairs = all.iter().flat_map(|first| all.iter().map(|second| [*first, *second]));

        for (peers, is_running) in pairs.flat_map(|peers| [(peers, false), (peers, true)]) {
            let wanted = wanted(OWN, !is_running, is_running);
            let has = |build| peers.iter().any(|peer| peer.build == Some(build));
            let is_mixed = has(Build::NONE) || has(FIXED) || has(on_arm) && has(fixed_on_arm);
            let are_known = peers.iter().all(|peer| peer.build.is_some() && peer.is_heard);
            let can_compare = !has(Build::NONE);

            match wanted.decide(&peers, None) {
                Decision::Advance(build) => {
                    assert!(build == OWN && !is_mixed && (is_running || are_known), "{peers:?}");
                }
                Decision::Compare(set) => {
                    assert!(is_mixed && are_known && can_compare && !is_running, "{peers:?}");
                    assert_eq!(wanted.decide(&peers, Some(set)), Decision::Advance(set));
                    assert_eq!(wanted.decide(&peers, Some(FIXED)), Decision::Compare(set));
                }
                Decision::Pause => {
                    assert!(is_mixed && is_running && !has(Build::NONE), "{peers:?}");
                }
                Decision::WaitForRollout(_) => assert!(is_mixed && !can_compare, "{peers:?}"),
                Decision::WaitForReturn(_) => assert!(!are_known, "{peers:?}"),
            }
        }
    }
}
