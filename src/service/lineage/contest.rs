//! Decides, without I/O, when a recovered cluster begins and ends its lasting refusal. Rule J17.
//!
//! # Invariants
//!
//! - Silence ends no such refusal. Only an explicit order does, or the reports of the stopped nodes.

use crate::service::lineage::verdict::Verdict;
use crate::service::protocol::description::Description;
use crate::service::protocol::orders::Order;

/// Makes a verdict stricter if earlier meetings show that the order of `own` does not stop the cluster
/// of `node`. `is_overdue` says whether that cluster has had the time to stop.
pub(crate) fn with_earlier_meetings(
    verdict: Verdict,
    own: &Description,
    node: &Description,
    is_overdue: impl FnOnce() -> bool,
) -> Verdict {
    let Some((view, theirs)) = own.view().zip(node.view()) else { return verdict };
    let is_refusing = node.profile.as_ref().is_some_and(|profile| profile.contested_by.is_some());
    let is_implied = own.order_for(theirs.cluster).is_some_and(|order| !order.is_explicit);
    if verdict != Verdict::Continue || !view.is_leader() || !is_implied || is_refusing {
        return verdict;
    }

    // A refusal continues while that cluster is without a leader.
    let contest = own.profile.as_ref().and_then(|profile| profile.contested_by.as_ref());
    let continues = contest.is_some_and(|rival| rival.cluster == theirs.cluster);
    let refuses = if theirs.is_leader() { is_overdue() } else { continues };
    if refuses { Verdict::Refuse } else { verdict }
}

/// Returns the recovery by which `own` replaces the cluster of `node`, unless each names the other.
///
/// A restore records nothing, because stopping or emptying the old nodes must complete it.
fn recovery_of<'a>(own: &'a Description, node: &Description) -> Option<&'a Order> {
    let order = own.order_for(node.cluster()?)?;
    let is_mutual = node.order_for(own.cluster()?).is_some();
    (!order.is_restore() && !order.is_explicit && !is_mutual).then_some(order)
}

/// Returns the new record of a recovery, if `node` shows that the old cluster leads.
pub(crate) fn order_after_meeting(
    own: &Description,
    node: &Description,
    address: &str,
    verdict: Verdict,
) -> Option<Order> {
    let order = recovery_of(own, node)?;
    let begins =
        verdict == Verdict::Refuse && node.view()?.is_leader() && order.open_contest().is_none();
    let leader = node.profile.as_ref().and_then(|profile| profile.incarnation);
    begins.then(|| order.contested(address, leader))
}

/// Returns the new record of a recovery, if `node` reports that it has stopped without a write.
pub(crate) fn order_after_stop(own: &Description, node: &Description) -> Option<Order> {
    let profile = node.profile.as_ref()?;
    let links = profile.stopped_idle.clone()?;
    Some(recovery_of(own, node)?.with_idle_member(profile.incarnation?, links))
}
