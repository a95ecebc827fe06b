//! [`FeedPosition`] and its text form (docs/formats/client.md).

use core::fmt;
use core::str::FromStr;

use paxos_core::ids::{ClusterId, GroupId, Slot};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::types::codec::CodecError;

const FORMAT: &str = "p1";

/// A place between two commands of a group, from which a change feed resumes on any node.
///
/// Store it with serde, or as the text of [`fmt::Display`]. It names its cluster and group, so no
/// other accepts it. Of two positions in the same feed, the later one is greater.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct FeedPosition {
    pub(crate) cluster: ClusterId,
    /// With `recoveries`, this names one log: that of the group after so many recoveries.
    pub(crate) group: GroupId,
    pub(crate) recoveries: u32,
    /// The slot and the index of the next command.
    pub(crate) slot: Slot,
    pub(crate) index: usize,
}

impl FeedPosition {
    /// Returns the first slot that may have a command after this position.
    pub const fn slot(self) -> Slot {
        self.slot
    }

    /// Returns another position in the same log.
    pub(crate) const fn at(self, slot: Slot, index: usize) -> Self {
        Self { slot, index, ..self }
    }

    /// Returns the position after a command of the same log. After the last of a slot it is in the next
    /// one, which a trim through that slot leaves.
    pub(crate) fn after(self, slot: Slot, index: usize, is_last: bool) -> Self {
        if is_last { self.at(slot.next(), 0) } else { self.at(slot, index + 1) }
    }

    /// Returns whether both positions name the same log.
    #[cfg(feature = "service")]
    pub(crate) fn has_log_of(self, other: Self) -> bool {
        self.at(other.slot, other.index) == other
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('.').skip(1);
        let position = Self {
            cluster: ClusterId::new(u128::from_str_radix(fields.next()?, 16).ok()?),
            group: GroupId::new(fields.next()?.parse().ok()?),
            recoveries: fields.next()?.parse().ok()?,
            slot: Slot::new(fields.next()?.parse().ok()?),
            index: fields.next()?.parse().ok()?,
        };

        // A position has one text, so this checks the format's version and the checksum too.
        (position.to_string() == text).then_some(position)
    }
}

impl fmt::Display for FeedPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, group, recoveries, slot, index } = self;
        let body = format!(
            "{FORMAT}.{:x}.{}.{recoveries}.{}.{index}",
            cluster.bits(),
            group.number(),
            slot.number()
        );
        write!(f, "{body}.{:08x}", crc32c::crc32c(body.as_bytes()))
    }
}

impl FromStr for FeedPosition {
    type Err = CodecError;

    fn from_str(text: &str) -> Result<Self, CodecError> {
        let malformed = "the feed's position is malformed; read the state again to get a new one";
        Self::parse(text).ok_or_else(|| CodecError(malformed.to_owned()))
    }
}

impl Serialize for FeedPosition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for FeedPosition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_text_parses_only_when_intact() {
        let golden = "p1.c1.7.2.345.6.877b4cc8";
        let position: FeedPosition = golden.parse().expect("it is intact");
        assert_eq!((position.recoveries, position.slot.number(), position.index), (2, 345, 6));
        assert_eq!(position.to_string(), golden);

        for index in 1..golden.len() {
            let (head, tail) = golden.split_at(index);
            for damaged in [head, tail, &format!("{head}1{tail}"), &format!("{head}é{tail}")] {
                assert!(damaged.parse::<FeedPosition>().is_err(), "{damaged}");
            }
        }
    }
}
