//! The required suite for a transport that is opened from a membership and a key.

use std::collections::BTreeMap;
use std::io;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::membership::{Member, Membership};
use paxos_core::port::{Format, Transport};
use paxos_transport_quic::Identity;
use tokio::time::{Instant, sleep};

use super::links::{CLOSES_REMOVED, LINKS_ADDED};
use super::network::Network;
use super::{AGAIN, PATIENCE, QUIET, Report};

/// Checks all that [`transport`](super::transport) does, with real addresses and keys. It also adds
/// a member, moves one, replaces one at its address, and changes a key.
///
/// `open` is the function that `Settings::transport_adapter` takes. `addresses` are free addresses
/// for the members. Needs a tokio runtime, whose time may be paused if the transport uses no sockets.
///
/// # Panics
///
/// Panics with the first rule that the transport breaks.
pub async fn transport_adapter<T: Transport>(
    addresses: [&str; 4],
    open: impl AsyncFnMut(Format, Identity) -> io::Result<T>,
) -> Report {
    let mut replicas = Replicas { open, keys: BTreeMap::new() };
    let founders = [1, 2, 3].map(|n| replicas.member(n, addresses[usize::from(n) - 1]));
    let mut network = Network::new(founders.to_vec(), true);
    let mut transports = Vec::new();
    for member in &founders {
        transports.push(replicas.open_eventually(member.id, &founders).await);
    }
    network.start_all(transports);
    network.check_basics(&mut async |id| replicas.open_eventually(id, &founders).await).await;
    network.check_fixed_members(&mut async |id| replicas.reopen(id, &founders).await).await;

    Box::pin(replicas.check_removal_and_addition(&mut network, addresses[3])).await;
    replicas.check_move(&mut network, addresses[2]).await;
    replicas.check_replacement(&mut network).await;
    replicas.check_new_key(&mut network).await;
    network.stop_all().await;
    network.report.skip("that `admits` refuses unusable members, and that other clusters stay out");
    network.report
}

/// Opens the replicas' transports, each with its latest key.
struct Replicas<F> {
    open: F,
    keys: BTreeMap<ReplicaId, Identity>,
}

impl<T: Transport, F: AsyncFnMut(Format, Identity) -> io::Result<T>> Replicas<F> {
    /// Returns a member with a new key.
    fn member(&mut self, number: u16, address: &str) -> Member {
        let id = ReplicaId::new(number);
        let key = Identity::generate().expect("the system can generate a key");
        let keys = vec![key.pin()];
        self.keys.insert(id, key);
        Member { id, addresses: vec![address.to_owned()], keys }
    }

    async fn try_open(&mut self, replica: ReplicaId, members: &[Member]) -> io::Result<T> {
        let membership = Membership::majority(members.to_vec()).expect("the addresses are valid");
        let format =
            Format { cluster: ClusterId::new(7), group: GroupId::default(), replica, membership };
        (self.open)(format, self.keys[&replica].clone()).await
    }

    /// Opens a transport at an address that may not have been released.
    async fn open_eventually(&mut self, id: ReplicaId, members: &[Member]) -> T {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.try_open(id, members).await {
                Ok(transport) => return transport,
                Err(error) => assert!(Instant::now() < deadline, "cannot open {id}: {error}"),
            }
            sleep(AGAIN).await;
        }
    }

    async fn reopen(&mut self, id: ReplicaId, members: &[Member]) -> T {
        let opened = self.try_open(id, members).await;
        opened.unwrap_or_else(|error| panic!("`release` must free the address: {error}"))
    }

    async fn check_removal_and_addition(&mut self, network: &mut Network<T>, address: &str) {
        let before = network.members.clone();
        let removed = network.remove_last();
        // In one byte, this id would equal that of replica 1.
        let added = self.member(257, address);
        let mut after = network.members.clone();
        after.push(added.clone());
        network.start_outsider(&added, self.open_eventually(added.id, &after).await);

        // A transport may ignore `set_members` only if it links to replicas that it was not given.
        let is_closed = network.is_unlinked(removed.id);
        let is_kept_out = network.is_unlinked(added.id);
        network.require(CLOSES_REMOVED, |model| is_closed(model) || !is_kept_out(model)).await;
        if network.wait(QUIET, is_closed).await {
            network.check_excluded(added.id, "only members may get a link").await;
            network.check_removed(&removed, &mut async |id| self.reopen(id, &before).await).await;
        } else {
            network.report.skip("removals: the transport links to any replica, member or not");
        }
        network.stop(removed.id).await;
        network.change_members(after);
        network.exchange(LINKS_ADDED).await;
    }

    /// Moves the member with the middle id, which is dialled whether lower or higher ids dial.
    async fn check_move(&mut self, network: &mut Network<T>, address: &str) {
        let mut members = network.members.clone();
        let id = members[1].id;
        members[1].addresses = vec![address.to_owned()];
        network.stop(id).await;
        network.change_members(members);
        // A node opens its transport with the membership that it was formatted with.
        network.start(id, self.reopen(id, &network.members[..2]).await);
        network.exchange("`set_members` must apply a member's new address").await;
    }

    async fn check_replacement(&mut self, network: &mut Network<T>) {
        let rule = "`set_members` must link to a new id at an old address";
        let mut members = network.members.clone();
        let old = members[0].id;
        let new = self.member(258, &members[0].addresses[0]);
        let id = new.id;
        network.stop(old).await;

        // Both are members until the new one has caught up.
        members.push(new);
        network.change_members(members.clone());
        network.start(id, self.reopen(id, &members[1..]).await);
        network.send_until_down(old).await;
        network.require_down(old, "`release` must close every link").await;
        network.exchange(rule).await;
        network.change_members(members.split_off(1));
        network.exchange(rule).await;
    }

    async fn check_new_key(&mut self, network: &mut Network<T>) {
        let lists = "`locked_out_by` must list exactly the replicas whose keys become invalid";
        let mut members = network.members.clone();
        let id = members[1].id;
        let renewed = self.member(id.number(), &members[1].addresses[0]);
        members[1].keys.insert(0, renewed.keys[0]);
        network.change_members(members.clone());
        network.exchange("each listed key must authenticate its member").await;

        members[1] = renewed;
        let ask = |at| network.transport(at).locked_out_by(&members);
        let answers: Vec<_> = members.iter().map(|member| member.id).map(ask).collect();
        for at in network.peers_of(id) {
            network.transport(at).set_members(&members);
        }
        // A transport that checks no peer's key may still need its own to be listed.
        if answers[0].is_empty() && answers[2].is_empty() {
            network.wait(QUIET, |_| false).await;
            network.exchange(lists).await;
            return network.report.skip("authentication: the transport ignores the members' keys");
        }
        assert!(answers.iter().all(|answer| *answer == [id]), "{lists}: {answers:?}");

        let rule = "a key that is no longer listed must get no link";
        network.require_down(id, rule).await;
        network.check_excluded(id, rule).await;
        network.stop(id).await;
        network.members = members;
        network.start(id, self.reopen(id, &network.members).await);
        network.exchange("`set_members` must apply a member's new key").await;
    }
}
