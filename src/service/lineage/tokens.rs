//! Keeps fencing tokens rising through restores and recoveries, after which ballots start over.
//! Rule B12.

use core::time::Duration;

use paxos_core::ids::GroupId;
use paxos_env::time;
use tokio::time::sleep;

use crate::base::floor::{ROUND_FLOOR_MIN, next_round_floor};
use crate::low_level::node::access::NodeAccess;
use crate::runtime::mailbox::Control;
use crate::runtime::status::Leadership;
use crate::service::protocol::profile::wall_millis;
use crate::service::state::State;

const RAISE_PAUSE: Duration = Duration::from_millis(20);

/// Waits until this node leads with too low a round for a token, and returns the round to exceed.
/// Cancel safe.
pub(crate) async fn outdated(state: &State, group: GroupId, leadership: Leadership) -> u64 {
    let Leadership::Leads(ballot) = leadership else { return core::future::pending().await };
    let mut lineage = state.discovery.lineage.subscribe();
    loop {
        let floor = lineage.borrow_and_update().round_floor;
        if ballot.round() < ROUND_FLOOR_MIN && is_successor(state, group) {
            return next_round_floor(floor, wall_millis(time::system_now()));
        }
        if ballot.round() < floor {
            return floor;
        }
        lineage.changed().await.expect("`state` holds the sender");
    }
}

fn is_successor(state: &State, group: GroupId) -> bool {
    let retired = state.groups.get().map(|groups| groups.catalog().retired_ids());
    retired.iter().flatten().any(|(_, successor)| *successor == Some(group))
}

/// Asks a leader to campaign again above `floor`, and gives it a moment.
pub(crate) async fn raise(node: &NodeAccess, floor: u64) {
    node.request(Control::RaiseRound(floor));
    sleep(RAISE_PAUSE).await;
}

/// Lets this cluster's tokens overtake those of one that served in its place, with the floor `other`.
pub(super) async fn raise_floor(state: &State, other: u64) {
    let now = wall_millis(time::system_now());
    let raising = state.discovery.lineage.update(move |lineage| lineage.raise_floor(other, now));
    if let Err(error) = raising.await {
        tracing::error!(%error, "cannot raise the fencing tokens above another cluster's");
    }
}
