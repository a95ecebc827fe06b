//! Keeps the service's disk work from blocking the runtime.

use crate::base::blocking::spawn_blocking;
use crate::service::error::ServiceError;
use crate::types::error::StopReason;

/// Runs disk work off the runtime's threads.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ServiceError> + Send + 'static,
) -> Result<T, ServiceError> {
    match spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(outcome) => outcome,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => Err(ServiceError::Stopped(StopReason::RuntimeDropped)),
    }
}
