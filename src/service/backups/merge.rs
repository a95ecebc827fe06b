//! Combines the survivors' replicas of one group. Rule B11. Blocks on the disk.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use paxos_core::bootstrap::known_prefix;
use paxos_core::ids::{Epoch, GroupId, ReplicaId, Slot};
use paxos_core::port::{LoadRange, Recovered, StorageError};
use paxos_env::fs;
use paxos_storage::private;

use super::GROUP_ZERO;
use crate::operations::backup::checksums::{Checksums, Prefix, for_each_piece};
use crate::operations::backup::recover::missing;
use crate::operations::backup::state_damage::{StateDamage, describe_file};
use crate::operations::backup::state_files::StoredState;
use crate::operations::backup::stopped::StoppedLog;

const LOAD_BYTES_MAX: usize = 1 << 20;

/// The survivors beside the first.
#[derive(Debug, Default)]
pub(super) struct Others {
    /// Their logs, each with the directory that holds it.
    pub(super) logs: Vec<(Box<dyn StoppedLog>, PathBuf)>,
    /// The result for each state directory of any survivor, so that it is read once.
    verified: BTreeMap<PathBuf, StateDamage>,
}

/// One survivor's replica, whose log is intact.
pub(super) struct Replica<'a> {
    host: ReplicaId,
    pub(super) inspection: &'a mut dyn StoppedLog,
    pub(super) recovered: Recovered,
    pub(super) state: StoredState,
    has_state: bool,
    damage: StateDamage,
}

/// The first bytes of another survivor's file, which make a damaged one match its checksum.
pub(super) struct Repair {
    pub(super) damaged: PathBuf,
    source: PathBuf,
    bytes: u64,
}

pub(super) struct Merged<'a> {
    /// The replica whose state is used, with the later values and votes of the others.
    pub(super) base: Replica<'a>,
    pub(super) hosts: Vec<ReplicaId>,
    pub(super) repairs: Vec<Repair>,
    /// The damage that was found, and what becomes of it.
    pub(super) damage: Vec<String>,
}

pub(super) fn merge<'a>(
    first: &'a mut dyn StoppedLog,
    first_home: &Path,
    others: &'a mut Others,
    group: GroupId,
) -> Result<Option<Merged<'a>>, StorageError> {
    let mut replicas = read_replicas(first, first_home, others, group)?;
    let Some((index, repairs)) = choose_state(&mut replicas) else { return Ok(None) };
    let mut base = replicas.remove(index);

    let kept = |what| format!("{what}, and no survivor has an intact copy");
    let mut damage = Vec::from_iter(base.damage.whole.clone().map(kept));
    for (path, _) in &base.damage.files {
        let what = describe_file(path);
        damage.push(match repairs.iter().find(|repair| repair.damaged == *path) {
            Some(repair) => format!("{what}; {} repairs it", repair.source.display()),
            None => kept(what),
        });
    }

    let mut hosts = vec![base.host];
    let mut reached = known_prefix(&base.recovered);
    replicas.sort_by_key(|other| known_prefix(&other.recovered));
    for mut other in replicas {
        damage.extend(other.damage.descriptions().map(|what| format!("{what}; it is not used")));
        let prefix = known_prefix(&other.recovered);
        if other.load_committed_above(reached)? {
            reached = reached.max(prefix);
            hosts.push(other.host);
            add_votes(&mut base.recovered, other.recovered);
        } else {
            let host = other.host;
            damage.push(format!(
                "the writes after {reached}, up to {prefix}, are lost with the state of {host}"
            ));
        }
    }
    hosts.sort_unstable();
    hosts.dedup();
    Ok(Some(Merged { base, hosts, repairs, damage }))
}

/// Sorts the replicas, best first. Returns the one whose state is used, and the repairs of its files.
fn choose_state(replicas: &mut [Replica<'_>]) -> Option<(usize, Vec<Repair>)> {
    replicas.sort_by_key(|Replica { has_state, damage, recovered, .. }| {
        (*has_state, damage.whole.is_none(), known_prefix(recovered), damage.files.is_empty())
    });
    replicas.reverse();
    let best = replicas.first().filter(|best| best.has_state)?;

    let repairs_of = |replica: &Replica<'_>| -> Vec<_> {
        let others = || replicas.iter().filter(|other| !core::ptr::addr_eq(*other, replica));
        let repair = |(path, prefix): &(PathBuf, Prefix)| {
            others().find_map(|other| other.repair_for(path, *prefix))
        };
        replica.damage.files.iter().filter_map(repair).collect()
    };
    let complete = replicas.iter().enumerate().find_map(|(index, replica)| {
        let is_usable = replica.has_state
            && replica.damage.whole.is_none()
            && best.has_values_above(known_prefix(&replica.recovered));
        let repairs = is_usable.then(|| repairs_of(replica))?;
        (repairs.len() == replica.damage.files.len()).then_some((index, repairs))
    });
    complete.or_else(|| Some((0, repairs_of(best))))
}

fn read_replicas<'a>(
    first: &'a mut dyn StoppedLog,
    first_home: &Path,
    others: &'a mut Others,
    group: GroupId,
) -> Result<Vec<Replica<'a>>, StorageError> {
    let mut replicas = Vec::new();
    let mut logs = vec![(first, first_home)];
    for (log, home) in &mut others.logs {
        let log: &'a mut dyn StoppedLog = log.as_mut();
        logs.push((log, home.as_path()));
    }

    for (inspection, home) in logs {
        inspection.turn_to(GROUP_ZERO);
        let host = inspection.format().replica;
        if !inspection.turn_to(group) {
            continue;
        }

        let recovered = inspection.recovered()?;
        let is_empty_joiner = known_prefix(&recovered) == Slot::ZERO
            && recovered.format.membership.epoch() > Epoch::FIRST;
        if is_empty_joiner || !missing(&recovered).is_empty() {
            continue;
        }

        let state = StoredState::find(home, inspection, &recovered);
        let mut damage = StateDamage::default();
        let has_state = match &state {
            StoredState::Managed(dir) => {
                let verified = others.verified.entry(dir.clone());
                damage = verified.or_insert_with(|| StateDamage::of(&state)).clone();
                true
            }
            StoredState::WithLog => true,
            StoredState::Unmanaged => home == first_home,
            StoredState::Unusable(_) => false,
        };
        replicas.push(Replica { host, inspection, recovered, state, has_state, damage });
    }
    Ok(replicas)
}

impl Replica<'_> {
    /// Tries its file of the same name, and those that were recorded with the same prefix.
    fn repair_for(&self, damaged: &Path, prefix: Prefix) -> Option<Repair> {
        let (StoredState::Managed(dir) | StoredState::Unusable(dir)) = &self.state else {
            return None;
        };
        let equal = Checksums::read(dir).0.into_iter().filter(|(_, recorded)| *recorded == prefix);
        let mut sources = [dir.join(damaged.file_name()?)]
            .into_iter()
            .chain(equal.map(|(name, _)| dir.join(name)));

        sources.find_map(|source| {
            let bytes = prefix.repaired_by(damaged, &source)?;
            Some(Repair { damaged: damaged.to_owned(), source, bytes })
        })
    }

    /// Returns whether its log has every committed value above `slot`. Under a snapshot that it has
    /// yet to install, the log may hold votes that were never chosen (rule N3).
    fn has_values_above(&self, slot: Slot) -> bool {
        let prefix = known_prefix(&self.recovered);
        let Recovered { trimmed, committed, lost, .. } = &self.recovered;
        let has_gap = lost.iter().any(|lost| (slot.next()..=prefix).contains(lost));
        prefix <= slot || *trimmed <= slot && *committed == prefix && !has_gap
    }

    /// Adds its committed values above `slot` to its chosen ones. Returns false if it lacks some.
    fn load_committed_above(&mut self, mut slot: Slot) -> Result<bool, StorageError> {
        if !self.has_values_above(slot) {
            return Ok(false);
        }

        let group = self.recovered.format.group;
        let through = known_prefix(&self.recovered);
        while slot < through {
            let range = LoadRange { group, from: slot.next(), through, bytes_max: LOAD_BYTES_MAX };
            let values = self.inspection.load(range)?.values;
            if values.is_empty() {
                return Ok(false);
            }

            for value in values {
                slot = slot.next();
                self.recovered.chosen.push((slot, value));
            }
        }
        Ok(true)
    }
}

impl Repair {
    /// Durably writes the repaired file into the state directory `dir`.
    pub(super) fn apply(&self, dir: &Path) -> io::Result<()> {
        let path = dir.join(self.damaged.file_name().expect("a recorded file has a name"));
        let file = private::create_env_file(&path)?;
        let length = fs::metadata(&self.damaged).map_or(0, |metadata| metadata.len());

        for (source, range) in [(&self.source, 0..self.bytes), (&self.damaged, self.bytes..length)]
        {
            for_each_piece(source, range, |offset, piece| file.write_all_at(piece, offset))?;
        }
        file.sync_all()?;
        fs::sync_dir(dir)
    }
}

fn add_votes(recovered: &mut Recovered, other: Recovered) {
    recovered.chosen.extend(other.chosen);
    recovered.votes.extend(other.votes);
    // `salvage` keeps the last vote that it finds for a slot.
    recovered.votes.sort_by_key(|vote| (vote.slot, vote.ballot));
}

#[cfg(test)]
mod tests {
    use paxos_core::ballot::Ballot;
    use paxos_core::bootstrap::{SalvageReason, salvage};
    use paxos_core::ids::{ClusterId, Incarnation};
    use paxos_core::port::RecoveredVote;
    use paxos_core::value::Value;

    use super::super::layout::founder_format;
    use super::*;

    #[test]
    fn vote_with_the_highest_ballot_of_any_survivor_is_kept() {
        let replica = ReplicaId::new(1);
        let ballot = |round| Ballot::new(round, replica);
        let survivor = |committed, votes: &[(u64, u64)]| {
            let format = founder_format(ClusterId::new(1), GROUP_ZERO, replica);
            let vote = |&(slot, round)| RecoveredVote {
                slot: Slot::new(slot),
                ballot: ballot(round),
                value: Value::Noop,
            };
            Recovered {
                committed: Slot::new(committed),
                votes: votes.iter().map(vote).collect(),
                ..Recovered::formatted(format, Incarnation::first(0))
            }
        };

        let mut recovered = survivor(5, &[(6, 3), (7, 1)]);
        add_votes(&mut recovered, survivor(4, &[(5, 2), (6, 2), (7, 2), (8, 2)]));
        let kept: Vec<_> = salvage(&recovered).iter().map(|kept| kept.grounds).collect();
        assert_eq!(kept, [3, 2, 2].map(|round| SalvageReason::Accepted(ballot(round))));
    }
}
