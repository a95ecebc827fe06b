//! Limits of the server for remote clients.

use core::time::Duration;

use crate::error::StartError;

/// The bounds of [`Node::serve`]. Start from [`ServeOptions::default`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ServeOptions {
    /// How many links there may be at once; one more is closed, which says so. Default 256.
    pub links_max: usize,
    /// How many of them one key may have, so that one client cannot take them all. Default 64.
    pub links_per_key_max: usize,
    /// How many requests of one link may be unanswered; beyond, the link is not read. Default 128.
    pub requests_max: usize,
    /// How many bytes the commands and queries of one link's unanswered requests may have; beyond,
    /// the link is not read. One frame more may be there, which is as large as a command may be.
    /// Default 1 MiB.
    pub request_bytes_max: usize,
    /// How many bytes of answers a link may owe its client; beyond, it is not read. The answers to
    /// the requests taken before may come on top. Default 1 MiB.
    pub answer_bytes_max: usize,
    /// The longest time that a request may take, whatever its client says. Default 60 s.
    pub timeout_max: Duration,
    /// How many sessions the clients of one key may open within a minute; one more is refused as
    /// busy. The cluster knows 4,096 sessions at a time, and forgets those that were not used for the
    /// longest first. Default 60.
    pub sessions_per_minute_max: usize,
    /// How long a client may take for its greeting. Default 5 s.
    pub greeting_timeout: Duration,
    /// How long a client may leave answers untaken before its link is closed. Default 10 s.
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
    pub(super) fn check(&self) -> Result<(), StartError> {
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
