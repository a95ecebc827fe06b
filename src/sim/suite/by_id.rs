//! The required suite for a transport that is made from an id alone.
//!
//! The caller promises only replicas 1 and 2, and one restart of 2. Its transport may need
//! `set_members`, or be unable to use members without addresses. So the suite tries which setups
//! link, and a setup that does not is no violation.

use core::panic::AssertUnwindSafe;
use core::time::Duration;

use futures::FutureExt as _;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;
use paxos_core::port::Transport;
use tokio::time::timeout;

use super::links::{LINKS_ADDED, LINKS_MEMBERS};
use super::network::Network;
use super::{PATIENCE, QUIET, Report, id};

/// How long an optional setup may take to link.
const SETUP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn members(count: usize) -> Vec<Member> {
    (0..count).map(id).map(Member::new).collect()
}

/// Runs the suite. Also returns whether the transport links only after `set_members`.
pub(super) async fn run<T: Transport>(
    make: &mut impl AsyncFnMut(ReplicaId) -> T,
) -> (Report, bool) {
    let mut needs_members = true;
    if let Some(mut network) = try_setup(make, 2, false, PATIENCE).await {
        needs_members = false;
        network.check_basics(make).await;
        network.stop_all().await;
    }

    let limit = if needs_members { PATIENCE } else { SETUP_TIMEOUT };
    for (count, sets_members) in [(3, true), (3, false), (2, true), (2, false)] {
        if (sets_members || !needs_members)
            && let Some(network) = try_setup(make, count, sets_members, limit).await
        {
            return (check(network, make, needs_members).await, needs_members);
        }
    }
    if needs_members {
        // Nothing linked. This run names the cause.
        let network = setup(make, false).await;
        return (check(network, make, false).await, false);
    }

    let mut report = Report::default();
    report.skip("all but small frames and one restart: `make` gave no further transports");
    (report, false)
}

async fn setup<T: Transport>(
    make: &mut impl AsyncFnMut(ReplicaId) -> T,
    sets_members: bool,
) -> Network<T> {
    let mut network = Network::new(members(2), sets_members);
    network.start_all(vec![make(id(0)).await, make(id(1)).await]);
    network
}

/// Starts `count` replicas. Returns `None` if that panics, is refused or gives too few links.
async fn try_setup<T: Transport>(
    make: &mut impl AsyncFnMut(ReplicaId) -> T,
    count: usize,
    sets_members: bool,
    limit: Duration,
) -> Option<Network<T>> {
    let mut network = Network::new(members(count), sets_members);
    let attempt = async {
        let mut transports = Vec::new();
        for index in 0..count {
            let transport = timeout(limit, make(id(index))).await.ok()?;
            if sets_members {
                transport.admits(&network.members).ok()?;
            }
            transports.push(transport);
        }
        network.start_all(transports);
        network.links_within(limit).await.then_some(())?;
        // A transport may report links, and yet carry frames only between members.
        (sets_members || network.carries_within(limit).await).then_some(())
    };
    if let Ok(Some(())) = AssertUnwindSafe(attempt).catch_unwind().await {
        return Some(network);
    }
    network.stop_all().await;
    // Lets the tasks of transports that were only dropped close their sockets.
    tokio::time::sleep(QUIET).await;
    None
}

async fn check<T: Transport>(
    mut network: Network<T>,
    make: &mut impl AsyncFnMut(ReplicaId) -> T,
    needs_members: bool,
) -> Report {
    let has_three = network.members.len() == 3;
    network.check_basics(make).await;
    network.check_fixed_members(make).await;

    if network.sets_members {
        let removed = network.remove_last();
        if needs_members || network.wait(QUIET, network.is_unlinked(removed.id)).await {
            network.check_removed(&removed, make).await;
        } else {
            network.report.skip("removals: the transport seems to ignore `set_members`");
        }
    } else {
        network.report.skip("`set_members`: the transport needs addresses or keys");
    }
    network.stop_all().await;

    if !has_three {
        network.report.skip("more than two replicas: replica 3 could not be made, or did not link");
    } else if needs_members {
        let mut growing = setup(make, true).await;
        growing.exchange(LINKS_MEMBERS).await;
        growing.model.is_disturbed = true;
        growing.change_members(members(3));
        growing.start(id(2), make(id(2)).await);
        growing.exchange(LINKS_ADDED).await;
        growing.stop_all().await;
    }
    network.report.skip("new ids, addresses and keys: run `suite::transport_adapter`");
    network.report
}
