//! A six-byte digest of the membership, carried in every message.
//!
//! Replicas formatted with different initial memberships can share a cluster id and an epoch, and
//! would then count votes by different rules. The digest detects this and identifies the
//! difference. It excludes addresses and keys, which may differ between machines and do not affect
//! voting.
//!
//! A difference in members goes undetected with probability 2^-48, and a difference in quorums with
//! probability 2^-32. A different window is always detected. The hash is FNV-1a, so it guards
//! against mistakes but not attacks. See protocol.md §4, Q4.

use core::fmt;

/// A digest of a membership's voters, observers, quorum rule, lease terms and window.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct MembershipDigest {
    /// Hash of the voters and observers.
    members: u16,
    /// Hash of the members, the quorum rule and the lease terms.
    quorums: u16,
    /// The window, combined by XOR with further bits of that hash.
    window: u16,
}

/// The way in which a peer's initial membership differs from this replica's.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Disagreement {
    /// The voters or observers differ.
    Members,
    /// The members match, but the quorum rule or lease terms differ.
    Quorums,
    /// Only the window differs.
    Window,
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Members => "was formatted with other members",
            Self::Quorums => "was formatted with another quorum rule, or other leases",
            Self::Window => "was formatted with another window of slots",
        })
    }
}

impl MembershipDigest {
    /// Computes the digest from the encoded member ids, the encoded quorum rule and lease terms,
    /// and the window.
    pub(crate) fn of(members: &[u8], quorums: &[u8], window: u32) -> Self {
        let members = hash(0xcbf2_9ce4_8422_2325, members);
        let quorums = hash(members, quorums);
        let window = u16::try_from(window - 1).expect("bounded by WINDOW_MAX");
        Self {
            members: members as u16,
            quorums: quorums as u16,
            window: window ^ (quorums >> 16) as u16,
        }
    }

    /// Returns how the two digests differ, or `None` if they are equal.
    pub fn disagreement(self, other: Self) -> Option<Disagreement> {
        if self.members != other.members {
            Some(Disagreement::Members)
        } else if self.quorums != other.quorums {
            Some(Disagreement::Quorums)
        } else {
            (self.window != other.window).then_some(Disagreement::Window)
        }
    }

    /// Returns the digest's wire encoding.
    pub fn to_bytes(self) -> [u8; 6] {
        let mut bytes = [0; 6];
        let words = [self.members, self.quorums, self.window];
        for (place, word) in bytes.as_chunks_mut::<2>().0.iter_mut().zip(words) {
            place.copy_from_slice(&word.to_le_bytes());
        }
        bytes
    }

    /// Decodes a digest from its wire encoding.
    pub fn from_bytes(bytes: [u8; 6]) -> Self {
        let word = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        Self { members: word(0), quorums: word(2), window: word(4) }
    }
}

/// Hashes `bytes` with FNV-1a starting from `seed`, then mixes the result, because the low bits of
/// plain FNV-1a depend only weakly on the last bytes.
fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = bytes.iter().fold(seed, step);
    let hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash ^ (hash >> 29)
}
