//! Encodes and decodes memberships.
//!
//! Messages, the log and a directory's first record share this layout, which docs/formats/log.md
//! specifies. Decoding validates the whole membership.

use core::time::Duration;

use bytes::{BufMut, Bytes};

use super::{DecodeError, Reader, len_u16};
use crate::agreement::MembershipDigest;
use crate::ids::{Epoch, ReplicaId};
use crate::membership::encode::{membership_len, put_lease, put_rule};
use crate::membership::{
    ADDRESSES_MAX, FormerMember, Joining, KeyPin, LeaseTerms, Member, Membership, MembershipError,
};
use crate::quorum::{QuorumRule, VoterSet};

/// Encodes a membership.
pub fn encode_membership(membership: &Membership) -> Bytes {
    let mut head = Vec::with_capacity(membership_len(membership));
    put_membership(&mut head, membership);
    head.into()
}

pub(super) fn put_membership(out: &mut Vec<u8>, membership: &Membership) {
    out.put_u32_le(membership.epoch().number());
    out.put_u32_le(membership.window());
    out.put_u16_le(len_u16(membership.voters().len()));
    out.put_u16_le(len_u16(membership.observers().len()));
    put_rule(out, membership.quorums().rule());
    put_lease(out, membership.lease());
    out.put_u8(u8::try_from(membership.joining().len()).expect("bounded by OBSERVERS_MAX"));

    for joining in membership.joining() {
        out.put_u16_le(joining.id.number());
        out.put_u8(u8::from(joining.replaces.is_some()));
        out.put_u16_le(joining.replaces.map_or(0, ReplicaId::number));
    }

    for member in membership.members() {
        out.put_u16_le(member.id.number());
        out.put_u8(u8::try_from(member.addresses.len()).expect("bounded by ADDRESSES_MAX"));
        out.put_u8(u8::try_from(member.keys.len()).expect("bounded by ADDRESSES_MAX"));
        for address in &member.addresses {
            out.put_u16_le(len_u16(address.len()));
            out.put_slice(address.as_bytes());
        }
        for key in &member.keys {
            out.put_slice(key);
        }
    }

    out.put_u8(u8::try_from(membership.former().len()).expect("bounded by FORMER_MAX"));
    for FormerMember { id, keys } in membership.former() {
        out.put_u16_le(id.number());
        out.put_u8(u8::try_from(keys.len()).expect("bounded by ADDRESSES_MAX"));
        for key in keys {
            out.put_slice(key);
        }
    }

    if membership.epoch() != Epoch::FIRST {
        out.put_slice(&membership.initial_digest().to_bytes());
    }
}

/// Decodes and validates a membership.
#[doc(hidden)]
pub fn decode_membership(bytes: &[u8]) -> Result<Membership, DecodeError> {
    let mut reader = Reader { rest: bytes };
    let epoch = Epoch::new(reader.u32()?);
    let window = reader.u32()?;
    let voters = usize::from(reader.u16()?);
    let observers = usize::from(reader.u16()?);

    let rule = match reader.u8()? {
        0 => QuorumRule::Majority,
        1 => QuorumRule::Counts { prepare: reader.u16()?, accept: reader.u16()? },
        2 => {
            let prepare = reader.u32()?;
            let accept = reader.u32()?;
            if voters > reader.rest.len() / 2 {
                return Err(DecodeError::Truncated);
            }
            let weights = (0..voters).map(|_| reader.u16()).collect::<Result<_, _>>()?;
            QuorumRule::Weights { weights, prepare, accept }
        }
        3 => decode_sets(&mut reader)?,
        kind => return Err(DecodeError::Kind(kind)),
    };

    let lease = decode_lease(&mut reader)?;
    let joining =
        (0..reader.u8()?).map(|_| decode_joining(&mut reader)).collect::<Result<Vec<_>, _>>()?;
    if voters + observers > reader.rest.len() / 4 {
        return Err(DecodeError::Truncated);
    }

    let mut members = |count: usize| -> Result<Vec<Member>, DecodeError> {
        (0..count).map(|_| decode_member(&mut reader)).collect()
    };
    let voters = members(voters)?;
    let observers = members(observers)?;
    let former = decode_former(&mut reader)?;
    let initial = match epoch {
        Epoch::FIRST => MembershipDigest::default(),
        _ => MembershipDigest::from_bytes(reader.array()?),
    };
    reader.end()?;

    let sorted = |list: &[Member]| list.windows(2).all(|pair| pair[0].id < pair[1].id);
    if !sorted(&voters) || !sorted(&observers) {
        return Err(DecodeError::Field("members"));
    }

    let membership = Membership::from_stored(epoch, voters, observers, rule, window);
    let membership = membership.map_err(|error| match error {
        MembershipError::Quorum { .. } => DecodeError::Field("quorums"),
        MembershipError::Window(_) => DecodeError::Field("window"),
        MembershipError::Address(_) | MembershipError::ControlCharacter(_) => {
            DecodeError::Field("address")
        }
        MembershipError::Duplicate(_) | MembershipError::TooMany => DecodeError::Field("members"),
    })?;

    let membership = membership.with_joining(joining.iter().copied());
    if membership.joining() != joining {
        return Err(DecodeError::Field("joining"));
    }

    let membership = membership.with_former(former.iter().cloned()).with_initial_digest(initial);
    if membership.former() != former {
        return Err(DecodeError::Field("former"));
    }

    Ok(match lease {
        Some(terms) => membership.with_lease(terms),
        None => membership,
    })
}

fn decode_lease(reader: &mut Reader) -> Result<Option<LeaseTerms>, DecodeError> {
    Ok(match reader.u8()? {
        0 => None,
        1 => {
            let nanos = reader.u64()?;
            let drift_ppm = reader.u32()?;
            let terms = LeaseTerms::new(Duration::from_nanos(nanos), drift_ppm);
            Some(terms.map_err(|_| DecodeError::Field("lease"))?)
        }
        _ => return Err(DecodeError::Field("lease")),
    })
}

fn decode_joining(reader: &mut Reader) -> Result<Joining, DecodeError> {
    let id = reader.replica()?;
    let replaces = match (reader.u8()?, reader.replica()?) {
        (0, none) if none.number() == 0 => None,
        (1, old) => Some(old),
        _ => return Err(DecodeError::Field("joining")),
    };
    Ok(Joining { id, replaces })
}

/// Decodes the former members and their keys.
fn decode_former(reader: &mut Reader) -> Result<Vec<FormerMember>, DecodeError> {
    let count = reader.u8()?;
    let one = |_| {
        let id = reader.replica()?;
        let keys = usize::from(reader.u8()?);
        if keys > ADDRESSES_MAX {
            return Err(DecodeError::Field("former"));
        }
        let keys = (0..keys).map(|_| reader.array()).collect::<Result<Vec<KeyPin>, _>>()?;
        Ok(FormerMember { id, keys })
    };
    (0..count).map(one).collect()
}

/// Decodes explicit quorum sets. Each list must be sorted.
fn decode_sets(reader: &mut Reader) -> Result<QuorumRule, DecodeError> {
    let prepare = reader.u8()?;
    let accept = reader.u8()?;
    let mut sets = |count: u8| -> Result<Vec<VoterSet>, DecodeError> {
        let one = |_| VoterSet::from_bits(reader.u32()?).ok_or(DecodeError::Field("quorums"));
        let sets: Vec<VoterSet> = (0..count).map(one).collect::<Result<_, _>>()?;
        if sets.is_sorted() { Ok(sets) } else { Err(DecodeError::Field("quorums")) }
    };
    Ok(QuorumRule::Sets { prepare: sets(prepare)?, accept: sets(accept)? })
}

fn decode_member(reader: &mut Reader) -> Result<Member, DecodeError> {
    let id = reader.replica()?;
    let addresses = reader.u8()?;
    let keys = reader.u8()?;
    let addresses = (0..addresses)
        .map(|_| {
            let len = usize::from(reader.u16()?);
            let bytes = reader.take(len)?;
            let text = core::str::from_utf8(bytes).map_err(|_| DecodeError::Field("address"))?;
            Ok(text.to_owned())
        })
        .collect::<Result<Vec<_>, DecodeError>>()?;

    let keys = (0..keys).map(|_| reader.array()).collect::<Result<Vec<KeyPin>, _>>()?;
    Ok(Member { id, addresses, keys })
}
