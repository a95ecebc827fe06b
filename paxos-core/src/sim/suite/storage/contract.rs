//! The clauses of each rule, with the case that checks each.

use super::harness::MakeTestbed;
use super::{Checked, Outcome, Rule, cases, faults, groups, images, ordered, stores, workload};

pub(super) const NO_GROUPS: Checked = Checked::Lacks("Storage::create_groups");
pub(super) const NO_RETIREMENT: Checked =
    Checked::Lacks("Storage::create_groups and retire_groups");
pub(super) const NO_SNAPSHOTS: Checked = Checked::Lacks("Storage::snapshots");
pub(super) const NO_POWER_CUTS: Checked = Checked::Lacks("Testbed::cut_power_after");
pub(super) const NO_FAILURES: Checked = Checked::Lacks("Testbed::fail_once");
pub(super) const NO_FILL: Checked = Checked::Lacks("Testbed::fill");
pub(super) const NO_DAMAGE: Checked = Checked::Lacks("Testbed::damage");

pub(super) type Case = fn(MakeTestbed<'_>) -> Outcome;

const SCAN: &str =
    "OrderedStore::scan returns the first `limit` entries with from <= key < to, in bytewise order";

/// The case of a clause that the suite cannot observe.
const REVIEW: Case = |_| Ok(Checked::Lacks("a review"));

pub(super) fn clauses(rule: Rule) -> &'static [(&'static str, Case)] {
    match rule {
        Rule::Lives => &[
            ("recover durably starts a new incarnation", cases::incarnations),
            ("the incarnation follows from the last one and the nonce", workload::nonces),
            ("calls work on any thread, and block only as `blocking` says", REVIEW),
            ("a waiting call fails once the flags of watch_shutdown are set", REVIEW),
        ],
        Rule::Proofs => &[("persist returns the proofs in batch order", cases::proofs)],
        Rule::Memory => &[
            (SCAN, ordered::scans),
            ("OrderedStore::write makes all changes or none", ordered::atomicity),
            ("OrderedStore::write durably makes every change, and no other", ordered::writes),
            ("recover returns every write that has a proof", cases::memory),
            ("recover returns the highest ballot, prefixes and clock", workload::maxima),
            ("create_groups durably adds empty groups", groups::creation),
            ("create_groups adds all groups or none, and none that exists", groups::duplicates),
            ("retire_groups durably retires ids and deletes their data", groups::retirement),
            ("a group returns empty, and only with a higher replica id", groups::returns),
            ("each group keeps its own log and snapshots", workload::random),
            ("unreadable data is reported, never omitted or altered", faults::damaged_log),
        ],
        Rule::Loads => &[("load returns the chosen value, or else the last vote", cases::loads)],
        Rule::Trims => &[
            ("trimmed slots are omitted, and everything else stays", cases::trims),
            ("log_bytes lists committed slots with ascending totals", groups::log_bytes),
            ("groups_to_trim names the groups that can free the log", groups::groups_to_trim),
            ("deleted data frees its space, and headroom and free_bytes are accurate", REVIEW),
        ],
        Rule::Power => &[
            ("a group's writes survive in order", cases::power),
            ("the batches of one call survive in order in each group", faults::torn_call),
            ("groups and snapshots change atomically and durably", faults::power_in_changes),
        ],
        Rule::Failure => &[
            ("persist returns no proof after an error", cases::failure),
            ("after an error, every call fails with Poisoned", faults::poison),
            ("everything that recover returns is durable", faults::page_cache),
            ("a failed change of groups or snapshots is reported", faults::failure_in_changes),
        ],
        Rule::Refusal => &[
            ("recover fails with Refused if a refusal was written", cases::refusal),
            ("a refusal in any group is permanent", groups::refusal),
        ],
        Rule::Sizes => &[
            ("one call may carry many batches", cases::sizes),
            ("values, memberships and numbers are kept up to their limits", workload::limits),
            ("a storage holds many groups", groups::many),
        ],
        Rule::Space => &[
            ("room reports a full disk while in-flight writes still fit", cases::space),
            ("room changes only during persist, and a full disk can be trimmed", faults::full_disk),
        ],
        Rule::Snapshots => &[
            ("a finished snapshot is durable, and no other is listed", images::snapshots),
            ("snapshots are listed oldest first, one per slot", stores::listing),
            ("remove_below spares the newest snapshot and open readers", stores::removal),
            ("a group has one writer of each kind, and a new one replaces it", stores::writers),
            ("a wrong image is refused and discarded, and affects nothing else", stores::errors),
            ("receive keeps only bytes of the same image", stores::resumption),
            ("unfinished names the partly received image until it is obsolete", stores::unfinished),
            ("save_note durably replaces the group's note", stores::notes),
            ("a shallow snapshot replaces earlier ones, and cannot be opened", stores::shallow),
            ("a damaged image is reported or replaced by an older one", faults::damaged_image),
            ("read_at reads any range of an image of any size", stores::reads),
        ],
    }
}
