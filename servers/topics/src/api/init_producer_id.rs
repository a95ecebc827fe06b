//! `InitProducerId`: gives an idempotent producer its id.

use crate::broker::Broker;
use crate::kafka::{ErrorCode, InitProducerIdRequest, InitProducerIdResponse};

/// Allocates an id. A transactional producer gets an error that clients do not retry.
pub(super) async fn handle(
    broker: &Broker,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let outcome = match request.transactional_id {
        Some(_) => Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        None => broker.add_producer().await.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
    };

    InitProducerIdResponse {
        throttle_time_ms: 0,
        error_code: outcome.err().unwrap_or_default(),
        producer_id: outcome.unwrap_or(-1),
        producer_epoch: outcome.map_or(-1, |_| 0),
    }
}
