//! Warns before an identity's certificates expire.
//!
//! Certificates are checked only in handshakes, so an expired one goes unnoticed until a link has
//! to reconnect. Warnings start in the last quarter of the lifetime, at most 30 days ahead: later
//! than tools that renew at two thirds, so a working renewal causes none.

use core::time::Duration;

use tokio::task::AbortHandle;

use crate::certificate::{Validity, timestamp};
use crate::clock::unix_now;
use crate::identity::Identity;

const NOTICE_SECONDS_MAX: u64 = 30 * 24 * 3600;
const REPEAT_SECONDS: u64 = 3600;
/// The longest sleep, so that a new certificate or a corrected clock is noticed.
const CHECK_SECONDS: u64 = 60;

/// A background task that logs the warnings until it is dropped.
#[derive(Debug)]
pub(crate) struct ExpiryWatch(AbortHandle);

impl ExpiryWatch {
    /// `owner` names the identity in the log.
    pub(crate) fn start(identity: &Identity, owner: String) -> Self {
        Self(tokio::spawn(watch(identity.clone(), owner)).abort_handle())
    }
}

impl Drop for ExpiryWatch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    Valid,
    Expiring,
    Expired,
}

/// Returns the state at `now`, and the seconds until it changes.
fn state(Validity { not_before, not_after }: Validity, now: u64) -> (State, u64) {
    let notice = (not_after.saturating_sub(not_before) / 4).min(NOTICE_SECONDS_MAX);
    let warn_from = not_after - notice;
    if now < warn_from {
        (State::Valid, warn_from - now)
    } else if now <= not_after {
        (State::Expiring, not_after - now + 1)
    } else {
        (State::Expired, u64::MAX)
    }
}

impl Identity {
    /// Returns whether a supplied certificate has expired, or is in the last quarter of its lifetime
    /// and expires within 30 days.
    pub fn needs_renewal(&self) -> bool {
        let now = unix_now().as_secs();
        self.validity().is_some_and(|validity| state(validity, now).0 != State::Valid)
    }
}

async fn watch(identity: Identity, owner: String) {
    let mut logged = None;
    let mut logged_at = 0;
    loop {
        let mut pause = CHECK_SECONDS;
        if let Some(validity) = identity.validity() {
            let now = unix_now().as_secs();
            let (state, lasts) = state(validity, now);
            let repeat = state != State::Valid && now.abs_diff(logged_at) >= REPEAT_SECONDS;
            if logged != Some((validity, state)) || repeat {
                log(&owner, state, &timestamp(validity.not_after));
                logged = Some((validity, state));
                logged_at = now;
            }
            pause = pause.min(lasts);
        }
        tokio::time::sleep(Duration::from_secs(pause)).await;
    }
}

fn log(owner: &str, state: State, not_after: &str) {
    match state {
        State::Valid => tracing::info!(owner, not_after, "certificate in use"),
        State::Expiring => tracing::warn!(owner, not_after, "certificate expires soon; renew it"),
        State::Expired => tracing::error!(
            owner,
            not_after,
            "certificate has expired; an authority refuses new connections until it is renewed"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_is_a_quarter_of_the_lifetime_and_at_most_thirty_days() {
        const DAY: u64 = 24 * 3600;
        for (lifetime, notice) in [(DAY, DAY / 4), (365 * DAY, 30 * DAY)] {
            let validity = Validity { not_before: 0, not_after: lifetime };
            assert_eq!(state(validity, lifetime - notice - 1), (State::Valid, 1));
            assert_eq!(state(validity, lifetime - notice).0, State::Expiring);
            assert_eq!(state(validity, lifetime), (State::Expiring, 1));
            assert_eq!(state(validity, lifetime + 1).0, State::Expired);
        }
    }
}
