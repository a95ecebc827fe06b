//! The keys that one connection watches.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use resp_server::budget::{Budget, Reservation};

use crate::limits::WATCH_BYTES_MAX;
use crate::server::backend::{Backend, Failure};
use crate::server::gateway::Gateway;
use crate::store::op::{Moment, Outcome, Read, Watched};

/// The bytes counted for each key, besides its own.
const KEY_OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
pub(crate) struct Watch {
    keys: BTreeMap<Bytes, Moment>,
    bytes: usize,
    reservation: Reservation,
    /// Whether a `WATCH` failed, so that `EXEC` must apply nothing.
    pub(crate) has_failed: bool,
}

impl Watch {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self {
            keys: BTreeMap::new(),
            bytes: 0,
            reservation: Reservation::new(budget),
            has_failed: false,
        }
    }

    pub(crate) async fn add<B: Backend>(
        &mut self,
        gateway: &Gateway<B>,
        mut keys: Vec<Bytes>,
    ) -> Result<(), Failure> {
        keys.retain(|key| !self.keys.contains_key(key));
        self.bytes += keys.iter().map(|key| key.len() + KEY_OVERHEAD_BYTES).sum::<usize>();
        if self.bytes > WATCH_BYTES_MAX {
            return Err(Failure::TooLarge(format!(
                "watched keys have at most {WATCH_BYTES_MAX} bytes"
            )));
        }
        if !self.reservation.resize(self.bytes) {
            return Err(Failure::Busy("the buffers for clients' requests are full".into()));
        }

        // Reading the keys makes those that are overdue expire before the moment.
        let executed = gateway.read(vec![Read::Exists(keys.clone()), Read::Moment]).await?;
        let Some(&Outcome::Moment(since)) = executed.outcomes.last() else {
            unreachable!("neither read returns values, so both are executed");
        };
        self.keys.extend(keys.iter().map(|key| (Bytes::copy_from_slice(key), since)));
        Ok(())
    }

    pub(crate) fn into_keys(self) -> Watched {
        self.keys.into_iter().collect()
    }
}
