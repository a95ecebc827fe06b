//! The serde implementations of memberships and lease terms, which validate what they read.

use core::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    ADDRESSES_MAX, FORMER_MAX, FormerMember, Joining, LeaseTerms, Member, Membership,
    WINDOW_DEFAULT,
};
use crate::agreement::MembershipDigest;
use crate::ids::Epoch;
use crate::quorum::QuorumRule;
use crate::text::{format_bytes, parse_bytes};

#[derive(Deserialize, Serialize)]
#[serde(rename = "LeaseTerms", deny_unknown_fields)]
struct LeaseFields {
    duration: Duration,
    drift_ppm: u32,
}

impl Serialize for LeaseTerms {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        LeaseFields { duration: self.duration(), drift_ppm: self.drift_ppm }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for LeaseTerms {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let LeaseFields { duration, drift_ppm } = LeaseFields::deserialize(deserializer)?;
        Self::new(duration, drift_ppm).map_err(D::Error::custom)
    }
}

/// An unvalidated membership. Omitted fields are as in [`Membership::majority`].
#[derive(Deserialize, Serialize)]
#[serde(rename = "Membership", default, deny_unknown_fields)]
struct Fields {
    epoch: Epoch,
    voters: Vec<Member>,
    observers: Vec<Member>,
    rule: QuorumRule,
    window: u32,
    lease: Option<LeaseTerms>,
    joining: Vec<Joining>,
    former: Vec<FormerMember>,
    initial_digest: Option<String>,
}

impl Default for Fields {
    fn default() -> Self {
        Self {
            epoch: Epoch::FIRST,
            voters: Vec::new(),
            observers: Vec::new(),
            rule: QuorumRule::Majority,
            window: WINDOW_DEFAULT,
            lease: None,
            joining: Vec::new(),
            former: Vec::new(),
            initial_digest: None,
        }
    }
}

impl Fields {
    /// Applies the same rules as the binary decoder, so any stored membership is accepted.
    fn validate(self) -> Result<Membership, String> {
        let Self { epoch, voters, observers, rule, window, lease, joining, former, .. } = self;
        let digest = match self.initial_digest {
            Some(text) => parse_bytes(&text)
                .map(MembershipDigest::from_bytes)
                .ok_or("initial_digest must be 12 hexadecimal digits")?,
            None => MembershipDigest::default(),
        };

        let membership = Membership::from_stored(epoch, voters, observers, rule, window)
            .map_err(|error| error.to_string())?;
        let joining_count = joining.len();
        let former_count = former.len();
        let membership = membership.with_joining(joining);
        if membership.joining.len() != joining_count {
            return Err("each joining replica must be an observer, and be listed once".into());
        }

        let fits = |left: &FormerMember| left.keys.len() <= ADDRESSES_MAX;
        let membership = membership.with_former(former.into_iter().take(FORMER_MAX).filter(fits));
        if membership.former.len() != former_count {
            return Err(format!(
                "there may be at most {FORMER_MAX} former members, each listed once with 1 to \
                 {ADDRESSES_MAX} keys, and none may be a current member"
            ));
        }
        Ok(Membership { lease, ..membership.with_initial_digest(digest) })
    }
}

impl Serialize for Membership {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_digest = self.initial_digest != MembershipDigest::default();
        let fields = Fields {
            epoch: self.epoch,
            voters: self.voters.clone(),
            observers: self.observers.clone(),
            rule: self.quorums.rule().clone(),
            window: self.window,
            lease: self.lease,
            joining: self.joining.clone(),
            former: self.former.clone(),
            initial_digest: has_digest.then(|| format_bytes(&self.initial_digest.to_bytes())),
        };
        fields.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Membership {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Fields::deserialize(deserializer)?.validate().map_err(D::Error::custom)
    }
}
