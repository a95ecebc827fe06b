//! The serde implementations that are not derived.
//!
//! A value has the same representation in every format. 128-bit ids are strings, because TOML,
//! JavaScript and serde's own `flatten` cannot hold such integers.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ballot::Ballot;
use crate::ids::{ClusterId, Incarnation, SessionId};
use crate::quorum::{VOTERS_MAX, VoterSet};
use crate::snapshot::ImageDigest;

macro_rules! as_text {
    ($($type:ty: |$value:ident| $text:expr;)*) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let $value = self;
                serializer.serialize_str(&$text)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
            }
        }
    )*};
}

as_text! {
    Ballot: |ballot| ballot.to_string();
    ClusterId: |id| id.to_string();
    ImageDigest: |digest| digest.to_string();
    Incarnation: |incarnation| incarnation.to_string();
    SessionId: |id| format!("{:032x}", id.bits());
}

/// A list of the voters' indexes.
impl Serialize for VoterSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.iter().collect::<Vec<_>>().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for VoterSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let voters = Vec::<usize>::deserialize(deserializer)?;
        if voters.iter().any(|voter| *voter >= VOTERS_MAX) {
            return Err(D::Error::custom(format!("a voter's index must be below {VOTERS_MAX}")));
        }
        Ok(voters.into_iter().collect())
    }
}

/// Key pins as hexadecimal strings, for `#[serde(with)]`.
pub(crate) mod pins {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::membership::KeyPin;
    use crate::text::{format_pin, parse_pin};

    pub(crate) fn serialize<S: Serializer>(pins: &[KeyPin], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(pins.iter().map(format_pin))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<KeyPin>, D::Error> {
        let pins = Vec::<String>::deserialize(from)?;
        pins.iter().map(|pin| parse_pin(pin).map_err(D::Error::custom)).collect()
    }
}
