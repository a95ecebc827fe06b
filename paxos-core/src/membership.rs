//! Cluster membership: voters, observers, quorums and lease terms.
//!
//! A [`Membership`] is in effect for a range of slots, and a [`Change`] derives the next one. See
//! protocol.md §4 and Lamport, Malkhi, Zhou, "Reconfiguring a State Machine" (the window α).
//!
//! # Invariants
//!
//! - Ids are unique, so no replica is both a voter and an observer.
//! - Prepare quorums and accept quorums intersect.
//! - Every joining replica is an observer.

mod change;
pub(crate) mod encode;
#[cfg(feature = "serde")]
mod serialize;

pub use change::{Change, ChangeError};

use core::fmt;
use core::time::Duration;

use crate::agreement::MembershipDigest;
use crate::ids::{Epoch, ReplicaId};
use crate::quorum::{Named, QuorumError, QuorumRule, QuorumSystem, VOTERS_MAX, VoterSet};

/// The window, in slots, that [`Membership::majority`] and [`Membership::voters_only`] use.
#[doc(hidden)]
pub const WINDOW_DEFAULT: u32 = 256;
/// The largest allowed window. It limits the undecided values that an acceptor keeps in memory.
#[doc(hidden)]
pub const WINDOW_MAX: u32 = 65_536;
/// Maximum observers in a membership.
#[doc(hidden)]
pub const OBSERVERS_MAX: usize = 64;
/// Maximum addresses, and maximum key pins, per member.
#[doc(hidden)]
pub const ADDRESSES_MAX: usize = 8;
/// Maximum removed members that a membership remembers. Each takes about forty bytes.
#[doc(hidden)]
pub const FORMER_MAX: usize = 32;
/// Maximum length of an address: twice what a DNS name and a port need.
#[doc(hidden)]
pub const ADDRESS_BYTES_MAX: usize = 512;

/// SHA-256 of a replica's public key (its subject public key info). [`crate::text`] parses and
/// formats it.
pub type KeyPin = [u8; 32];

/// A replica's entry in a membership.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(deny_unknown_fields))]
pub struct Member {
    /// The replica's id.
    pub id: ReplicaId,
    /// Its `host:port` addresses, resolved at each connection attempt. May be empty if the
    /// transport needs none.
    #[cfg_attr(feature = "serde", serde(default))]
    pub addresses: Vec<String>,
    /// The keys it may authenticate with. May be empty if the transport needs none.
    #[cfg_attr(feature = "serde", serde(default, with = "crate::serialize::pins"))]
    pub keys: Vec<KeyPin>,
}

impl Member {
    /// Creates a member without addresses or keys, for transports that need none.
    pub fn new(id: ReplicaId) -> Self {
        Self { id, addresses: Vec::new(), keys: Vec::new() }
    }

    /// Refuses control characters in its addresses, except in those of `known`.
    fn check_addresses(&self, known: Option<&Self>) -> Result<(), MembershipError> {
        let is_new =
            |address: &&String| known.is_none_or(|known| !known.addresses.contains(address));
        if self.addresses.iter().filter(is_new).any(|address| address.contains(char::is_control)) {
            return Err(MembershipError::ControlCharacter(self.id));
        }
        Ok(())
    }
}

/// An observer that becomes a voter once it has caught up.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(deny_unknown_fields))]
pub struct Joining {
    /// The observer.
    pub id: ReplicaId,
    /// The voter that is removed at its promotion, if any.
    pub replaces: Option<ReplicaId>,
}

/// A removed member and its keys.
///
/// The membership remembers it so that it can be notified of its removal, however long it was
/// offline. These keys authorize only that notice, not a link.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(deny_unknown_fields))]
pub struct FormerMember {
    /// The replica's id.
    pub id: ReplicaId,
    /// Its keys at the time of removal.
    #[cfg_attr(feature = "serde", serde(with = "crate::serialize::pins"))]
    pub keys: Vec<KeyPin>,
}

/// The duration of leader leases and the clock drift they tolerate.
///
/// A voter that confirms a leader makes no promise to another candidate for the duration. See
/// protocol.md §12.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct LeaseTerms {
    nanos: u64,
    drift_ppm: u32,
}

/// The error for lease terms that are out of range.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LeaseError;

impl fmt::Display for LeaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("invalid lease: the duration must be 1 ms to 60 s, the drift 1 to 999,999 ppm")
    }
}

impl std::error::Error for LeaseError {}

impl LeaseTerms {
    /// Creates lease terms.
    ///
    /// `duration` must be from 1 ms to 60 s, and at most every replica's election timeout.
    /// `drift_ppm` is the most by which any replica's clock rate may differ from real time, from 1
    /// to 999,999 parts per million.
    ///
    /// The limit applies to the system clock, not just the oscillator. A time daemon that slews the
    /// clock adds its own rate, which for some daemons defaults to 100,000 ppm. Account for the
    /// effects of virtualization too. A clock that stops while a hypervisor pauses the machine
    /// satisfies no limit.
    ///
    /// # Errors
    ///
    /// Fails if either argument is out of range.
    pub const fn new(duration: Duration, drift_ppm: u32) -> Result<Self, LeaseError> {
        let nanos = duration.as_nanos();
        if nanos < 1_000_000 || nanos > 60_000_000_000 || drift_ppm == 0 || drift_ppm >= 1_000_000 {
            return Err(LeaseError);
        }
        Ok(Self { nanos: nanos as u64, drift_ppm })
    }

    /// Returns the time for which a voter's grant lasts.
    pub const fn duration(self) -> Duration {
        Duration::from_nanos(self.nanos)
    }

    /// Returns the tolerated clock drift in parts per million.
    pub const fn drift_ppm(self) -> u32 {
        self.drift_ppm
    }

    /// Returns the time for which the leader relies on a grant, counted from its request. This is
    /// the duration reduced to allow for drift.
    pub const fn leader_duration(self) -> Duration {
        let drift = self.drift_ppm as u64;
        // Rounded down; 60 s in nanoseconds times a million fits.
        let nanos = self.nanos as u128 * (1_000_000 - drift) as u128 / (1_000_000 + drift) as u128;
        Duration::from_nanos(nanos as u64)
    }
}

/// The voters and observers in effect from some slot on. Immutable: a change produces a new
/// membership with the next epoch.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Membership {
    epoch: Epoch,
    voters: Vec<Member>,
    observers: Vec<Member>,
    quorums: QuorumSystem,
    window: u32,
    lease: Option<LeaseTerms>,
    joining: Vec<Joining>,
    former: Vec<FormerMember>,
    /// The digest of the cluster's initial membership. Unused in the first epoch.
    initial_digest: MembershipDigest,
}

/// The reason a membership is invalid.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum MembershipError {
    /// The quorum rule does not fit the voters.
    Quorum {
        /// The cause.
        error: QuorumError,
        /// The voters in ascending order of id. `error` refers to them by index.
        voters: Vec<ReplicaId>,
    },
    /// This id appears twice.
    Duplicate(ReplicaId),
    /// The window is zero or above [`WINDOW_MAX`].
    Window(u32),
    /// There are too many observers, addresses or keys.
    TooMany,
    /// An address of this member is longer than [`ADDRESS_BYTES_MAX`].
    Address(ReplicaId),
    /// An address of this member contains a control character, such as a line break.
    ControlCharacter(ReplicaId),
}

impl fmt::Display for MembershipError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quorum { error, voters } => {
                let name = |place: usize| match voters.get(place) {
                    Some(id) => id.to_string(),
                    None => format!("place {place}"),
                };
                Named { error, name: &name }.fmt(f)
            }
            Self::Duplicate(id) => write!(f, "{id} appears in the membership twice"),
            Self::Window(window) => {
                write!(f, "the window must be 1 to {WINDOW_MAX} slots, not {window}")
            }
            Self::TooMany => write!(
                f,
                "a membership allows at most {VOTERS_MAX} voters, {OBSERVERS_MAX} observers, and \
                 {ADDRESSES_MAX} addresses and keys per member"
            ),
            Self::Address(id) => {
                write!(f, "an address of {id} is longer than {ADDRESS_BYTES_MAX} bytes")
            }
            Self::ControlCharacter(id) => {
                write!(f, "an address of {id} contains a control character, such as a line break")
            }
        }
    }
}

impl std::error::Error for MembershipError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Quorum { error, .. } => Some(error),
            Self::Duplicate(_)
            | Self::Window(_)
            | Self::TooMany
            | Self::Address(_)
            | Self::ControlCharacter(_) => None,
        }
    }
}

impl Membership {
    /// Creates a membership from its parts.
    ///
    /// Members are sorted by id. Indexes in `rule` refer to `voters` as given and are adjusted to
    /// match.
    ///
    /// Use [`Membership::changed`] to derive later epochs. A later epoch created here belongs to no
    /// cluster (Q4), and a replica formatted with it does not start.
    pub fn new(
        epoch: Epoch,
        voters: Vec<Member>,
        observers: Vec<Member>,
        rule: QuorumRule,
        window: u32,
    ) -> Result<Self, MembershipError> {
        voters.iter().chain(&observers).try_for_each(|member| member.check_addresses(None))?;
        Self::from_stored(epoch, voters, observers, rule, window)
    }

    /// As [`Membership::new`], but allows control characters in addresses: stored memberships may
    /// have them.
    pub(crate) fn from_stored(
        epoch: Epoch,
        mut voters: Vec<Member>,
        mut observers: Vec<Member>,
        rule: QuorumRule,
        window: u32,
    ) -> Result<Self, MembershipError> {
        let fits = |member: &Member| {
            member.addresses.len() <= ADDRESSES_MAX && member.keys.len() <= ADDRESSES_MAX
        };
        if observers.len() > OBSERVERS_MAX || !voters.iter().chain(&observers).all(fits) {
            return Err(MembershipError::TooMany);
        }

        let long = |member: &&Member| {
            let mut addresses = member.addresses.iter();
            addresses.any(|address| address.len() > ADDRESS_BYTES_MAX)
        };
        if let Some(member) = voters.iter().chain(&observers).find(long) {
            return Err(MembershipError::Address(member.id));
        }
        if window == 0 || window > WINDOW_MAX {
            return Err(MembershipError::Window(window));
        }

        let rule = sort_with_rule(&mut voters, rule);
        observers.sort_by_key(|member| member.id);

        let quorums = QuorumSystem::new(voters.len(), rule).map_err(|error| {
            let voters = voters.iter().map(|member| member.id).collect();
            MembershipError::Quorum { error, voters }
        })?;
        let mut ids: Vec<_> = voters.iter().chain(&observers).map(|member| member.id).collect();
        ids.sort_unstable();

        if let Some(pair) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(MembershipError::Duplicate(pair[0]));
        }

        let lease = None;
        let joining = Vec::new();
        let former = Vec::new();
        let initial_digest = MembershipDigest::default();
        Ok(Self {
            epoch,
            voters,
            observers,
            quorums,
            window,
            lease,
            joining,
            former,
            initial_digest,
        })
    }

    /// Creates an initial membership with majority quorums and the default window.
    pub fn majority(voters: Vec<Member>) -> Result<Self, MembershipError> {
        Self::new(Epoch::FIRST, voters, Vec::new(), QuorumRule::Majority, WINDOW_DEFAULT)
    }

    /// Like [`Membership::majority`], for transports that need neither addresses nor keys.
    pub fn voters_only(
        voters: impl IntoIterator<Item = ReplicaId>,
    ) -> Result<Self, MembershipError> {
        Self::majority(voters.into_iter().map(Member::new).collect())
    }

    /// Enables leases. A leader that holds one serves reads without a round trip.
    #[must_use]
    pub fn with_lease(mut self, terms: LeaseTerms) -> Self {
        self.lease = Some(terms);
        self
    }

    /// Returns the lease terms, if leases are enabled.
    pub fn lease(&self) -> Option<LeaseTerms> {
        self.lease
    }

    /// Sets the observers that become voters once they have caught up. Entries that are not
    /// observers are ignored.
    #[must_use]
    pub fn with_joining(mut self, joining: impl IntoIterator<Item = Joining>) -> Self {
        self.joining = joining.into_iter().collect();
        self.joining.retain(|joining| self.observers.iter().any(|member| member.id == joining.id));
        self.joining.sort_unstable();
        self.joining.dedup_by_key(|joining| joining.id);
        self
    }

    /// Returns the observers waiting to become voters, in ascending order of id.
    pub fn joining(&self) -> &[Joining] {
        &self.joining
    }

    /// Sets the removed members, oldest first. Ignores current members and entries without keys,
    /// and keeps [`FORMER_MAX`]: the highest id, so that new ids can be chosen above it, and the last.
    #[must_use]
    pub fn with_former(mut self, former: impl IntoIterator<Item = FormerMember>) -> Self {
        self.former.clear();
        for left in former {
            self.former.retain(|other| other.id != left.id);
            if !self.contains(left.id) && !left.keys.is_empty() {
                self.former.push(left);
            }
        }

        let highest = self.former.iter().map(|former| former.id).max();
        while self.former.len() > FORMER_MAX {
            let oldest = usize::from(Some(self.former[0].id) == highest);
            self.former.remove(oldest);
        }
        self
    }

    /// Returns the most recently removed members and the one with the highest id, oldest first.
    pub fn former(&self) -> &[FormerMember] {
        &self.former
    }

    /// Returns the epoch.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the voters in ascending order of id.
    pub fn voters(&self) -> &[Member] {
        &self.voters
    }

    /// Returns the observers, which receive the log but do not vote, in ascending order of id.
    pub fn observers(&self) -> &[Member] {
        &self.observers
    }

    /// Returns the voters, then the observers.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.voters.iter().chain(&self.observers)
    }

    /// Returns the quorum system.
    pub fn quorums(&self) -> &QuorumSystem {
        &self.quorums
    }

    /// Returns the window α: the maximum slots in flight, and the number of slots after which a
    /// chosen membership takes effect.
    pub fn window(&self) -> u32 {
        self.window
    }

    /// Returns the digest of the member ids, quorum rule, lease terms and window.
    pub fn digest(&self) -> MembershipDigest {
        encode::digest(self)
    }

    /// Returns the digest of the cluster's initial membership. All members must agree on it,
    /// whichever epoch they know (Q4).
    pub fn initial_digest(&self) -> MembershipDigest {
        if self.epoch == Epoch::FIRST { self.digest() } else { self.initial_digest }
    }

    /// Returns whether this is an initial membership or was derived from one.
    pub(crate) fn has_initial_digest(&self) -> bool {
        self.initial_digest() != MembershipDigest::default()
    }

    /// Sets the digest of the initial membership. It is ignored in the first epoch.
    #[must_use]
    pub(crate) fn with_initial_digest(self, initial_digest: MembershipDigest) -> Self {
        Self { initial_digest, ..self }
    }

    /// Returns the index of `id` among the voters.
    pub fn voter_index(&self, id: ReplicaId) -> Option<usize> {
        self.voters.iter().position(|member| member.id == id)
    }

    /// Returns whether `id` is a voter or an observer.
    pub fn contains(&self, id: ReplicaId) -> bool {
        self.members().any(|member| member.id == id)
    }

    /// Returns the voters that satisfy `holds`.
    pub fn voters_where(&self, holds: impl Fn(ReplicaId) -> bool) -> VoterSet {
        let bit = |bits, member: &Member| bits << 1 | u32::from(holds(member.id));
        VoterSet::from_bits(self.voters.iter().rfold(0, bit)).expect("the voters are bounded")
    }

    /// Returns the set of all voters.
    pub fn all_voters(&self) -> VoterSet {
        VoterSet::first(self.voters.len())
    }
}

/// Sorts the voters by id and reorders the rule's weights or sets to match.
fn sort_with_rule(voters: &mut Vec<Member>, rule: QuorumRule) -> QuorumRule {
    let mut sorted: Vec<(usize, Member)> = voters.drain(..).enumerate().collect();
    sorted.sort_by_key(|(_, member)| member.id);

    let mut places = vec![0; sorted.len()];
    for (place, (given, _)) in sorted.iter().enumerate() {
        places[*given] = place;
    }

    voters.extend(sorted.into_iter().map(|(_, member)| member));
    rule.reordered(&places)
}
