//! The codec of the apply task, which refuses to ignore a field that a later release has used.

use std::sync::Arc;

use bytes::Bytes;

use crate::runtime::shared::Shared;
use crate::types::codec::inspector::Inspector;
use crate::types::codec::{CodecError, CommandCodec, Encoded};

struct LogCodec<C> {
    codec: Arc<dyn CommandCodec<C>>,
    inspector: Inspector<C>,
    shared: Arc<Shared>,
}

/// Returns `codec` with the check of rule U8, if it can inspect its commands.
pub(crate) fn checked<C: 'static>(
    codec: &Arc<dyn CommandCodec<C>>,
    shared: &Arc<Shared>,
) -> Arc<dyn CommandCodec<C>> {
    let codec = Arc::clone(codec);
    match codec.inspector() {
        Some(inspector) => Arc::new(LogCodec { codec, inspector, shared: Arc::clone(shared) }),
        None => codec,
    }
}

impl<C: 'static> CommandCodec<C> for LogCodec<C> {
    fn encode(&self, command: &C) -> Result<Bytes, CodecError> {
        self.codec.encode(command)
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<C, CodecError> {
        let (command, may_have_loss) = (self.inspector.decode)(bytes)?;
        if may_have_loss
            && let Some(checker) = self.shared.checker()
            && checker.check_logged(&bytes)?
        {
            self.shared.note_ignored_field();
        }
        Ok(command)
    }

    fn nesting_max(&self) -> usize {
        self.codec.nesting_max()
    }
}
