//! The members as etcd's clients see them: ids, names and URLs.
//!
//! Under `serve`, these come from the config file, and a member's id is its replica id. Under
//! `run`, the id is a hash of the peer address, so it stays the same when `member add` is followed
//! by the first start, or a wiped member gets a new replica id. Each member then publishes its name
//! and client URLs in a replicated [`Record`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use paxos::core::pacing::Throttle;
use paxos::low_level::node::Client;
use paxos::types::cluster::{ClusterId, Membership, ReplicaId};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tonic::Status;

use crate::config::layout::Layout;
use crate::config::url::Url;
use crate::member::machine::Machine;
use crate::member::{self, Freshness, Member};
use crate::store::Command;

/// The prefix of the attributes that hold the records, by member id.
const RECORDS: &str = "member/";
/// The prefix of the attributes that mark removed members, by member id. These are not part of the
/// records, because `member add` clears one while the new member may be publishing its record.
const REMOVED: &str = "removed/";
/// The prefix of the attributes that mark the addresses which `member add` has named, by member id.
const ADDED: &str = "added/";
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The local member's identity, and the source of the others'.
#[derive(Debug)]
pub(crate) struct Roster {
    pub(crate) cluster: ClusterId,
    pub(crate) replica: ReplicaId,
    /// The local member's id.
    pub(crate) id: u64,
    source: Source,
}

#[derive(Debug)]
enum Source {
    File(Arc<Layout>),
    Records { own: Record, is_https: bool },
}

/// A member's published name and client URLs.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The replica that published this. A later one at the same address publishes again.
    replica: u16,
    name: String,
    client_urls: Vec<String>,
    /// The peer address that `MemberUpdate` announced. It is listed until the member restarts.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_address: Option<String>,
}

/// An entry of the member list.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    /// The newest replica with this id.
    pub(crate) replica: paxos::types::cluster::Member,
    /// Empty until the member has started, as in etcd.
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) client_urls: Vec<String>,
    pub(crate) is_learner: bool,
}

/// Returns the id of the member at a peer address, under `run`.
pub(crate) fn id_at(address: &str) -> u64 {
    let hash = digest(&SHA256, address.as_bytes());
    let first = hash.as_ref().first_chunk().expect("SHA-256 yields 32 bytes");
    // Zero means "no member".
    u64::from_be_bytes(*first).max(1)
}

fn id_by_address(replica: &paxos::types::cluster::Member) -> u64 {
    id_at(replica.addresses.first().map_or("", String::as_str))
}

/// Returns whether a replica is listed as a learner. One that was added as a voter is not, although
/// it votes only once it has started. A learner stays one until its promotion is complete.
fn is_learner(membership: &Membership, replica: ReplicaId, has_started: bool) -> bool {
    membership.voter_index(replica).is_none()
        && (has_started || membership.joining().iter().all(|joining| joining.id != replica))
}

impl Roster {
    pub(crate) fn of_layout(layout: Arc<Layout>) -> Self {
        let cluster = layout.format.cluster;
        let replica = layout.replica;
        Self { cluster, replica, id: replica.number().into(), source: Source::File(layout) }
    }

    /// Creates the roster of a member under `run`. `is_https` is the scheme of all peer URLs.
    pub(crate) fn of_service(
        cluster: ClusterId,
        own: &paxos::types::cluster::Member,
        (name, client_urls): (&str, &[Url]),
        is_https: bool,
    ) -> Self {
        let client_urls = client_urls.iter().map(Url::to_string).collect();
        let replica = own.id.number();
        let name = name.to_owned();
        let record = Record { replica, name, client_urls, next_address: None };
        let source = Source::Records { own: record, is_https };
        Self { cluster, replica: own.id, id: id_by_address(own), source }
    }

    /// Returns the cluster id folded to the 64 bits that etcd clients expect.
    pub(crate) fn cluster_number(&self) -> u64 {
        let bits = self.cluster.bits();
        bits as u64 ^ (bits >> 64) as u64
    }

    pub(crate) fn id_of(&self, replica: &paxos::types::cluster::Member) -> u64 {
        match self.source {
            Source::File(_) => replica.id.number().into(),
            Source::Records { .. } => id_by_address(replica),
        }
    }

    /// Returns the scheme of the members' peer URLs.
    pub(crate) fn peer_scheme(&self) -> &'static str {
        match self.source {
            Source::File(_) => "quic",
            Source::Records { is_https: true, .. } => "https",
            Source::Records { is_https: false, .. } => "http",
        }
    }

    pub(crate) fn peer_url(&self, address: &str) -> String {
        format!("{}://{address}", self.peer_scheme())
    }

    fn entries(&self, membership: &Membership, records: &BTreeMap<u64, Record>) -> Vec<Entry> {
        let mut replicas: Vec<_> = membership.members().collect();
        replicas.sort_by_key(|replica| replica.id);

        let entries = replicas.into_iter().map(|replica| {
            let id = self.id_of(replica);
            let (name, client_urls) = match &self.source {
                Source::File(layout) => {
                    let url = layout.clients_of(replica.id).map(|at| Url::http(at).to_string());
                    (replica.id.to_string().replace(' ', "-"), url.into_iter().collect())
                }
                Source::Records { own, .. } => {
                    let mut known = [own].into_iter().chain(records.get(&id));
                    let record = known.find(|record| record.replica == replica.id.number());
                    let Record { name, client_urls, .. } = record.cloned().unwrap_or_default();
                    (name, client_urls)
                }
            };

            let published = records.get(&id).filter(|record| record.replica == replica.id.number());
            let announced = published.and_then(|record| record.next_address.as_ref());
            let addresses = announced.map_or(&replica.addresses[..], std::slice::from_ref);
            let peer_urls = addresses.iter().map(|address| self.peer_url(address)).collect();
            let is_learner = is_learner(membership, replica.id, published.is_some());
            (id, Entry { id, replica: replica.clone(), name, peer_urls, client_urls, is_learner })
        });
        // While a wiped member is being replaced, the later replica hides the earlier one.
        entries.collect::<BTreeMap<_, _>>().into_values().collect()
    }
}

async fn records(
    client: &Client<Machine>,
    freshness: Freshness,
) -> Result<BTreeMap<u64, Record>, Status> {
    let attributes = member::attributes(client, freshness, RECORDS).await?;
    let parse = |(id, value): (String, bytes::Bytes)| {
        Some((id.parse().ok()?, serde_json::from_slice(&value).ok()?))
    };
    Ok(attributes.into_iter().filter_map(parse).collect())
}

async fn write(member: &Member, id: u64, record: &Record) -> Result<(), Status> {
    let value = serde_json::to_vec(record).expect("a record serializes to JSON");
    let name = format!("{RECORDS}{id}");
    member.execute(Command::SetAttribute { name, value: Some(value.into()) }).await.map(drop)
}

/// Records the peer address at which a member is about to restart.
pub(crate) async fn announce(member: &Member, entry: Entry, address: String) -> Result<(), Status> {
    let Entry { id, replica, name, client_urls, .. } = entry;
    let record =
        Record { replica: replica.id.number(), name, client_urls, next_address: Some(address) };
    write(member, id, &record).await
}

/// Returns the members, in the order of their ids.
pub(crate) async fn list(member: &Member, freshness: Freshness) -> Result<Vec<Entry>, Status> {
    let records = records(&member.node.client(), freshness).await?;
    if freshness == Freshness::Linearizable {
        // The node publishes its membership with its status, once per heartbeat.
        let applied = member.summary.borrow().applied;
        let deadline = Instant::now() + RETRY_PAUSE * 5;
        while member.node.status().replica.committed < applied && Instant::now() < deadline {
            sleep(RETRY_PAUSE / 20).await;
        }
    }
    Ok(member.roster.entries(&member.node.membership(), &records))
}

/// Publishes the local member's record, retrying until that succeeds.
pub(crate) async fn publish(member: Member) {
    let Source::Records { own, .. } = &member.roster.source else { return };
    let attempt = async || {
        let records = records(&member.node.client(), Freshness::Linearizable).await?;
        if records.get(&member.roster.id) != Some(own) {
            write(&member, member.roster.id, own).await?;
        }
        Ok::<_, Status>(())
    };

    let mut warnings = Throttle::started_at(Instant::now());
    while let Err(error) = attempt().await {
        if warnings.admit(Instant::now(), WARNING_INTERVAL) {
            tracing::warn!("cannot publish this member's name yet: {}", error.message());
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn has_mark(client: &Client<Machine>, prefix: &'static str, id: u64) -> Result<bool, Status> {
    let marked = member::attributes(client, Freshness::Linearizable, prefix).await?;
    Ok(marked.iter().any(|(name, _)| name.parse() == Ok(id)))
}

async fn set_mark(
    member: &Member,
    prefix: &'static str,
    id: u64,
    is_set: bool,
) -> Result<(), Status> {
    if matches!(member.roster.source, Source::File(_))
        || has_mark(&member.node.client(), prefix, id).await? == is_set
    {
        return Ok(());
    }

    let name = format!("{prefix}{id}");
    let value = is_set.then(bytes::Bytes::new);
    member.execute(Command::SetAttribute { name, value }).await.map(drop)
}

/// Records whether [`screen`] refuses a member's address once no replica has it.
pub(crate) async fn set_removed(member: &Member, id: u64, removed: bool) -> Result<(), Status> {
    set_mark(member, REMOVED, id, removed).await
}

/// Makes [`screen`] admit a member's address.
pub(crate) async fn set_added(member: &Member, id: u64) -> Result<(), Status> {
    set_mark(member, ADDED, id, true).await?;
    set_removed(member, id, false).await
}

/// Refuses a node that asks to join at a removed member's address, or that `must_be_added` and was not.
///
/// `kubeadm reset` removes a member and empties its directory while the kubelet still restarts it.
/// If it joined again, the cluster would be left with a dead voter.
pub(crate) async fn screen(
    client: Client<Machine>,
    address: String,
    must_be_added: bool,
) -> Result<(), String> {
    let id = id_at(&address);
    let message = |status: Status| status.message().to_owned();

    if has_mark(&client, REMOVED, id).await.map_err(message)? {
        return Err(format!("the member at {address} was removed; use `etcdctl member add`"));
    }
    if must_be_added && !has_mark(&client, ADDED, id).await.map_err(message)? {
        return Err(format!(
            "{address} is not a member, and this cluster's peers have no credentials; use \
             `etcdctl member add`"
        ));
    }
    Ok(())
}
