//! Checks at each start that the members can dial this node, and records a new address (rule J13).

use core::future::pending;
use core::time::Duration;
use std::net::SocketAddr;
use std::sync::OnceLock;

use futures::future::join_all;
use paxos_core::membership::{Change, Member};
use paxos_transport_quic::Caller;
use tokio::time::{Instant, sleep};

use crate::base::problem::Problem;
use crate::service::control::{exchange, peers};
use crate::service::error::OperationError;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::membership::{Members, forward};
use crate::service::protocol::addresses::{Spelling, has_address};
use crate::service::protocol::description::View;
use crate::service::protocol::message::Request;
use crate::service::state::State;
use crate::settings::Settings;

const PROBLEM: &str = "address";
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A move that takes less time is not a problem.
const QUIET_FOR: Duration = Duration::from_secs(2);
/// A load balancer that picks one of three nodes at random passes them once in 6,500 times.
const BALANCER_PROBES: usize = 8;

/// Returns this node's address according to its settings, if the membership lacks it.
///
/// Without `advertise`, `listen` counts only if it can be dialled and nothing suggests that the
/// recorded address still leads here: a name may resolve to it, and one in `peers` may be a proxy.
pub(crate) fn moved_to(settings: &Settings, own: &Member) -> Option<String> {
    let listen = || {
        let listen: SocketAddr = settings.listen.as_ref()?.parse().ok()?;
        let can_be_dialled = !listen.ip().is_unspecified() && listen.port() != 0;
        let is_obsolete = own.addresses.iter().all(|known| known.parse::<SocketAddr>().is_ok())
            && !settings.peers.is_empty()
            && !settings.peers.iter().any(|peer| has_address(own, peer));
        (can_be_dialled && is_obsolete).then(|| listen.to_string())
    };
    let spell = |address| Spelling::of(settings).spell(address);
    let configured = settings.advertise.as_deref().map(spell).or_else(listen);
    configured.filter(|address| !has_address(own, address))
}

/// Waits until the membership has an address that leads to this node, and returns it. Cancel safe.
pub(crate) async fn confirm(
    members: &Members,
    running: &AnyReplica,
    settings: &Settings,
) -> String {
    let state = &members.state;
    let listed = OnceLock::new();
    // A node that needs a snapshot passes no barrier until the members can dial it.
    let announce_listed = async {
        let address = wait_for_listed_move(state, settings).await;
        state.discovery.known().new_address = Some(listed.get_or_init(|| address).clone());
        pending().await
    };

    tokio::select! {
        biased;
        address = wait_until_recorded(members, running, settings, &listed) => address,
        never = announce_listed => never,
    }
}

/// Waits until only `peers` names this node's new address, and returns it.
async fn wait_for_listed_move(state: &State, settings: &Settings) -> String {
    loop {
        sleep(QUIET_FOR).await;
        let Some(view) = state.view().filter(|_| settings.advertise.is_none()) else { continue };
        let Some(own) = view.own() else { continue };

        if let Location::New(address) = locate(state, settings, own).await
            && moved_to(settings, own).as_ref() != Some(&address)
        {
            return address;
        }
    }
}

/// `listed` gets this node's new address if only `peers` names it.
async fn wait_until_recorded(
    members: &Members,
    running: &AnyReplica,
    settings: &Settings,
    listed: &OnceLock<String>,
) -> String {
    let state = &members.state;
    let mut failing_since = None;
    loop {
        if let Some(own) = state.view().as_ref().and_then(View::own) {
            let listed = listed.get().filter(|address| !has_address(own, address));
            let new_address = listed.cloned().or_else(|| moved_to(settings, own));
            state.discovery.known().new_address = new_address;
        }

        // Until the barrier, the membership may be outdated.
        if running.barrier().await.is_ok() {
            match attempt(members, running, settings).await {
                Ok(Some(address)) => {
                    state.discovery.known().new_address = None;
                    state.problems.clear(PROBLEM);
                    return address;
                }
                Ok(None) => {}
                Err(_) if failing_since.get_or_insert_with(Instant::now).elapsed() < QUIET_FOR => {}
                Err(cause) => {
                    let remedy = "set `advertise` and `listen` to an address that the other \
                                  members can dial, and restart this node";
                    state.problems.report(Problem::unready(PROBLEM, cause, remedy));
                    sleep(QUIET_FOR).await;
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Returns the address if it is recorded and works, or `None` after asking to record it.
async fn attempt(
    members: &Members,
    node: &AnyReplica,
    settings: &Settings,
) -> Result<Option<String>, String> {
    let state = &members.state;
    let Some(view) = state.view() else { return Ok(None) };
    let Some(own) = view.own() else { return Ok(None) };
    let Some(recorded) = own.addresses.first() else { return Ok(None) };

    let address = match locate(state, settings, own).await {
        Location::Recorded(address) => return Ok(Some(address)),
        Location::New(address) => address,
        // Behind NAT, only others may be able to reach this node.
        Location::Unknown => match ask_members(members, &view, recorded).await {
            Ok(()) => return Ok(Some(recorded.clone())),
            Err(error) => earlier_address(state, &view)
                .await
                .ok_or_else(|| format!("the cluster knows this node as {recorded}, but {error}"))?,
        },
    };

    move_to(members, node, &view, own, &address)
        .await
        .map(|()| None)
        .map_err(|error| format!("cannot move from {recorded} to {address}: {error}"))
}

/// Has a member reach this node at `address`, and the leader record it.
pub(super) async fn move_to(
    members: &Members,
    node: &AnyReplica,
    view: &View,
    own: &Member,
    address: &str,
) -> Result<(), OperationError> {
    match ask_members(members, view, address).await {
        Ok(()) if view.is_leader() => record(node, view, own, address).await,
        outcome => outcome,
    }
}

/// Where this node is, compared with its entry in the membership.
enum Location {
    /// This recorded address leads here.
    Recorded(String),
    New(String),
    Unknown,
}

/// Probes this node's recorded addresses and, if those are obsolete, the listed peers.
async fn locate(state: &State, settings: &Settings, own: &Member) -> Location {
    let mut new_address = moved_to(settings, own);
    let mut is_obsolete = !settings.peers.iter().any(|peer| has_address(own, peer));
    if new_address.is_none() || settings.advertise.is_none() {
        for address in &own.addresses {
            if state.is_bound_to(address) {
                return Location::Recorded(address.clone());
            }

            match exchange::describe(&state.endpoint, address, None).await {
                Ok(description) if description.process == state.process => {
                    return Location::Recorded(address.clone());
                }
                // A name's DNS record may be out of date, so `own_name` decides about names.
                Ok(_) => is_obsolete |= address.parse::<SocketAddr>().is_ok(),
                Err(_) => {}
            }
        }
    }

    if settings.advertise.is_none() && is_obsolete {
        new_address = listed_address(state).await.or(new_address);
    }
    new_address.map_or(Location::Unknown, Location::New)
}

pub(super) async fn is_own_address(state: &State, address: &str) -> bool {
    let probe = exchange::describe(&state.endpoint, address, None).await;
    probe.is_ok_and(|node| node.process == state.process)
}

/// Returns this node's previous or first address, if that still leads here and no member has it.
///
/// An alias in `peers` looks like a host's new name, until it is moved to another host.
pub(super) async fn earlier_address(state: &State, view: &View) -> Option<String> {
    let former = state.discovery.known().former_address.clone();
    let created = state.format.get()?.membership.members().find(|own| own.id == view.replica);
    for address in former.iter().chain(created.and_then(|own| own.addresses.first())) {
        if !view.has_address(address) && is_own_address(state, address).await {
            return Some(address.clone());
        }
    }
    None
}

/// Returns the listed peer that is this node, if there is exactly one and it is no load balancer.
pub(super) async fn listed_address(state: &State) -> Option<String> {
    let discovery = &state.discovery;
    // Without its name, this node would record its IP address.
    state.look_up_at_start(&discovery.peers, discovery.peers.len()).await;
    let peers = peers::resolve(&state.endpoint, &discovery.peers, discovery.expected_peers).await;
    let probes: Vec<_> = peers.iter().map(|peer| is_own_address(state, peer)).collect();

    let mut own = peers.iter().zip(join_all(probes).await).filter(|(_, is_own)| *is_own);
    let (address, _) = own.next()?;
    (own.next().is_none() && !is_balanced(state, address).await).then(|| address.clone())
}

/// Returns whether some new connections to `address` lead to another node.
async fn is_balanced(state: &State, address: &str) -> bool {
    let probe = |_| exchange::describe_over(&state.endpoint, address, state.endpoint.own_paths());
    !state.is_bound_to(address)
        && join_all((0..BALANCER_PROBES).map(probe))
            .await
            .iter()
            .flatten()
            .any(|node| node.process != state.process)
}

/// Asks the leader to dial `address` and record it. The leader itself asks its connected peers.
pub(super) async fn ask_members(
    members: &Members,
    view: &View,
    address: &str,
) -> Result<(), OperationError> {
    let state = &members.state;
    let leader = view.leader.ok_or(OperationError::Unavailable("no leader is known".to_owned()))?;
    let recipients = if view.is_leader() { state.connected() } else { vec![leader] };
    let request = Request::Move { address: address.to_owned(), process: state.process };

    let mut outcome = Ok(());
    for member in view.membership.members().filter(|member| recipients.contains(&member.id)) {
        let found_at = members.found_at().get(&member.id).cloned();
        for target in found_at.iter().chain(&member.addresses) {
            let call = async {
                exchange::wait_for_lookup(&state.endpoint, target).await?;
                exchange::call(&state.endpoint, target, &request, state.operation_timeout()).await
            };
            outcome = call.await.map(drop);
            if outcome.is_ok() {
                return outcome;
            }
        }
    }
    outcome
}

/// Answers [`Request::Move`].
pub(crate) async fn answer_move(
    state: &State,
    node: &AnyReplica,
    caller: &Caller,
    address: &str,
    process: u64,
) -> Result<(), OperationError> {
    let unavailable = OperationError::Unavailable;
    let description = exchange::describe(&state.endpoint, address, None).await;
    let description = description
        .map_err(|reason| unavailable(format!("a member cannot reach it there: {reason}")))?;

    let view = state.view().expect("the replica runs");
    let member = view.membership.members().find(|member| member.keys.contains(&description.key));
    let member = member.filter(|_| description.process == process);
    let member = member.ok_or_else(|| unavailable("another node answers there".to_owned()))?;
    // A description only claims its key.
    if !caller.may_be(&Member { addresses: vec![address.to_owned()], ..member.clone() }) {
        return Err(OperationError::Refused("only a member can move itself".to_owned()));
    }
    if !view.is_leader() || has_address(member, address) {
        return Ok(());
    }
    record(node, &view, member, address).await
}

fn address_change(member: &Member, address: &str) -> Change {
    Change::Addresses(Member { addresses: vec![address.to_owned()], ..member.clone() })
}

/// Changes a member's address, on the leader.
pub(crate) async fn record(
    node: &AnyReplica,
    view: &View,
    member: &Member,
    address: &str,
) -> Result<(), OperationError> {
    let based_on = Some(view.membership.epoch());
    node.access()
        .reconfigure_from(address_change(member, address), based_on)
        .await
        .map_err(forward::change_error)?;

    tracing::info!(address, "recorded the new address of {}", member.id);
    Ok(())
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::ReplicaId;

    use super::*;
    use crate::settings::Secret;

    #[test]
    fn listen_is_a_new_address_only_if_the_recorded_one_is_obsolete() {
        let outcome = |recorded: &str, peer: &str, listen: &str, advertise: Option<&str>| {
            let mut settings = Settings::new("dir", [peer], Secret::generate()).listen(listen);
            settings.advertise = advertise.map(str::to_owned);
            let addresses = vec![recorded.to_owned()];
            moved_to(&settings, &Member { addresses, ..Member::new(ReplicaId::new(1)) })
        };

        let old = "127.0.0.1:1";
        let new = "127.0.0.1:2";
        let seed = "127.0.0.1:3";
        assert_eq!(outcome(old, seed, new, None).as_deref(), Some(new));
        assert_eq!(outcome(old, old, new, Some("B:4")).as_deref(), Some("b:4"));
        assert_eq!(outcome(old, seed, new, Some(old)), None);
        assert_eq!(outcome(old, seed, old, None), None);
        assert_eq!(outcome(old, old, new, None), None);
        assert_eq!(outcome("a:1", seed, new, None), None);
        assert_eq!(outcome(old, seed, "0.0.0.0:2", None), None);
    }
}
