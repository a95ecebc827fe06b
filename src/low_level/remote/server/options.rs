//! Limits of the server for remote clients.

use core::time::Duration;

use crate::types::error::StartError;

/// The limits of [`crate::Node::serve`]. Start from [`ServeOptions::default`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "service", serde(default, deny_unknown_fields))]
pub struct ServeOptions {
    /// The maximum number of open links. Further ones are closed with a reason. Default 256.
    pub links_max: usize,
    /// The maximum number of links per key, so that one client cannot take them all. Default 64.
    pub links_per_key_max: usize,
    /// The maximum number of unanswered requests per link. At the limit, the node stops reading
    /// from the link. Default 128.
    pub requests_max: usize,
    /// The total size of a link's unanswered commands and queries at which the node stops reading.
    /// It can be exceeded by one frame, which may hold a command of the maximum size. Default 1
    /// MiB.
    pub request_bytes_max: usize,
    /// The total size of a link's unsent answers at which the node stops reading. Answers to
    /// requests already received can exceed it. Default 1 MiB.
    pub answer_bytes_max: usize,
    /// The cap on the timeout that a client sets for a request. Default 60 s.
    pub timeout_max: Duration,
    /// The maximum number of sessions that one key may open in one group per minute. Further
    /// attempts are rejected as busy. A group keeps 4,096 sessions and evicts the least recently
    /// used. Default 60.
    pub sessions_per_minute_max: usize,
    /// How long a new link may take to send its greeting. Default 5 s.
    pub greeting_timeout: Duration,
    /// How long a client may leave answers unread before its link is closed. Default 10 s.
    pub stall_timeout: Duration,
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            links_max: 256,
            links_per_key_max: 64,
            requests_max: 128,
            request_bytes_max: 1 << 20,
            answer_bytes_max: 1 << 20,
            timeout_max: Duration::from_secs(60),
            sessions_per_minute_max: 60,
            greeting_timeout: Duration::from_secs(5),
            stall_timeout: Duration::from_secs(10),
        }
    }
}

impl ServeOptions {
    pub(crate) fn check(&self) -> Result<(), StartError> {
        let rules = [
            (self.links_max > 0, "links_max"),
            (self.links_per_key_max > 0, "links_per_key_max"),
            (self.requests_max > 0, "requests_max"),
            (self.request_bytes_max > 0, "request_bytes_max"),
            (self.answer_bytes_max > 0, "answer_bytes_max"),
            (!self.timeout_max.is_zero(), "timeout_max"),
            (self.sessions_per_minute_max > 0, "sessions_per_minute_max"),
            (!self.greeting_timeout.is_zero(), "greeting_timeout"),
            (!self.stall_timeout.is_zero(), "stall_timeout"),
        ];

        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, field)) => Err(StartError::Options(field)),
            None => Ok(()),
        }
    }
}
