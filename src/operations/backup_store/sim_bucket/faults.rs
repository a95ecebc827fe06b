//! The faults of a simulated bucket's requests.

use core::time::Duration;
use std::time::SystemTime;

use paxos_core::sim::Rng;

/// A kind of request to a bucket.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum BucketRequest {
    /// Lists a page of objects.
    List,
    /// Returns an object's size.
    Size,
    /// Reads a range of an object.
    Read,
    /// Writes a whole object.
    Put,
    /// Deletes an object.
    Delete,
    /// Starts an upload in parts.
    StartUpload,
    /// Stores a part.
    PutPart,
    /// Joins the parts.
    FinishUpload,
    /// Discards the parts.
    AbortUpload,
    /// Lists the unfinished uploads.
    ListUploads,
}

impl BucketRequest {
    /// Every kind.
    pub const ALL: &[Self] = &[
        Self::List,
        Self::Size,
        Self::Read,
        Self::Put,
        Self::Delete,
        Self::StartUpload,
        Self::PutPart,
        Self::FinishUpload,
        Self::AbortUpload,
        Self::ListUploads,
    ];
}

/// What a fault does to a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum FaultEffect {
    /// It fails with an error that invites a retry.
    Fail,
    /// It is denied.
    Refuse,
    /// It is neither executed nor answered.
    Hang,
    /// It is executed, and then its connection breaks.
    LoseReply,
}

impl FaultEffect {
    /// Every effect.
    pub const ALL: &[Self] = &[Self::Fail, Self::Refuse, Self::Hang, Self::LoseReply];
}

/// A fault, and the requests that it affects.
#[derive(Clone, Debug)]
#[must_use]
#[doc(hidden)]
pub struct BucketFault {
    effect: FaultEffect,
    request: Option<BucketRequest>,
    key: String,
    times: Option<u64>,
    period: Option<Duration>,
}

impl BucketFault {
    /// Affects every request until [`super::SimBucket::heal`].
    pub fn new(effect: FaultEffect) -> Self {
        Self { effect, request: None, key: String::new(), times: None, period: None }
    }

    /// Limits it to one kind of request.
    pub fn on(self, request: BucketRequest) -> Self {
        Self { request: Some(request), ..self }
    }

    /// Limits it to the keys that contain this text.
    pub fn key(self, text: impl Into<String>) -> Self {
        Self { key: text.into(), ..self }
    }

    /// Limits it to the next `count` requests that it matches.
    pub fn times(self, count: u64) -> Self {
        Self { times: Some(count), ..self }
    }

    /// Ends it after this long, by the bucket's clock.
    pub fn lasting(self, period: Duration) -> Self {
        Self { period: Some(period), ..self }
    }

    /// Draws a fault that strikes once, for a period, or always for one of `keys`.
    pub(super) fn random(rng: &mut Rng, keys: &[String]) -> Self {
        let mut fault = Self::new(*pick(rng, FaultEffect::ALL));
        if rng.below(4) > 0 {
            fault = fault.on(*pick(rng, BucketRequest::ALL));
        }

        match rng.below(3) {
            0 if !keys.is_empty() => fault.key(pick(rng, keys)),
            1 => fault.times(1),
            _ => fault.lasting(Duration::from_secs(1 << rng.below(9))),
        }
    }

    /// Returns its effect on a request, and counts that.
    pub(super) fn strike(
        &mut self,
        request: BucketRequest,
        key: &str,
        injected: SystemTime,
        now: SystemTime,
    ) -> Option<FaultEffect> {
        let age = now.duration_since(injected).unwrap_or_default();
        let is_over = self.times == Some(0) || self.period.is_some_and(|period| age >= period);
        if is_over || self.request.is_some_and(|kind| kind != request) || !key.contains(&self.key) {
            return None;
        }

        self.times = self.times.map(|times| times - 1);
        Some(self.effect)
    }
}

pub(super) fn pick<'a, T>(rng: &mut Rng, items: &'a [T]) -> &'a T {
    &items[rng.below(items.len() as u64) as usize]
}
