//! The replicated lease table: each lease's TTL and attached keys.
//!
//! There is no clock here. The leader detects expiry and proposes it as a command.
//!
//! A lease lists exactly the keys whose current value is attached to it.

use std::ops::Bound;

use bytes::Bytes;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};
use server_kit::digest;

use crate::store::Refusal;
use crate::store::entry::LeaseId;

/// Minimum TTL in seconds. It is longer than a leader election takes.
const TTL_MIN: i64 = 2;
/// Maximum TTL in seconds, as in etcd. A lease of 285 years suggests a unit mistake.
const TTL_MAX: i64 = 9_000_000_000;

/// A counter over all grants and renewals. An expiry for an older generation is ignored, even if
/// the lease was granted again under the same id.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Generation(pub(crate) u64);

/// A granted lease.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Lease {
    /// Seconds from each renewal until expiry.
    pub(crate) ttl: i64,
    pub(crate) generation: Generation,
    pub(crate) keys: RedBlackTreeSetSync<Bytes>,
}

#[derive(Clone, Debug)]
pub(crate) struct Leases {
    granted: RedBlackTreeMapSync<LeaseId, Lease>,
    /// The highest generation issued, including those of ended leases.
    newest: Generation,
    /// Sum of the leases' hashes.
    digest: u128,
}

impl Default for Leases {
    fn default() -> Self {
        Self::starting_after(Generation::default())
    }
}

impl Leases {
    /// Creates an empty table that issues generations after `newest`.
    pub(crate) fn starting_after(newest: Generation) -> Self {
        Self { granted: RedBlackTreeMapSync::new_sync(), newest, digest: 0 }
    }

    pub(crate) fn newest(&self) -> Generation {
        self.newest
    }

    fn next(&mut self) -> Generation {
        self.newest.0 += 1;
        self.newest
    }

    pub(crate) fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.granted.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.granted.iter().map(|(id, lease)| (*id, lease))
    }

    pub(crate) fn len(&self) -> u64 {
        self.granted.size() as u64
    }

    /// Returns the first lease after `id`, or the very first for `None`.
    pub(crate) fn after(&self, id: Option<LeaseId>) -> Option<(LeaseId, &Lease)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        let mut after = self.granted.range((from, Bound::Unbounded));
        after.next().map(|(id, lease)| (*id, lease))
    }

    pub(crate) fn digest(&self) -> u128 {
        self.digest
    }

    /// Grants a lease and returns its TTL, which may be longer than requested.
    pub(crate) fn grant(&mut self, id: LeaseId, ttl: i64) -> Result<i64, Refusal> {
        if id == LeaseId::NONE {
            return Err(Refusal::NoSuchLease);
        }
        if ttl > TTL_MAX {
            return Err(Refusal::TtlTooLarge);
        }
        if self.granted.contains_key(&id) {
            return Err(Refusal::LeaseExists);
        }

        let ttl = ttl.max(TTL_MIN);
        let generation = self.next();
        self.insert(id, ttl, generation);
        Ok(ttl)
    }

    /// Inserts a lease without keys. [`Leases::move_key`] attaches them.
    pub(crate) fn insert(&mut self, id: LeaseId, ttl: i64, generation: Generation) {
        self.digest = self.digest.wrapping_add(hash(id, ttl, generation));
        self.granted
            .insert_mut(id, Lease { ttl, generation, keys: RedBlackTreeSetSync::new_sync() });
    }

    /// Starts a new generation of the lease and returns its TTL.
    pub(crate) fn renew(&mut self, id: LeaseId) -> Result<i64, Refusal> {
        if !self.granted.contains_key(&id) {
            return Err(Refusal::NoSuchLease);
        }

        let generation = self.next();
        let lease = self.granted.get_mut(&id).ok_or(Refusal::NoSuchLease)?;
        let before = hash(id, lease.ttl, lease.generation);
        lease.generation = generation;

        let after = hash(id, lease.ttl, lease.generation);
        self.digest = self.digest.wrapping_sub(before).wrapping_add(after);
        Ok(lease.ttl)
    }

    /// Removes a lease and returns its keys.
    pub(crate) fn end(&mut self, id: LeaseId) -> Result<RedBlackTreeSetSync<Bytes>, Refusal> {
        let lease = self.granted.get(&id).ok_or(Refusal::NoSuchLease)?;
        let keys = lease.keys.clone();
        self.digest = self.digest.wrapping_sub(hash(id, lease.ttl, lease.generation));
        self.granted.remove_mut(&id);
        Ok(keys)
    }

    /// Moves a key between leases. Either may be [`LeaseId::NONE`].
    pub(crate) fn move_key(&mut self, key: &Bytes, from: LeaseId, to: LeaseId) {
        if from == to {
            return;
        }

        if let Some(lease) = self.granted.get_mut(&from) {
            lease.keys.remove_mut(key);
        }
        if let Some(lease) = self.granted.get_mut(&to) {
            lease.keys.insert_mut(key.clone());
        }
    }
}

fn hash(id: LeaseId, ttl: i64, generation: Generation) -> u128 {
    digest::entry(&[id.0.to_le_bytes(), ttl.to_le_bytes()].concat(), &generation.0.to_le_bytes())
}
