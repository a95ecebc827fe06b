//! Statistics of one or more runs, which show that the faults really happened.
//!
//! A simulation that never lost a message proves little, so [`Totals`] also reports the counts that
//! should not be zero.

pub(super) mod diagram;
pub(super) mod marks;
pub(super) mod trace;

use core::fmt;
use std::collections::BTreeMap;

use self::marks::{Mark, Marks};
use crate::output::Counters;
use crate::sim::env::kind::Kind;
use crate::sim::fault::FaultKind;

/// Counts summed over one or more runs.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[doc(hidden)]
pub struct Totals {
    /// Seeds run.
    pub seeds: u64,
    /// Events in all runs.
    pub events: u64,
    /// Commands created by clients.
    pub commands: u64,
    /// Commands proposed before the faults ended.
    pub commands_under_faults: u64,
    /// Commands known to be in the log.
    pub committed: u64,
    /// Commands known not to be in the log.
    pub rejected: u64,
    /// Commands whose outcome the client never learned.
    pub unknown: u64,
    /// Elections won.
    pub elections: u64,
    /// Process crashes.
    pub crashes: u64,
    /// Process pauses.
    pub pauses: u64,
    /// Network partitions.
    pub partitions: u64,
    /// Crashes with writes that were not durable yet.
    pub torn_tails: u64,
    /// Values that a new leader adopted.
    pub values_adopted: u64,
    /// Slots that a new leader filled with no-ops.
    pub gaps_filled: u64,
    /// Retransmitted Accepts.
    pub retransmissions: u64,
    /// Proposals that were not sent to a peer immediately.
    pub held_back: u64,
    /// Values learned by Fetch.
    pub values_fetched: u64,
    /// Reads of the log.
    pub loads: u64,
    /// Reads that a bare leader accepted.
    pub reads: u64,
    /// Those of [`Totals::reads`] that got a read index.
    pub reads_ready: u64,
    /// Those of [`Totals::reads`] that were abandoned.
    pub reads_lost: u64,
    /// Quorum reads that a bare replica accepted.
    pub quorum_reads: u64,
    /// Those of [`Totals::quorum_reads`] that got a read index.
    pub quorum_reads_ready: u64,
    /// Those of [`Totals::quorum_reads`] that were abandoned.
    pub quorum_reads_lost: u64,
    /// Trims of a log.
    pub trims: u64,
    /// Snapshots that became durable.
    pub snapshots: u64,
    /// Starts that fell back to an older snapshot than the newest durable one.
    pub older_snapshots: u64,
    /// Snapshots installed.
    pub installs: u64,
    /// Membership changes that leaders proposed on request.
    pub changes: u64,
    /// Replicas that halted because they were removed.
    pub removals: u64,
    /// Clusters that cannot make progress because a replica was lost just as a membership change
    /// made it necessary.
    pub stranded: u64,
    /// Triggered faults that fired.
    pub ambushes_sprung: u64,
    /// Directories wiped.
    pub wipes: u64,
    /// Replicas that halted because a peer refused their incarnation.
    pub refusals: u64,
    /// Faults injected, by kind.
    pub faults: [u64; FaultKind::ALL.len()],
    /// Disk faults injected.
    pub disk_faults: u64,
    /// Storage failures that stopped a process or prevented its start.
    pub storage_failures: u64,
    /// Storage failures that were permanent.
    pub damage_named: u64,
    /// Starts on a log with lost records that peers must repair.
    pub damage_borne: u64,
    /// Replicas kept down because their disk faked an fsync.
    pub left_off: u64,
    /// Whether whole nodes ran, which hides some marks.
    pub of_hosts: bool,
    /// Coverage marks, all of which a long run must hit.
    pub marks: Marks,
    /// Requests to whole nodes by the name of their outcome. Empty for bare replicas.
    pub endings: BTreeMap<&'static str, u64>,
    /// Coverage marks of whole nodes, by name. Empty for bare replicas.
    pub met: BTreeMap<&'static str, u64>,
    /// Messages delivered.
    pub delivered: u64,
    /// Messages lost, by kind.
    pub lost: [u64; Kind::ALL.len()],
    /// Messages delivered twice, by kind.
    pub repeated: [u64; Kind::ALL.len()],
}

impl Totals {
    /// Number of seeds from which a run counts as long and must hit every mark.
    pub const LONG_RUN: u64 = 20_000;

    /// Adds an incarnation's counters.
    pub(crate) fn count(&mut self, counters: &Counters) {
        self.elections += counters.elections_won;
        self.values_adopted += counters.values_adopted;
        self.gaps_filled += counters.gaps_filled;
        self.retransmissions += counters.retransmissions;
        self.held_back += counters.proposals_held_back;
        self.values_fetched += counters.values_fetched;
    }

    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.events += other.events;
        self.of_hosts |= other.of_hosts;
        self.marks.add(&other.marks);
        self.commands += other.commands;
        self.commands_under_faults += other.commands_under_faults;
        self.committed += other.committed;
        self.rejected += other.rejected;
        self.unknown += other.unknown;
        self.elections += other.elections;
        self.crashes += other.crashes;
        self.pauses += other.pauses;
        self.partitions += other.partitions;

        self.torn_tails += other.torn_tails;
        self.values_adopted += other.values_adopted;
        self.gaps_filled += other.gaps_filled;
        self.retransmissions += other.retransmissions;
        self.held_back += other.held_back;
        self.values_fetched += other.values_fetched;
        self.loads += other.loads;
        self.reads += other.reads;
        self.reads_ready += other.reads_ready;

        self.reads_lost += other.reads_lost;
        self.quorum_reads += other.quorum_reads;
        self.quorum_reads_ready += other.quorum_reads_ready;
        self.quorum_reads_lost += other.quorum_reads_lost;
        self.trims += other.trims;
        self.snapshots += other.snapshots;
        self.older_snapshots += other.older_snapshots;
        self.installs += other.installs;
        self.changes += other.changes;

        self.removals += other.removals;
        self.stranded += other.stranded;
        self.ambushes_sprung += other.ambushes_sprung;
        self.wipes += other.wipes;
        self.refusals += other.refusals;
        self.disk_faults += other.disk_faults;
        self.storage_failures += other.storage_failures;
        self.damage_named += other.damage_named;
        self.damage_borne += other.damage_borne;
        self.left_off += other.left_off;
        self.delivered += other.delivered;

        for kind in FaultKind::ALL {
            self.faults[kind.index()] += other.faults[kind.index()];
        }
        for (name, count) in &other.endings {
            *self.endings.entry(name).or_default() += count;
        }
        for (name, count) in &other.met {
            *self.met.entry(name).or_default() += count;
        }

        for kind in Kind::ALL {
            self.lost[kind.index()] += other.lost[kind.index()];
            self.repeated[kind.index()] += other.repeated[kind.index()];
        }
    }

    fn rows(&self) -> [(&'static str, u64); 40] {
        [
            ("seeds", self.seeds),
            ("events", self.events),
            ("commands", self.commands),
            ("commands under faults", self.commands_under_faults),
            ("committed", self.committed),
            ("rejected", self.rejected),
            ("unknown", self.unknown),
            ("elections", self.elections),
            ("crashes", self.crashes),
            ("pauses", self.pauses),
            ("partitions", self.partitions),
            ("torn tails", self.torn_tails),
            ("adopted values", self.values_adopted),
            ("filled gaps", self.gaps_filled),
            ("retransmissions", self.retransmissions),
            ("proposals held back", self.held_back),
            ("fetched values", self.values_fetched),
            ("loads", self.loads),
            ("reads", self.reads),
            ("read points named", self.reads_ready),
            ("reads lost", self.reads_lost),
            ("quorum reads", self.quorum_reads),
            ("quorum read points named", self.quorum_reads_ready),
            ("quorum reads lost", self.quorum_reads_lost),
            ("trims", self.trims),
            ("snapshots", self.snapshots),
            ("starts from an older snapshot", self.older_snapshots),
            ("installs", self.installs),
            ("changes", self.changes),
            ("removals", self.removals),
            ("clusters stranded", self.stranded),
            ("ambushes sprung", self.ambushes_sprung),
            ("disks wiped", self.wipes),
            ("refusals", self.refusals),
            ("disk faults", self.disk_faults),
            ("storage failures", self.storage_failures),
            ("damage named", self.damage_named),
            ("damage borne", self.damage_borne),
            ("left off", self.left_off),
            ("messages delivered", self.delivered),
        ]
    }

    /// Returns the events that never happened although a run of all profiles requires them: every
    /// fault and, in a long run, every mark.
    pub fn missing(&self) -> Vec<String> {
        if self.seeds >= Self::LONG_RUN { self.unmet() } else { self.unmet_faults() }
    }

    /// Returns the faults and marks that never happened, whatever the length of the run.
    pub fn unmet(&self) -> Vec<String> {
        let is_seen = |mark: &Mark| !(self.of_hosts && mark.is_of_bare_replicas());
        let marks = self.marks.missing().filter(is_seen).map(Mark::words);
        let met = self.met.iter().filter(|met| *met.1 == 0).map(|met| *met.0);
        self.unmet_faults().into_iter().chain(marks.chain(met).map(str::to_owned)).collect()
    }

    fn unmet_faults(&self) -> Vec<String> {
        // In-memory disks are never corrupted, and falling back to an older snapshot is rare.
        let older = "starts from an older snapshot";
        let seldom = ["damage named", "damage borne", "left off", "clusters stranded", older];
        let is_of_logs = |name| seldom.contains(&name);
        let rows = self.rows().into_iter().filter(|row| row.1 == 0 && !is_of_logs(row.0));

        // Whole nodes trim and change membership internally, and their reads are checked through
        // client replies.
        let hosted = !self.endings.is_empty();
        let of_bare =
            |name: &str| ["trims", "changes", "removals"].contains(&name) || name.contains("read");
        let rows = rows.filter(|row| !(hosted && of_bare(row.0)));
        let mut missing: Vec<String> = rows.map(|row| row.0.to_owned()).collect();
        let endings = self.endings.iter().filter(|ending| *ending.1 == 0);
        missing.extend(endings.map(|(name, _)| format!("requests that end as {name}")));

        // With whole nodes, voters and observers swap roles but no member is removed.
        for kind in Kind::ALL.into_iter().filter(|kind| !hosted || *kind != Kind::Removed) {
            if self.lost[kind.index()] == 0 {
                missing.push(format!("{kind} lost"));
            }
            if self.repeated[kind.index()] == 0 {
                missing.push(format!("{kind} repeated"));
            }
        }

        let kinds = FaultKind::ALL.into_iter();
        let kinds = kinds.filter(|kind| !hosted || *kind != FaultKind::Change);
        let absent = kinds.filter(|kind| self.faults[kind.index()] == 0);
        missing.extend(absent.map(|kind| format!("fault {kind}")));
        missing
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, count) in self.rows() {
            writeln!(f, "{name:>24} {count:>12}")?;
        }
        for kind in FaultKind::ALL {
            let name = format!("fault {kind}");
            writeln!(f, "{name:>24} {:>12}", self.faults[kind.index()])?;
        }

        for (name, count) in &self.endings {
            writeln!(f, "{name:>24} {count:>12}")?;
        }
        for (name, count) in &self.met {
            writeln!(f, "{name:>52} {count:>12}")?;
        }

        for kind in Kind::ALL {
            let lost = self.lost[kind.index()];
            let repeated = self.repeated[kind.index()];
            let name = format!("{kind} lost, repeated");
            writeln!(f, "{name:>24} {lost:>12} {repeated:>12}")?;
        }
        self.marks.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_total_is_missing_and_totals_add_up() {
        let mut totals = Totals { crashes: 2, ..Totals::default() };
        totals.lost[Kind::Fetch.index()] = 3;

        let other = totals.clone();
        totals.add(&other);
        assert_eq!((totals.crashes, totals.lost[Kind::Fetch.index()]), (4, 6));

        let missing = totals.missing();
        assert!(missing.contains(&"torn tails".to_owned()));
        assert!(missing.contains(&"Fetch repeated".to_owned()));
        assert!(!missing.contains(&"crashes".to_owned()));
        assert!(!missing.contains(&"Fetch lost".to_owned()));
    }

    #[test]
    fn only_long_runs_require_every_mark() {
        let mark = Mark::PrefixRepaired.words().to_owned();
        let mut totals = Totals { seeds: Totals::LONG_RUN - 1, ..Totals::default() };
        assert!(totals.unmet().contains(&mark) && !totals.missing().contains(&mark));
        totals.seeds += 1;
        assert!(totals.missing().contains(&mark));
        totals.marks.hit(Mark::PrefixRepaired);
        assert!(!totals.missing().contains(&mark));
    }
}
