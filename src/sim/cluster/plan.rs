//! Draws a cluster and a list of steps from a seed.
//!
//! A seed enables only a few kinds of steps, so that they repeat and meet each other (swarm testing).
//! Each step has its own generator and picks its nodes when it runs, so any step can be dropped.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeSet;

use strum::{EnumMessage, IntoStaticStr, VariantArray};

use super::Options;
use super::app::{Kind, Layout, StateSize};
use crate::sim::Rng;

/// The highest id of a group that the operator creates.
pub(crate) const GROUPS_MAX: u64 = 8;

/// A kind of step: one of the operator's procedures and mistakes, or a fault.
#[derive(
    Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, EnumMessage, IntoStaticStr, VariantArray,
)]
#[strum(serialize_all = "kebab-case")]
#[non_exhaustive]
pub enum Action {
    /// Restarts nodes in turn, gracefully or not.
    Restart,
    /// Adds a node, as a voter or an observer.
    Add,
    /// Adds an observer and promotes it.
    Promote,
    /// Removes a member.
    Remove,
    /// Replaces nodes in turn with empty ones, at the same or at new addresses.
    Replace,
    /// Restarts nodes at new addresses.
    Move,
    /// Rolls out a release with a higher level, and may raise the level.
    Upgrade,
    /// Rolls out the old release.
    RollBack,
    /// Rolls out a new secret.
    RotateSecret,
    /// Transfers the leadership.
    Transfer,
    /// Drains a host for a while.
    Drain,
    /// Takes a snapshot and trims the log.
    Snapshot,
    /// Creates a group.
    CreateGroup,
    /// Retires a group.
    RetireGroup,
    /// Moves a group's replica to another host.
    MoveReplica,
    /// Decommissions a host, and may cancel that.
    Decommission,
    /// Takes a backup, into the bucket or a directory.
    Backup,
    /// Exports the main group from a running, a stopped or a crashed node.
    Export,
    /// Deletes old backups from the bucket.
    Prune,
    /// Restores a backup on some or all nodes, whatever the others are doing.
    Restore,
    /// Recovers from survivors, while the other nodes are lost, or only seem to be.
    Recover,
    /// Recovers the groups of hosts that are lost, or only seem to be.
    RecoverGroups,
    /// Runs the `supersede` command that some node's health prints.
    Supersede,
    /// Restores a backup or recovers a copy on another machine.
    Drill,
    /// Boots nodes without their volumes, and later with them.
    MissingVolume,
    /// Brings back directories that were moved away.
    ReturnDirectory,
    /// Starts a node with an outdated list of peers, and perhaps without its data.
    StalePeers,
    /// Starts another cluster or some joiners with production's secret. They may stay.
    Stray,
    /// Starts a copy of a running node's directory.
    CloneDirectory,
    /// Starts a node from an earlier copy of its directory.
    OldCopy,
    /// Ends the faults, and follows health's remedies until the cluster serves.
    Settle,
    /// Cuts the power of some or all machines, between two file operations.
    PowerLoss,
    /// Kills processes.
    Kill,
    /// Keeps a minority down for long, and then perhaps another.
    Down,
    /// Destroys some nodes' directories.
    LoseDisk,
    /// Fills a disk for a while.
    FullDisk,
    /// Fails one operation of a disk.
    FailingDisk,
    /// Damages a file.
    CorruptDisk,
    /// Deletes the file of an on-disk state.
    DeleteState,
    /// Changes the state of one replica.
    Diverge,
    /// Cuts links, in one direction or both.
    Partition,
    /// Delays, resets or silences connections.
    BadLinks,
    /// Pauses processes.
    Freeze,
    /// Moves wall clocks, by up to a year.
    ClockJump,
    /// Exchanges two machines' addresses, and corrects their DNS records later.
    StaleNames,
    /// Makes the object store fail, hang, fill up or lose replies.
    StoreFault,
    /// Makes a replica need a copy of its tables, and fails it or its peers during that.
    InterruptCopy,
    /// Damages pages of a replica's tables, and may cut the power during their repair.
    DamageState,
    /// Restores a backup on new machines and some old ones. The lost nodes then return.
    RestoreElsewhere,
    /// Recovers from survivors, one of which has damage in an on-disk state.
    RecoverDamaged,
    /// Takes backups through a node whose replicas lag.
    BackupBehind,
    /// Loses a voter while another needs a copy, for which the disks may be too full.
    FailBesideLaggard,
    /// Starts an empty node under the host name of a member that keeps running.
    ReuseName,
    /// Rolls out a build that panics on some commands of its tables, and then its correction.
    FaultyRelease,
    /// Makes the lookups of host names slow, or fail, for a while.
    BadLookups,
    /// Rolls out and raises the next of five releases as the manual says, in a seed without mistakes.
    NextRelease,
    /// Restores a backup as the manual says, under the release that took it, in such a seed.
    RestoreAsTaken,
    /// Starts a correction of a panic that also refuses older commands, on a node that replays them.
    StrictCorrection,
    /// Lets commands, queries, snapshots, restores, index builds and migrations take time for a while.
    SlowWork,
    /// Sends queries that take up to three quarters of their timeouts.
    SlowQuery,
    /// Starts hundreds of commands at once, which together take up to ten timeouts.
    Burst,
    /// Lets one command or snapshot take up to five timeouts, while further calls arrive.
    LongWork,
    /// Rolls out a build of tables that refuses some commands without a level, amid restarts.
    ForgottenLevel,
}

impl Action {
    /// Returns every kind.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::VARIANTS.iter().copied()
    }

    pub(crate) fn is_fault(self) -> bool {
        (Self::PowerLoss..=Self::BadLookups).contains(&self.base()) || self == Self::SlowWork
    }

    /// Returns the kinds that are another kind under other circumstances.
    pub const fn variants() -> [Self; 5] {
        [
            Self::RestoreElsewhere,
            Self::RecoverDamaged,
            Self::BackupBehind,
            Self::FailBesideLaggard,
            Self::ReuseName,
        ]
    }

    /// Returns the kind whose place a variant takes in a plan, or else this one.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most kinds are no variant")]
    pub(crate) fn base(self) -> Self {
        match self {
            Self::RestoreElsewhere => Self::Restore,
            Self::RecoverDamaged => Self::Recover,
            Self::BackupBehind => Self::Backup,
            Self::FailBesideLaggard => Self::Down,
            Self::ReuseName => Self::Add,
            other => other,
        }
    }

    /// Returns whether it runs alone, on a healthy cluster. A copied directory is promised to be
    /// detected only while the other nodes answer (protocol.md §11).
    pub(crate) fn is_exclusive(self) -> bool {
        matches!(
            self,
            Self::CloneDirectory
                | Self::OldCopy
                | Self::Settle
                | Self::FailBesideLaggard
                | Self::ReuseName
                | Self::NextRelease
                | Self::RestoreAsTaken
                | Self::StrictCorrection
                | Self::SlowQuery
                | Self::Burst
                | Self::LongWork
                | Self::ForgottenLevel
        )
    }

    /// Returns whether it can destroy a quorum or begin a second cluster.
    pub(crate) fn may_cost_writes(self) -> bool {
        matches!(
            self,
            Self::Replace
                | Self::Restore
                | Self::Recover
                | Self::RecoverGroups
                | Self::MissingVolume
                | Self::ReturnDirectory
                | Self::StalePeers
                | Self::Stray
                | Self::LoseDisk
                | Self::CorruptDisk
                | Self::DeleteState
                | Self::DamageState
                | Self::Diverge
        )
    }

    pub(crate) fn needs_tables(self) -> bool {
        matches!(
            self,
            Self::InterruptCopy
                | Self::DamageState
                | Self::FaultyRelease
                | Self::StrictCorrection
                | Self::ForgottenLevel
        )
    }

    fn weight(self) -> usize {
        match self {
            // These have draws of their own.
            Self::InterruptCopy
            | Self::DamageState
            | Self::FaultyRelease
            | Self::BadLookups
            | Self::NextRelease
            | Self::RestoreAsTaken
            | Self::StrictCorrection
            | Self::SlowWork
            | Self::SlowQuery
            | Self::Burst
            | Self::LongWork
            | Self::ForgottenLevel => 0,
            Self::RestoreElsewhere
            | Self::RecoverDamaged
            | Self::BackupBehind
            | Self::FailBesideLaggard
            | Self::ReuseName => self.base().weight(),
            Self::Promote
            | Self::Upgrade
            | Self::RollBack
            | Self::RotateSecret
            | Self::Transfer
            | Self::Drain
            | Self::Snapshot
            | Self::RetireGroup
            | Self::Export
            | Self::Prune
            | Self::Supersede
            | Self::Drill
            | Self::CloneDirectory
            | Self::OldCopy
            | Self::CorruptDisk
            | Self::Diverge
            | Self::StaleNames => 1,
            Self::Add
            | Self::Remove
            | Self::Move
            | Self::CreateGroup
            | Self::Decommission
            | Self::Backup
            | Self::MissingVolume
            | Self::ReturnDirectory
            | Self::StalePeers
            | Self::Stray
            | Self::Settle
            | Self::LoseDisk
            | Self::FullDisk
            | Self::FailingDisk
            | Self::DeleteState
            | Self::BadLinks
            | Self::ClockJump => 2,
            Self::Restart
            | Self::MoveReplica
            | Self::RecoverGroups
            | Self::Kill
            | Self::Down
            | Self::Freeze
            | Self::StoreFault => 3,
            Self::Partition => 4,
            Self::Replace | Self::PowerLoss => 6,
            Self::Recover => 7,
            Self::Restore => 8,
        }
    }

    fn applies_to(self, setup: &Setup) -> bool {
        let Layout { main, created, .. } = setup.layout;
        let needs_groups = matches!(
            self,
            Self::CreateGroup
                | Self::RetireGroup
                | Self::MoveReplica
                | Self::Decommission
                | Self::RecoverGroups
        );

        let needs_disk =
            matches!(self, Self::DeleteState | Self::RecoverDamaged | Self::FailBesideLaggard);

        let needs_names = matches!(self, Self::StaleNames | Self::ReuseName);

        (!needs_groups || created.is_some())
            && (self != Self::Export || created.is_none())
            && (!needs_disk || [main, created].contains(&Some(Kind::OnDisk)))
            && (!needs_names || setup.naming == Naming::HostNames)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.into())
    }
}

/// What `peers` lists.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Naming {
    HostNames,
    Addresses,
    /// One name with a record for each node.
    SharedName,
}

/// The executables of one release.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Builds {
    One,
    OnePerMachine,
}

/// The cluster that a seed founds.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent draws")]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// The further nodes, which `peers` does not list.
    pub(crate) joiners: usize,
    pub(crate) layout: Layout,
    pub(crate) naming: Naming,
    pub(crate) group_replicas: usize,
    pub(crate) has_zones: bool,
    pub(crate) voters_max: Option<usize>,
    pub(crate) dead_after: Option<Duration>,
    pub(crate) remove_after: Option<Duration>,
    pub(crate) snapshot_slots: u64,
    /// The number of backups that the schedule keeps, if there is one.
    pub(crate) backups_kept: Option<usize>,
    /// Whether the first step begins while the cluster is being founded.
    pub(crate) is_hasty: bool,
    /// Whether distances, link rates and disk speeds vary beyond those of a fast local network.
    pub(crate) has_slow_spells: bool,
    /// Whether the run ends with single slow nodes and links, and checks the speed.
    pub(crate) has_uneven_links: bool,
    /// Whether a call of the state machine that stalls fails the liveness probe.
    pub(crate) probes_stalls: bool,
    /// Present if the seed has no mistake and no damage.
    pub(crate) correct: Option<Builds>,
}

impl Setup {
    fn draw(rng: &mut Rng, has_state_on_disk: bool) -> Self {
        let mut kind =
            || if rng.chance(300) && has_state_on_disk { Kind::OnDisk } else { Kind::InMemory };
        let both = Layout {
            main: Some(kind()),
            created: Some(kind()),
            size: StateSize::Small,
            has_segments: false,
        };
        let only_main = Layout { created: None, ..both };
        let nodes = *rng.pick(&[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 5]);
        let joiners = (5 - nodes).min(*rng.pick(&[0, 0, 0, 1, 2]));

        Self {
            nodes,
            joiners,
            layout: *rng.pick(&[
                only_main,
                only_main,
                only_main,
                both,
                Layout { main: None, ..both },
            ]),
            naming: *rng.pick(&[
                Naming::HostNames,
                Naming::HostNames,
                Naming::Addresses,
                Naming::Addresses,
                Naming::SharedName,
            ]),
            group_replicas: *rng.pick(&[1, 2, 3, 3, 3, 3]),
            has_zones: rng.chance(200),
            voters_max: rng.chance(if joiners > 0 { 700 } else { 200 }).then_some(3),
            dead_after: rng.chance(500).then_some(Duration::from_secs(6)),
            remove_after: rng.chance(100).then_some(Duration::from_secs(10)),
            snapshot_slots: *rng.pick(&[8, 30, 1000]),
            backups_kept: rng.chance(250).then_some(rng.between(1, 3) as usize),
            is_hasty: rng.chance(100),
            has_slow_spells: false,
            has_uneven_links: false,
            probes_stalls: false,
            correct: None,
        }
    }

    /// Returns the highest id of a group in this seed. A correct service lives longer.
    pub(crate) fn groups_max(&self) -> u64 {
        if self.correct.is_some() { GROUPS_MAX } else { GROUPS_MAX / 2 }
    }

    /// Puts every group on disk, with a short log.
    fn with_tables(self) -> Self {
        let Layout { main, created, .. } = self.layout;
        let on_disk = Some(Kind::OnDisk);
        let layout =
            Layout { main: main.and(on_disk), created: created.and(on_disk), ..self.layout };
        Self { layout, snapshot_slots: self.snapshot_slots.min(16), ..self }
    }
}

/// A fault that accompanies a step.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Hazard {
    /// Machines lose power between two of their next file operations.
    PowerLoss,
    /// Nodes stop answering at some point, for a while.
    Outage,
    /// A minority misses the whole step, and another may fail as it returns.
    Absence,
}

#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) number: usize,
    pub(crate) action: Action,
    pub(crate) seed: u64,
    /// The time after which the next step begins, if this one has not ended.
    pub(crate) lead: Duration,
    pub(crate) hazard: Option<Hazard>,
    /// Whether the operator first waits for the earlier steps, and repairs the cluster.
    pub(crate) begins_healthy: bool,
}

/// Draws the kinds of a seed's steps: usually a few tasks and faults, and sometimes many.
fn draw_kinds(rng: &mut Rng, setup: &Setup, options: &Options) -> Vec<Action> {
    let allowed = options.actions.iter().filter(|action| action.applies_to(setup));
    let bases: BTreeSet<_> = allowed.map(|action| action.base()).collect();
    let weighted = bases.into_iter().flat_map(|action| vec![action; action.weight()]);
    let (faults, tasks): (Vec<_>, Vec<_>) = weighted.partition(|action| action.is_fault());
    let (task_count, fault_count) = *rng.pick(&[(2, 0), (2, 1), (2, 2), (3, 1), (4, 2), (20, 12)]);

    let mut kinds = Vec::new();
    if !tasks.is_empty() {
        kinds.extend((0..task_count).map(|_| *rng.pick(&tasks)));
    }
    if !faults.is_empty() {
        let count = if tasks.is_empty() { task_count } else { fault_count };
        kinds.extend((0..count).map(|_| *rng.pick(&faults)));
    }
    kinds
}

/// Draws further kinds, which make tables be copied or repaired.
fn draw_table_kinds(rng: &mut Rng, options: &Options) -> Vec<Action> {
    let weights = [
        (Action::InterruptCopy, 4),
        (Action::DamageState, 3),
        (Action::DeleteState, 1),
        (Action::Backup, 1),
    ];
    let allowed = weights.into_iter().filter(|(action, _)| options.actions.contains(action));
    let weighted: Vec<_> = allowed.flat_map(|(action, weight)| vec![action; weight]).collect();
    (0..weighted.len().min(2)).map(|_| *rng.pick(&weighted)).collect()
}

/// Draws the hazards from which each step picks one.
fn draw_hazards(rng: &mut Rng, setup: &Setup) -> [Option<Hazard>; 3] {
    let mut choices = vec![None, None, None, Some(Hazard::PowerLoss), Some(Hazard::Outage)];
    // The larger a cluster, the more it can do while a node is away.
    let spare_nodes = (setup.nodes + setup.joiners).saturating_sub(2);
    choices.extend(vec![Some(Hazard::Absence); spare_nodes]);
    core::array::from_fn(|_| *rng.pick(&choices))
}

/// Draws the circumstances that variants add. With its own generator, a run without variants is the
/// same as if there were none.
fn draw_variants(mut rng: Rng, setup: &mut Setup, steps: &mut [Step], options: &Options) {
    let mut variants = Action::variants().to_vec();
    variants.retain(|variant| options.actions.contains(variant) && variant.applies_to(setup));
    if variants.contains(&Action::FailBesideLaggard) {
        setup.layout.size =
            *rng.pick(&[StateSize::Small, StateSize::Large, StateSize::LargeWithHoldings]);
    }

    for step in steps {
        // Any outage of a machine can become one beside a replica that lags.
        let is_outage = matches!(step.action, Action::Kill | Action::PowerLoss);
        let base = if is_outage && rng.chance(500) { Action::Down } else { step.action };
        let is_varied = rng.chance(500) || !options.actions.contains(&step.action);
        if let Some(&variant) = variants.iter().find(|variant| variant.base() == base && is_varied)
        {
            step.action = variant;
            step.hazard = step.hazard.filter(|_| !variant.is_exclusive());
            step.begins_healthy |= variant.is_exclusive();
        }
    }
}

/// Inserts a step into some plans. The other steps keep their numbers and their draws.
fn draw_insertion(mut rng: Rng, action: Action, hazards: &[Option<Hazard>], steps: &mut Vec<Step>) {
    if !steps.is_empty() && !rng.chance(400) {
        return;
    }

    // These matter most to the steps that they overlap.
    let overlaps = rng.chance(400) || matches!(action, Action::BadLookups | Action::SlowWork);
    let lead_millis = if overlaps { rng.below(10_000) } else { 60_000 };
    let step = Step {
        number: steps.len() + 1,
        action,
        seed: rng.bits(),
        lead: Duration::from_millis(lead_millis),
        hazard: *rng.pick(hazards),
        begins_healthy: rng.chance(700),
    };
    steps.insert(rng.below(step.number as u64) as usize, step);
}

/// Puts that step first in some plans, where the logs still begin with the first command.
fn draw_strict_correction(mut rng: Rng, setup: &Setup, steps: &mut Vec<Step>) {
    // The others must be a quorum without the node that replays.
    let is_possible = setup.nodes >= 3 && setup.layout.main.is_some();
    if !is_possible || !steps.is_empty() && !rng.chance(300) {
        return;
    }

    let step = Step {
        number: steps.len() + 1,
        action: Action::StrictCorrection,
        seed: rng.bits(),
        lead: Duration::ZERO,
        hazard: None,
        begins_healthy: true,
    };
    steps.insert(0, step);
}

/// Adds steps in which work takes time to some plans. Those that run alone come last, so that the
/// run is the same until then.
fn draw_slow_work(mut rng: Rng, setup: &mut Setup, steps: &mut Vec<Step>, options: &Options) {
    let has_other_steps = !steps.is_empty();
    let mut insertion_rng = rng.fork();
    if options.actions.contains(&Action::SlowWork)
        && (!has_other_steps || insertion_rng.chance(500))
    {
        draw_insertion(insertion_rng, Action::SlowWork, &[None], steps);
    }

    for action in [Action::SlowQuery, Action::Burst, Action::LongWork] {
        let seed = rng.bits();
        if (rng.chance(150) || !has_other_steps) && options.actions.contains(&action) {
            setup.probes_stalls = true;
            steps.push(Step {
                number: steps.len() + 1,
                action,
                seed,
                lead: Duration::ZERO,
                hazard: None,
                begins_healthy: true,
            });
        }
    }
}

/// Puts that step last in some plans. After it, no build replays the whole log as it was applied.
fn draw_forgotten_level(mut rng: Rng, steps: &mut Vec<Step>) {
    if steps.is_empty() || rng.chance(250) {
        steps.push(Step {
            number: steps.len() + 1,
            action: Action::ForgottenLevel,
            seed: rng.bits(),
            lead: Duration::ZERO,
            hazard: None,
            begins_healthy: true,
        });
    }
}

/// Draws the life of a correct service: all its releases, and perhaps a restore between them.
fn draw_correct_service(mut rng: Rng, setup: &mut Setup, options: &Options) -> Vec<Step> {
    setup.correct = Some(*rng.pick(&[Builds::One, Builds::OnePerMachine]));
    setup.layout.created = setup.layout.created.or(setup.layout.main.filter(|_| rng.chance(700)));
    // That removal would need a remedy.
    setup.remove_after = None;
    setup.is_hasty = false;

    let mut actions = vec![Action::NextRelease; 4];
    if options.actions.contains(&Action::RestoreAsTaken) && rng.chance(400) {
        actions.insert(rng.between(1, 3) as usize, Action::RestoreAsTaken);
        actions.push(Action::NextRelease);
    }
    let step = |(action, number)| Step {
        number,
        action,
        seed: rng.bits(),
        lead: Duration::ZERO,
        hazard: None,
        begins_healthy: true,
    };
    actions.into_iter().zip(1..).map(step).collect()
}

pub(crate) fn draw(seed: u64, options: &Options, has_tables: bool) -> (Setup, Vec<Step>) {
    let mut rng = Rng::new(seed);
    let setup = Setup::draw(&mut rng, options.has_state_on_disk);
    let mut setup = if has_tables { setup.with_tables() } else { setup };

    // With its own generator, the other seeds are the same with and without this kind.
    let mut own_rng = rng.clone().fork().fork();
    let is_of_correct_service =
        |action: &Action| matches!(action, Action::NextRelease | Action::RestoreAsTaken);
    let is_correct = options.actions.contains(&Action::NextRelease)
        && (own_rng.chance(if has_tables { 200 } else { 40 })
            || options.actions.iter().all(is_of_correct_service));
    let mut steps = if is_correct {
        draw_correct_service(own_rng, &mut setup, options)
    } else {
        draw_steps(rng, &mut setup, options, has_tables)
    };
    steps.retain(|step| options.steps.as_ref().is_none_or(|kept| kept.contains(&step.number)));
    (setup, steps)
}

fn draw_steps(mut rng: Rng, setup: &mut Setup, options: &Options, has_tables: bool) -> Vec<Step> {
    let mut kinds = draw_kinds(&mut rng, setup, options);
    if has_tables {
        kinds.extend(draw_table_kinds(&mut rng, options));
    }

    let hazards = draw_hazards(&mut rng, setup);
    let overlaps = *rng.pick(&[0, 300, 900]);
    let repairs = *rng.pick(&[0, 300, 800]);

    let count = if kinds.is_empty() { 0 } else { rng.between(4, 9) as usize };
    let draw_step = |number| {
        let action = *rng.pick(&kinds);
        let lead_millis = if rng.chance(overlaps) { rng.below(3000) } else { 60_000 };
        Step {
            number,
            action,
            seed: rng.bits(),
            lead: Duration::from_millis(lead_millis),
            hazard: rng.pick(&hazards).filter(|_| !action.is_exclusive() && !action.is_fault()),
            begins_healthy: action.is_exclusive()
                || (action.needs_tables() && rng.chance(600))
                || (number > 1 && rng.chance(repairs)),
        }
    };
    let mut steps: Vec<_> = (1..=count).map(draw_step).collect();
    draw_variants(rng.fork(), setup, &mut steps, options);
    setup.has_slow_spells = options.has_slow_spells && rng.chance(250);
    // Only five voters have a quorum without both the leader and a slow node.
    setup.has_uneven_links =
        options.has_slow_spells && rng.chance(if setup.nodes == 5 { 600 } else { 200 });
    if has_tables {
        setup.layout.size = StateSize::Small;
    } else {
        setup.layout.has_segments = steps.iter().any(|step| step.action == Action::RecoverDamaged);
    }
    if has_tables && cfg!(panic = "unwind") && options.actions.contains(&Action::FaultyRelease) {
        draw_insertion(rng.fork(), Action::FaultyRelease, &hazards, &mut steps);
    }
    if setup.naming != Naming::Addresses && options.actions.contains(&Action::BadLookups) {
        draw_insertion(rng.fork(), Action::BadLookups, &[None], &mut steps);
    }
    if has_tables && cfg!(panic = "unwind") && options.actions.contains(&Action::StrictCorrection) {
        draw_strict_correction(rng.fork(), setup, &mut steps);
    }
    draw_slow_work(rng.fork(), setup, &mut steps, options);
    if has_tables
        && setup.layout.main.is_some()
        && options.actions.contains(&Action::ForgottenLevel)
    {
        draw_forgotten_level(rng.fork(), &mut steps);
    }
    steps
}
