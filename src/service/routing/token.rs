//! [`SessionToken`] and its text form (docs/formats/client.md).

use core::fmt::{self, Write as _};
use core::str::FromStr;
use std::collections::BTreeMap;

use paxos_core::ids::{ClusterId, GroupId, Slot};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::low_level::remote::wire::Version;
use crate::types::error::TokenError;

const FORMAT: &str = "1";

/// What one user has written and read: a version vector from groups to slots.
///
/// The methods that end in `_with_token` take it and advance it. With it, a read on any node sees the
/// user's own writes, and never an older state than the user has seen before. It needs no
/// [`open_session`](super::Group::open_session), and the cluster stores nothing for it.
///
/// Its text, from [`fmt::Display`] or serde, needs no escaping in a cookie, a header or a URL. A new
/// token is the empty text. It has a checksum but no signature, and grants no access.
///
/// ```
/// # async fn run<A: paxos::App<Command = u64>>(one: paxos::AppNode<A>, other: paxos::AppNode<A>)
/// # -> Result<(), Box<dyn std::error::Error>> {
/// let mut token = paxos::SessionToken::new();
/// one.execute_with_token(&mut token, 5).await?;
/// let cookie = token.to_string();
///
/// other.read_with_token(&mut cookie.parse()?, |state| { /* includes the command */ }).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SessionToken {
    /// Set with the first version.
    cluster: Option<ClusterId>,
    /// By the id that each group had before any recovery.
    versions: BTreeMap<GroupId, Version>,
}

impl SessionToken {
    /// The most groups in one token.
    pub const GROUPS_MAX: usize = 1 << 14;

    /// Creates a token that has seen nothing, and fits any cluster.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds everything that `other` has seen, such as a concurrent request of the same user.
    ///
    /// # Errors
    ///
    /// Fails without a change if the tokens are of different clusters, are from before and after a
    /// recovery of a group, or have too many groups together.
    pub fn merge(&mut self, other: &Self) -> Result<(), TokenError> {
        let Some(cluster) = other.cluster else { return Ok(()) };

        let mut merged = self.clone();
        for (group, version) in &other.versions {
            merged.advance(cluster, *group, *version)?;
        }
        *self = merged;
        Ok(())
    }

    /// Returns the version that was seen of a group, if any. Fails if the token cannot record one.
    pub(super) fn seen(
        &self,
        cluster: ClusterId,
        group: GroupId,
    ) -> Result<Option<Version>, TokenError> {
        if self.cluster.is_some_and(|own| own != cluster) {
            return Err(TokenError::OtherCluster);
        }

        match self.versions.get(&group) {
            None if self.versions.len() >= Self::GROUPS_MAX => Err(TokenError::TooManyGroups),
            seen => Ok(seen.copied()),
        }
    }

    pub(super) fn advance(
        &mut self,
        cluster: ClusterId,
        group: GroupId,
        version: Version,
    ) -> Result<(), TokenError> {
        let seen = self.seen(cluster, group)?.unwrap_or(version);
        if seen.recoveries != version.recoveries {
            return Err(TokenError::Recovered(group));
        }

        self.cluster = Some(cluster);
        self.versions.insert(group, seen.max(version));
        Ok(())
    }

    fn parse(text: &str) -> Option<Self> {
        let (body, _checksum) = text.rsplit_once('.')?;
        let mut fields = body.split('.').skip(1);
        let cluster = ClusterId::new(u128::from_str_radix(fields.next()?, 16).ok()?);

        let mut token = Self::new();
        for entry in fields {
            let mut numbers = entry.split('-');
            let group = GroupId::new(numbers.next()?.parse().ok()?);
            let slot = Slot::new(numbers.next()?.parse().ok()?);
            let recoveries = numbers.next().unwrap_or("0").parse().ok()?;
            token.advance(cluster, group, Version { recoveries, slot }).ok()?;
        }

        // A token has one text, so this checks the format's version and the checksum too.
        (token.to_string() == text).then_some(token)
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(cluster) = self.cluster else { return Ok(()) };

        let mut body = format!("{FORMAT}.{:x}", cluster.bits());
        for (group, Version { recoveries, slot }) in &self.versions {
            write!(body, ".{}-{}", group.number(), slot.number())?;
            if *recoveries > 0 {
                write!(body, "-{recoveries}")?;
            }
        }
        write!(f, "{body}.{:08x}", crc32c::crc32c(body.as_bytes()))
    }
}

impl FromStr for SessionToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        if text.is_empty() {
            Ok(Self::new())
        } else {
            Self::parse(text).ok_or(TokenError::Malformed)
        }
    }
}

impl Serialize for SessionToken {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for SessionToken {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a token from each group's id, slot and recoveries.
    fn token(cluster: u128, entries: impl IntoIterator<Item = (u64, u64, u32)>) -> SessionToken {
        let entry = |(group, slot, recoveries)| {
            (GroupId::new(group), Version { recoveries, slot: Slot::new(slot) })
        };
        let versions = entries.into_iter().map(entry).collect();
        SessionToken { cluster: Some(ClusterId::new(cluster)), versions }
    }

    #[test]
    fn golden_text_parses_only_when_intact() {
        let golden = "1.c1.0-12.7-345-2.3786e3a3";
        let token = token(0xc1, [(0, 12, 0), (7, 345, 2)]);
        assert_eq!(serde_json::json!(token), golden);
        assert_eq!(serde_json::from_value(golden.into()).ok(), Some(token));
        assert_eq!("".parse(), Ok(SessionToken::new()));

        for index in 1..golden.len() {
            let (head, tail) = golden.split_at(index);
            for damaged in [head, tail, &format!("{head}1{tail}"), &format!("{head}é{tail}")] {
                assert_eq!(damaged.parse::<SessionToken>(), Err(TokenError::Malformed));
            }
        }
    }

    #[test]
    fn merge_takes_the_later_slot_of_each_group_or_changes_nothing() {
        let mut merged = SessionToken::new();
        let many = (4..).take(SessionToken::GROUPS_MAX).map(|group| (group, 1, 0));
        for (other, outcome) in [
            (token(1, [(1, 5, 0), (2, 1, 0)]), Ok(())),
            (token(1, [(1, 4, 0), (2, 2, 0), (3, 1, 1)]), Ok(())),
            (SessionToken::new(), Ok(())),
            (token(2, [(1, 9, 0)]), Err(TokenError::OtherCluster)),
            (token(1, [(1, 9, 0), (3, 9, 0)]), Err(TokenError::Recovered(GroupId::new(3)))),
            (token(1, many), Err(TokenError::TooManyGroups)),
        ] {
            assert_eq!(merged.merge(&other), outcome);
        }
        assert_eq!(merged, token(1, [(1, 5, 0), (2, 2, 0), (3, 1, 1)]));
    }
}
