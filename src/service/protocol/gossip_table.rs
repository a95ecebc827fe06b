//! A host's copy of every host's entry, and the messages that synchronize two copies. Does no I/O.
//!
//! # Invariants
//!
//! - Only a host changes its own entry, and each change gets a higher version.
//! - A host that hears of a higher version of its own entry takes a boot above it. So its entry
//!   prevails even if its clock went back across a restart.

use std::collections::BTreeMap;

use paxos_core::ids::ReplicaId;
use paxos_env::random;
use serde::{Deserialize, Serialize};

use crate::service::protocol::version_vector::{Version, VersionVector};

/// The size limit of the report given to [`crate::HostService::publish_load`].
#[doc(hidden)]
pub const LOAD_BYTES_MAX: usize = 64 << 10;

/// The size of the entries in one message. CBOR may double it, and a control message holds 1 MiB.
const ENTRIES_BYTES_MAX: usize = 384 << 10;
const ADDRESS_BYTES_MAX: usize = 255;

/// The data that one host publishes.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Entry {
    version: Version,
    pub(crate) address: String,
    /// Whether the host asks for the address to be recorded in the membership.
    pub(crate) has_moved: bool,
    pub(crate) load: Vec<u8>,
}

/// A request or a reply: the sender's digest, and entries that the receiver lacks.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Update {
    pub(crate) digest: VersionVector,
    pub(crate) entries: Vec<(ReplicaId, Entry)>,
}

#[derive(Debug)]
pub(crate) struct Table {
    own: Entry,
    others: BTreeMap<ReplicaId, Entry>,
}

impl Table {
    pub(crate) fn new(boot: u64) -> Self {
        let own = Entry { version: Version { boot, counter: 0 }, ..Entry::default() };
        Self { own, others: BTreeMap::new() }
    }

    pub(crate) fn set_load(&mut self, load: &[u8]) {
        if self.own.load != load {
            self.own.load = load.to_vec();
            self.own.version.counter += 1;
        }
    }

    pub(crate) fn set_address(&mut self, address: &str, has_moved: bool) {
        if (self.own.address.as_str(), self.own.has_moved) != (address, has_moved) {
            address.clone_into(&mut self.own.address);
            self.own.has_moved = has_moved;
            self.own.version.counter += 1;
        }
    }

    /// Returns a host's entry. Here and below, `own` is this host's id.
    pub(crate) fn entry(&self, own: ReplicaId, host: ReplicaId) -> Option<&Entry> {
        if host == own { Some(&self.own) } else { self.others.get(&host) }
    }

    /// Forgets the hosts that fail the test.
    pub(crate) fn retain(&mut self, is_host: impl Fn(ReplicaId) -> bool) {
        self.others.retain(|host, _| is_host(*host));
    }

    /// Returns the message for a peer that has `peer_digest`. If that is unknown, it holds no
    /// entries.
    pub(crate) fn update_for(&self, own: ReplicaId, peer_digest: Option<&VersionVector>) -> Update {
        let versions = self.others.iter().map(|(host, entry)| (*host, entry.version));
        let digest: VersionVector = versions.chain([(own, self.own.version)]).collect();
        let mut hosts = peer_digest.map_or_default(|peer_digest| digest.ahead_of(peer_digest));
        // In random order, so that the size limit starves no host.
        hosts.sort_by_cached_key(|_| random::next_u64());

        let mut bytes = 0;
        let entries = hosts.into_iter().filter_map(|host| {
            let entry = self.entry(own, host)?;
            bytes += entry.load.len() + entry.address.len();
            (bytes <= ENTRIES_BYTES_MAX).then(|| (host, entry.clone()))
        });
        Update { entries: entries.collect(), digest }
    }

    /// Takes the newer entries of a peer's message, and returns the answer to it.
    pub(crate) fn merge(&mut self, own: ReplicaId, update: Update) -> Update {
        if let Some(peer_version) =
            update.digest.get(own).filter(|peer_version| *peer_version > self.own.version)
        {
            self.own.version = Version { boot: peer_version.boot.saturating_add(1), counter: 0 };
        }

        for (host, entry) in update.entries {
            let fits =
                entry.load.len() <= LOAD_BYTES_MAX && entry.address.len() <= ADDRESS_BYTES_MAX;
            let known = self.others.get(&host).map(|known| known.version);
            if host != own && fits && Some(entry.version) > known {
                self.others.insert(host, entry);
            }
        }
        self.update_for(own, Some(&update.digest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ReplicaId = ReplicaId::new(1);
    const B: ReplicaId = ReplicaId::new(2);

    /// Runs one round that `A` starts, and returns the number of entries sent.
    fn sync(a: &mut Table, b: &mut Table) -> usize {
        let reply = b.merge(B, a.update_for(A, None));
        let pulled = reply.entries.len();
        let push = a.merge(A, reply);
        let pushed = push.entries.len();
        b.merge(B, push);
        pulled + pushed
    }

    fn load(table: &Table, own: ReplicaId, host: ReplicaId) -> &[u8] {
        &table.entry(own, host).expect("the host is known").load
    }

    #[test]
    fn one_round_carries_news_both_ways_and_the_next_carries_nothing() {
        let mut a = Table::new(1);
        let mut b = Table::new(1);
        a.set_load(b"a");
        b.set_load(b"b");
        assert_eq!(sync(&mut a, &mut b), 2);
        assert_eq!((load(&a, A, B), load(&b, B, A)), (&b"b"[..], &b"a"[..]));
        a.set_load(b"a");
        assert_eq!(sync(&mut a, &mut b), 0);
    }

    #[test]
    fn host_whose_clock_went_back_overtakes_its_old_entry() {
        let mut a = Table::new(1000);
        let mut b = Table::new(1);
        a.set_load(b"old");
        sync(&mut a, &mut b);

        let mut a = Table::new(5);
        a.set_load(b"new");
        sync(&mut a, &mut b);
        assert_eq!((load(&a, A, A), load(&b, B, A)), (&b"new"[..], &b"new"[..]));
    }
}
