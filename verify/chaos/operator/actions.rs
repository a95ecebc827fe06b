//! What the operator does to the cluster.
//!
//! # Invariants
//!
//! - An action begins and ends with all members ready.
//! - Between two moments at which all are ready, at most one disk that the cluster still uses is
//!   lost, unless a backup holds all writes. So no acknowledged write may ever be missing.
//! - Random choices do not depend on timing, so a seed fixes the sequence of actions.

use std::time::Duration;

use clap::ValueEnum;
use testkit::Rng;

use super::fleet::Fleet;
use super::{Abort, Target};
use crate::load::Shared;
use crate::say;

/// The time that a server gets for something that it may also refuse, such as founding a cluster.
pub(super) const OPPORTUNITY: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, ValueEnum)]
pub(crate) enum Action {
    /// Restart members in turn
    Restart,
    /// Restart members in turn with empty directories
    Wipe,
    /// Restart members in turn at new addresses
    Move,
    /// Replace members in turn by empty machines at new addresses
    Replace,
    /// Boot a member without its volume, and then with it
    LateVolume,
    /// The same, while another member is down and has lost its disk
    LateVolumeAndLostDisk,
    /// Start a copy of a running member's directory at another address
    Clone,
    /// Start and kill three joiners in turn
    Joiners,
    /// Start another cluster that has the same secret and a stopped member's address
    Strays,
    /// Start a wiped member that lists only itself, while the others are paused
    WipedSeed,
    /// Wipe all members, and restore a backup
    Restore,
    /// Add two hosts, and decommission them and a member (hosts only)
    Shrink,
    /// Destroy a member, and wait for its replicas to be rebuilt (hosts only)
    KillForGood,
    /// Kill all hosts of one zone for a while (hosts only)
    LoseZone,
}

impl Action {
    pub(crate) fn applies_to(self, target: Target) -> bool {
        !matches!(self, Self::Shrink | Self::KillForGood | Self::LoseZone)
            || target == Target::Hosts
    }
}

pub(super) struct Operator<'a, 'run> {
    pub(super) fleet: &'a mut Fleet<'run>,
    pub(super) load: &'a Shared,
    pub(super) rng: Rng,
}

impl Operator<'_, '_> {
    pub(super) fn perform(&mut self, action: Action) -> Result<(), Abort> {
        let order = self.rng.shuffled(&(0..self.fleet.members.len()).collect::<Vec<_>>());
        let count = self.rng.pick(&[1, 2, order.len(), order.len()]);
        let first = order[0];
        let seconds = self.load.begun.elapsed().as_secs();
        say(format_args!("{seconds:5} s  {action:?}, from member-{}", first + 1));

        match action {
            Action::Restart | Action::Wipe | Action::Move | Action::Replace => {
                order[..count].iter().try_for_each(|index| self.roll(action, *index))?;
            }
            Action::LateVolume => self.mount_late(first)?,
            Action::LateVolumeAndLostDisk => {
                self.fleet.members[order[1]].wipe()?;
                self.mount_late(first)?;
                self.fleet.start(order[1])?;
            }
            Action::Clone => self.start_clone(first)?,
            Action::Joiners => self.start_joiners(first)?,
            Action::Strays => self.start_strays(first)?,
            Action::WipedSeed => self.wipe_seed(first, &order[1..])?,
            Action::Restore => self.restore(&order, count)?,
            Action::Shrink => self.shrink(first, order[1])?,
            Action::KillForGood => self.kill_for_good(first, order[1])?,
            Action::LoseZone => self.lose_zone(first)?,
        }
        self.fleet.wait_until_ready()
    }

    /// Waits for a random time of up to `limit`.
    pub(super) fn linger(&mut self, limit: Duration) -> Result<(), Abort> {
        self.fleet.sleep(Duration::from_millis(self.rng.below(limit.as_millis() as u64)))
    }

    /// Does one step of a rollout.
    fn roll(&mut self, action: Action, index: usize) -> Result<(), Abort> {
        if self.rng.permille(500) {
            self.fleet.stop(index)?;
        } else {
            self.fleet.members[index].kill();
        }

        if matches!(action, Action::Wipe | Action::Replace) {
            self.fleet.members[index].wipe()?;
        }
        if matches!(action, Action::Move | Action::Replace) {
            self.fleet.members[index].address = self.fleet.provider.peer_address();
        }

        self.fleet.start(index)?;
        self.fleet.wait_until_ready()
    }

    fn mount_late(&mut self, index: usize) -> Result<(), Abort> {
        self.fleet.members[index].unmount()?;
        self.linger(OPPORTUNITY / 4)?;
        self.fleet.start(index)?;
        self.linger(OPPORTUNITY / 2)?;

        self.fleet.members[index].mount()?;
        self.start_or_rejoin(index)
    }

    /// Starts a member with its directory, and then without it if it was removed meanwhile.
    pub(super) fn start_or_rejoin(&mut self, index: usize) -> Result<(), Abort> {
        self.fleet.start(index)?;
        self.fleet.members[index].may_exit = true;
        self.fleet.require("the member with its volume to be ready or to exit", |fleet| {
            fleet.members[index].is_ready_or_has_exited()
        })?;

        let member = &mut self.fleet.members[index];
        member.may_exit = false;
        if member.has_exited() && member.probe.output().contains("removed") {
            member.wipe()?;
            self.fleet.start(index)?;
        }
        Ok(())
    }

    fn start_clone(&mut self, index: usize) -> Result<(), Abort> {
        let mut clone = self.fleet.provider.machine("clone")?;
        self.fleet.members[index].copy_to(&clone)?;
        self.linger(OPPORTUNITY / 4)?;

        self.fleet.provider.start(&mut clone, &self.fleet.peers())?;
        self.fleet.require("the clone of a running member to exit", |_| clone.has_exited())
    }

    /// `index` is the member on which the operator runs `paxosctl`.
    fn start_joiners(&mut self, index: usize) -> Result<(), Abort> {
        for _ in 0..3 {
            let mut joiner = self.fleet.provider.machine("joiner")?;
            self.fleet.provider.start(&mut joiner, &self.fleet.peers())?;
            self.fleet.wait(OPPORTUNITY, |_| joiner.is_ready_or_has_exited())?;
            joiner.kill();
            self.linger(OPPORTUNITY / 4)?;
        }

        self.fleet.require("the removal of the dead joiners", |fleet| {
            fleet.members[index].probe.takes_writes() && remove_strangers(fleet, index) == Some(0)
        })?;
        if self.fleet.target == Target::Hosts {
            self.fleet.wait_until_replicated()?;
        }
        Ok(())
    }

    fn start_strays(&mut self, index: usize) -> Result<(), Abort> {
        let strays = (1..=3).map(|id| self.fleet.provider.machine(&format!("stray-{id}")));
        let mut strays = strays.collect::<Result<Vec<_>, _>>()?;
        self.fleet.members[index].kill();
        strays[0].address = self.fleet.members[index].address;

        let peers: Vec<_> = strays.iter().map(|stray| stray.address).collect();
        strays.iter_mut().try_for_each(|stray| self.fleet.provider.start(stray, &peers))?;
        let has_merged = self.fleet.wait(OPPORTUNITY, |_| {
            let mut probes = strays.iter().map(|stray| &stray.probe);
            probes.any(|probe| probe.readiness().is_ok() && probe.has_markers() == Some(true))
        })?;
        if has_merged {
            return Err(Abort::Violation("an unrelated server serves the cluster's data".into()));
        }

        drop(strays);
        self.fleet.start(index)
    }

    /// The seed cannot know better than to found a cluster, so it gets its own client address.
    fn wipe_seed(&mut self, index: usize, others: &[usize]) -> Result<(), Abort> {
        let mut seed = self.fleet.provider.machine("seed")?;
        let address = self.fleet.members[index].address;
        seed.address = address;
        seed.zone = self.fleet.members[index].zone;
        self.fleet.members[index].wipe()?;

        others.iter().try_for_each(|other| self.fleet.members[*other].signal("STOP"))?;
        self.fleet.provider.start(&mut seed, &[address])?;
        self.fleet.wait(OPPORTUNITY, |_| seed.is_ready_or_has_exited())?;
        others.iter().try_for_each(|other| self.fleet.members[*other].signal("CONT"))?;

        self.fleet.require(
            "the second cluster to stop, and the first to take writes",
            |fleet| {
                // A seed that was slow to start has joined the first cluster instead.
                let has_joined =
                    seed.probe.readiness().is_ok() && seed.probe.has_markers() == Some(true);
                (has_joined || seed.has_exited()) && fleet.members[others[0]].probe.takes_writes()
            },
        )?;

        drop(seed);
        self.fleet.start(index)
    }

    /// Restores on the first `count` nodes of `order`, or on the first host. The others start empty.
    fn restore(&mut self, order: &[usize], count: usize) -> Result<(), Abort> {
        let scratch = tempfile::tempdir_in(self.fleet.dir).map_err(|error| error.to_string())?;
        let path = scratch.path().display();
        let (verb, backup, count) = match self.fleet.target {
            Target::Nodes => ("export", format!("{path}/backup"), count),
            Target::Hosts => ("backup", format!("file://{path}"), 1),
        };

        let pause = self.load.pause();
        // A backup needs a quorum.
        self.fleet.require("a write", |fleet| fleet.members[order[0]].probe.takes_writes())?;
        self.fleet.paxosctl(order[0], &[verb, "DIR", &backup])?;
        order.iter().try_for_each(|index| self.fleet.members[*index].wipe())?;
        drop(pause);

        for index in &order[..count] {
            let address = self.fleet.members[*index].address.to_string();
            self.fleet.paxosctl(*index, &["restore", &backup, "DIR", "--address", &address])?;
        }
        drop(scratch);

        for index in self.rng.shuffled(order) {
            self.fleet.start(index)?;
            self.linger(OPPORTUNITY / 4)?;
        }
        Ok(())
    }
}

/// Removes the replicas that have no member's address. Returns their number if that succeeded.
fn remove_strangers(fleet: &Fleet<'_>, index: usize) -> Option<usize> {
    let peers: Vec<_> = fleet.peers().iter().map(ToString::to_string).collect();
    let table = fleet.paxosctl(index, &["members", "DIR"]).ok()?;

    let mut removed = 0;
    for row in table.lines() {
        let mut words = row.split_whitespace();
        let Some(id) = words.next().filter(|id| id.parse::<u16>().is_ok()) else { continue };
        if !words.any(|word| peers.iter().any(|peer| peer == word)) {
            fleet.paxosctl(index, &["remove", "--replica", id, "DIR"]).ok()?;
            removed += 1;
        }
    }
    Some(removed)
}
