//! Decides, without I/O, whether a node accepts `paxosctl supersede`.

use paxos_core::ids::ClusterId;

use crate::service::protocol::description::{Description, View};
use crate::service::protocol::orders::{Lineage, Order};

/// Checks and adds orders that `own` replaces `clusters`, whose known nodes are `rivals`. Returns
/// the clusters that this node knows nothing of. After an error, discard the lineage.
pub(crate) fn add(
    lineage: &mut Lineage,
    own: ClusterId,
    clusters: &[ClusterId],
    rivals: &[Description],
    is_unstarted: bool,
) -> Result<Vec<ClusterId>, String> {
    let mut unknown = Vec::new();
    for &cluster in clusters {
        let rival = rivals.iter().find(|node| node.cluster() == Some(cluster));
        if cluster == own {
            return Err(format!("{own} is this node's own cluster; name the one to give up"));
        }
        if lineage.superseded_by == Some(cluster)
            || rival.is_some_and(|node| node.announced_order_for(own).is_some())
        {
            return Err(format!(
                "cluster {cluster} already holds an order to replace this one. Stop its nodes; or \
                 give this data a new id with `paxosctl recover`, and repeat this command"
            ));
        }

        let sightings = lineage.seen.iter().filter(|sighting| sighting.cluster == cluster);
        let members = rival.and_then(Description::view).into_iter().flat_map(View::addresses);
        let mut addresses: Vec<_> =
            sightings.map(|sighting| &sighting.address).chain(members).cloned().collect();
        let contest = lineage.order_for(cluster).and_then(Order::open_contest);
        addresses.extend(contest.cloned());
        let ends_wait = is_unstarted && lineage.order_for(cluster).is_some();
        if addresses.is_empty() && !ends_wait {
            unknown.push(cluster);
        }
        lineage.add(Order::explicit(cluster, addresses));
    }

    // Any explicit order lets a restored node start without a majority, but a mistyped one must not.
    let is_waiting_restore = is_unstarted && lineage.contents.is_some();
    if let Some(cluster) = unknown.first().filter(|_| is_waiting_restore) {
        return Err(format!(
            "this restored node knows no cluster {cluster}; if it waits, `paxosctl health` prints \
             the command"
        ));
    }
    Ok(unknown)
}
