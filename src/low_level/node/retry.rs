//! Decides what a rejection means for a command (rule S7), and whether a local client retries it.

use crate::types::error::{ClientError, Rejection, Uncertainty};

/// Returns a command's error if its last attempt was rejected. `earlier` is the reason why the
/// outcome of an earlier attempt is unknown, if it is.
///
/// A rejection speaks only for its own attempt. A caller that is told "rejected" may send the
/// command again as a new one, and it would then be applied twice.
pub(crate) fn after_rejection(rejection: Rejection, earlier: Option<Uncertainty>) -> ClientError {
    match earlier {
        None => ClientError::Rejected(rejection),
        // Only the session could have told whether the earlier attempt was applied.
        Some(_) if rejection == Rejection::SessionUnknown => {
            ClientError::Unknown(Uncertainty::SessionLost)
        }
        Some(reason) => ClientError::Unknown(reason),
    }
}

/// Whether an earlier attempt may have applied the command.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Attempt {
    /// It was certainly not applied.
    First,
    /// The earlier outcome is unknown, for this reason.
    After(Uncertainty),
}

/// The next step for a command that was sent in a session.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Next<T> {
    /// Return this outcome.
    Done(Result<T, ClientError>),
    /// Retry unchanged: the outcome is unknown, for this reason.
    Retry(Uncertainty),
    /// Retry in a new session: the command was certainly not applied.
    RetryInNewSession,
}

impl Attempt {
    /// Decides the next step from this attempt's outcome and the earlier ones.
    pub(super) fn next_step<T>(self, outcome: Result<T, ClientError>) -> Next<T> {
        match (outcome, self) {
            (Err(ClientError::Unknown(reason)), _) => match reason {
                Uncertainty::LeaderChanged | Uncertainty::LinkLost | Uncertainty::Skipped => {
                    Next::Retry(reason)
                }
                Uncertainty::Timeout | Uncertainty::Stopped | Uncertainty::SessionLost => {
                    Next::Done(Err(ClientError::Unknown(reason)))
                }
            },
            (Err(ClientError::Rejected(Rejection::SessionUnknown)), Self::First) => {
                Next::RetryInNewSession
            }
            // This attempt was not applied, but an earlier one may have been.
            (Err(ClientError::Rejected(Rejection::Superseded)), Self::After(reason)) => {
                Next::Retry(reason)
            }
            (Err(ClientError::Rejected(rejection)), Self::After(reason)) => {
                Next::Done(Err(after_rejection(rejection, Some(reason))))
            }
            (outcome, _) => Next::Done(outcome),
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::Slot;

    use super::*;

    const REASONS: [Uncertainty; 3] =
        [Uncertainty::LeaderChanged, Uncertainty::LinkLost, Uncertainty::Skipped];

    /// **S7** A command is retried only in its original session and with its original number,
    /// unless it certainly was not applied. It is reported as rejected only if no attempt can have
    /// applied it.
    #[test]
    fn rejects_only_if_no_attempt_may_have_applied() {
        let rejections = [
            Rejection::NoLeader,
            Rejection::Busy,
            Rejection::StorageFull,
            Rejection::Superseded,
            Rejection::Stopped,
            Rejection::StaleRequest,
            Rejection::SessionUnknown,
        ];

        for reason in REASONS {
            for rejection in &rejections {
                let outcome: Result<u64, _> = Err(ClientError::Rejected(rejection.clone()));
                let told = Err(ClientError::Rejected(rejection.clone()));
                let lost_session = Err(ClientError::Unknown(Uncertainty::SessionLost));
                let (first, later) = if *rejection == Rejection::SessionUnknown {
                    (Next::RetryInNewSession, Next::Done(lost_session))
                } else if *rejection == Rejection::Superseded {
                    (Next::Done(told), Next::Retry(reason))
                } else {
                    (Next::Done(told), Next::Done(Err(ClientError::Unknown(reason))))
                };

                assert_eq!(Attempt::First.next_step(outcome.clone()), first, "{rejection}");
                assert_eq!(
                    Attempt::After(reason).next_step(outcome),
                    later,
                    "{rejection} after {reason}"
                );
            }
        }
    }

    /// S7: only a command whose outcome is unknown is retried.
    #[test]
    fn retries_lost_requests_but_not_final_outcomes() {
        for attempt in [Attempt::First, Attempt::After(Uncertainty::LinkLost)] {
            for reason in REASONS {
                let outcome: Result<u64, _> = Err(ClientError::Unknown(reason));
                assert_eq!(attempt.next_step(outcome), Next::Retry(reason));
            }

            let slot = Slot::new(7);
            let ends = [
                Ok(1),
                Err(ClientError::ReplyNotKept { slot }),
                Err(ClientError::Unknown(Uncertainty::Timeout)),
                Err(ClientError::Unknown(Uncertainty::Stopped)),
                Err(ClientError::Unknown(Uncertainty::SessionLost)),
            ];

            for outcome in ends {
                assert_eq!(attempt.next_step(outcome.clone()), Next::Done(outcome));
            }
        }
    }
}
