//! The entry that a migration puts in the log for each step, and when a leader proposes one.
//! See docs/formats/tables.md for the layout.
//!
//! Like an audit's marker, it closes a session that never existed. Only a release that has the
//! migration's level can have it in its log.

use core::time::Duration;

use bytes::Bytes;
use paxos_core::ids::{ClientId, ReplicaId, RequestNumber, SessionId, Slot};
use paxos_core::value::{Batch, Command, CommandKind};

/// The client of steps and of the commands of timers. No node has this id.
pub(crate) const SCHEDULER: ClientId = ClientId::new(u64::MAX - 1);
/// The upper bits of the session id, which no remote client may use.
const PREFIX: u128 = 0xffff_8000 << 96;

/// The bits of a [`Build`] below those of its platform.
const PROGRAM_BITS: u32 = 28;

/// Identifies an executable that lists migrations, and its platform.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Build(pub(crate) u32);

impl Build {
    /// That of a release without migrations, or of 0.1.5 and earlier.
    pub(crate) const NONE: Self = Self(0);

    #[cfg(feature = "tables")]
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
    /// That of the leader.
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
    /// Whether the migration has begun with this build, and is not paused.
    pub(crate) is_running: bool,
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
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Decision {
    Advance,
    Pause,
    WaitForRollout(ReplicaId),
    WaitForReturn(ReplicaId),
}

impl ScheduledStep {
    /// Rule W5.
    pub(crate) fn decide(&self, peers: &[Peer]) -> Decision {
        let builds = peers.iter().filter_map(|peer| peer.build);
        let differing =
            |other| peers.iter().find(|peer| peer.build.is_some_and(|own| own.differs_from(other)));
        // All members understood the last step, if that had a build.
        let is_understood =
            peers.iter().all(|peer| peer.build.unwrap_or(self.last_build) != Build::NONE);
        let pause_if =
            |is_needed: bool, wait| if is_needed && is_understood { Decision::Pause } else { wait };
        if let Some(peer) = [self.step.build].into_iter().chain(builds).find_map(differing) {
            return pause_if(self.converts_writes, Decision::WaitForRollout(peer.id));
        }

        // A member that is down may be in the middle of its upgrade.
        let is_unknown =
            |peer: &&Peer| if peer.is_heard { peer.build.is_none() } else { !self.is_running };
        let Some(peer) = peers.iter().find(is_unknown) else { return Decision::Advance };
        // A first step records the migration in the history, even if it only pauses.
        let is_needed = self.converts_writes && !self.is_running || self.last_build == Build::NONE;
        pause_if(is_needed, Decision::WaitForReturn(peer.id))
    }
}

/// Returns a step's command. It must be the only one of its batch.
pub(crate) fn encode(step: MigrationStep, slot: Slot) -> Command {
    let session = SessionId::new(PREFIX | u128::from(step.build.0) << 16 | u128::from(step.rows));
    Command {
        kind: CommandKind::CloseSession { session },
        ..Command::apply(SCHEDULER, RequestNumber::new(slot.number()), Bytes::new())
    }
}

#[inline]
pub(crate) fn decode(batch: &Batch) -> Option<MigrationStep> {
    let [Command { client: SCHEDULER, kind: CommandKind::CloseSession { session }, .. }] =
        batch.commands()
    else {
        return None;
    };
    let bits = session.bits() ^ PREFIX;
    Some(MigrationStep { rows: bits as u16, build: Build(u32::try_from(bits >> 16).ok()?) })
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::LogClock;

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
    fn wait_for_a_member_begins_with_a_pause_if_the_build_has_changed_or_nothing_is_recorded() {
        let [old, own] = [0x5000_0001, 0x5000_0002].map(Build);
        let id = ReplicaId::new(2);
        let decide = |last_build, converts_writes, build| {
            let step = MigrationStep { rows: 1, build: own };
            let wanted = ScheduledStep {
                step,
                adds_data: true,
                delay: None,
                is_running: false,
                converts_writes,
                last_build,
            };
            wanted.decide(&[Peer { id, build, is_heard: false }])
        };
        assert_eq!(decide(old, true, None), Decision::Pause);
        assert_eq!(decide(Build::NONE, false, Some(own)), Decision::Pause);
        assert_eq!(decide(own, false, None), Decision::WaitForReturn(id));
        assert_eq!(
            decide(Build::NONE, true, None),
            Decision::WaitForReturn(id),
            "it may run 0.1.5"
        );
    }

    /// **W5** A leader advances a migration only while it knows of no two members with different builds.
    /// To begin or resume one, it must hear all members.
    #[test]
    fn migration_advances_only_under_one_build() {
        let [own, fixed, on_arm, fixed_on_arm] =
            [0x5000_0001, 0x5000_0002, 0x6000_0003, 0x6000_0004].map(Build);
        let builds =
            [None, Some(Build::NONE), Some(own), Some(fixed), Some(on_arm), Some(fixed_on_arm)];
        let id = ReplicaId::new(2);
        let all =
            builds.map(|build| [false, true].map(|is_heard| Peer { id, build, is_heard })).concat();
        let pairs = all.iter().flat_map(|first| all.iter().map(|second| [*first, *second]));

        for (peers, is_running) in pairs.flat_map(|peers| [(peers, false), (peers, true)]) {
            let step = MigrationStep { rows: 1, build: own };
            let wanted = ScheduledStep {
                step,
                adds_data: true,
                delay: None,
                is_running,
                converts_writes: is_running,
                last_build: own,
            };
            let has = |build| peers.iter().any(|peer| peer.build == Some(build));
            let is_mixed = has(Build::NONE) || has(fixed) || has(on_arm) && has(fixed_on_arm);
            let are_announced = peers.iter().all(|peer| peer.build.is_some());
            let are_heard = peers.iter().all(|peer| peer.is_heard);

            match wanted.decide(&peers) {
                Decision::Advance => {
                    assert!(!is_mixed && (is_running || are_announced && are_heard), "{peers:?}");
                }
                Decision::Pause => {
                    assert!(is_mixed && is_running && !has(Build::NONE), "{peers:?}");
                }
                Decision::WaitForRollout(_) => assert!(is_mixed, "{peers:?}"),
                Decision::WaitForReturn(_) => {
                    assert!(!are_announced || !are_heard && !is_running, "{peers:?}");
                }
            }
        }
    }
}
