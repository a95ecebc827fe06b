//! Computes a membership's digest and encoded length, and encodes its quorum rule and lease.
//!
//! This code is not in `codec` because `codec` imports `membership`, which would make a cycle.

use bytes::{BufMut, BytesMut};

use super::{KeyPin, LeaseTerms, Membership};
use crate::agreement::MembershipDigest;
use crate::ids::Epoch;
use crate::quorum::QuorumRule;

/// Length of a joining observer: its id, a flag, and the id of the voter it replaces.
const JOINING_LEN: usize = 5;
/// Length of the initial membership's digest, which is appended to the encoding of every later
/// membership.
const INITIAL_DIGEST_LEN: usize = 6;

pub(crate) fn membership_len(membership: &Membership) -> usize {
    let rule = match membership.quorums().rule() {
        QuorumRule::Majority => 0,
        QuorumRule::Counts { .. } => 4,
        QuorumRule::Weights { weights, .. } => 8 + 2 * weights.len(),
        QuorumRule::Sets { prepare, accept } => 2 + 4 * (prepare.len() + accept.len()),
    };

    let members: usize = membership
        .members()
        .map(|member| {
            let addresses: usize = member.addresses.iter().map(|address| 2 + address.len()).sum();
            4 + addresses + member.keys.len() * size_of::<KeyPin>()
        })
        .sum();

    let lease = membership.lease().map_or(0, |_| 12);
    let former = membership.former().iter().map(|left| 3 + left.keys.len() * size_of::<KeyPin>());
    let initial_digest = if membership.epoch() == Epoch::FIRST { 0 } else { INITIAL_DIGEST_LEN };
    let joining = JOINING_LEN * membership.joining().len();
    16 + rule + lease + joining + members + former.sum::<usize>() + initial_digest
}

/// Writes a quorum rule's tag and parameters.
pub(crate) fn put_rule(out: &mut impl BufMut, rule: &QuorumRule) {
    match rule {
        QuorumRule::Majority => out.put_u8(0),
        QuorumRule::Counts { prepare, accept } => {
            out.put_u8(1);
            out.put_u16_le(*prepare);
            out.put_u16_le(*accept);
        }
        QuorumRule::Weights { weights, prepare, accept } => {
            out.put_u8(2);
            out.put_u32_le(*prepare);
            out.put_u32_le(*accept);
            for weight in weights {
                out.put_u16_le(*weight);
            }
        }
        QuorumRule::Sets { prepare, accept } => {
            out.put_u8(3);
            for sets in [prepare, accept] {
                out.put_u8(u8::try_from(sets.len()).expect("bounded by QUORUM_SETS_MAX"));
            }
            for set in prepare.iter().chain(accept) {
                out.put_u32_le(set.bits());
            }
        }
    }
}

/// Writes a presence flag and the lease terms.
pub(crate) fn put_lease(out: &mut impl BufMut, lease: Option<LeaseTerms>) {
    out.put_u8(u8::from(lease.is_some()));
    if let Some(terms) = lease {
        let nanos = terms.duration().as_nanos();
        out.put_u64_le(u64::try_from(nanos).expect("a lease is a minute at most"));
        out.put_u32_le(terms.drift_ppm());
    }
}

pub(super) fn digest(membership: &Membership) -> MembershipDigest {
    let mut bytes = BytesMut::with_capacity(128);
    bytes.put_u64_le(membership.voters().len() as u64);
    for member in membership.members() {
        bytes.put_u16_le(member.id.number());
    }

    let members_len = bytes.len();
    put_rule(&mut bytes, membership.quorums().rule());
    put_lease(&mut bytes, membership.lease());

    let (members, quorums) = bytes.split_at(members_len);
    MembershipDigest::of(members, quorums, membership.window())
}
