//! Checks that this node reads a remote client's commands as the client meant them (rules C2, U7).

use core::num::NonZeroU32;

use crate::low_level::remote::server::executor::{NodeExecutor, codec_rejection};
use crate::runtime::compat::{self, Checker};
use crate::runtime::wire::payload::{self, Payload};
use crate::types::codec::{CodecError, Encoded};
use crate::types::error::{ClientError, Incompatibility, Rejection};
use crate::types::machine::StateMachine;

impl<M: StateMachine> NodeExecutor<M> {
    /// Returns the payload to propose.
    pub(super) fn validate(
        &self,
        payload: Payload,
        removes_defaults: bool,
    ) -> Result<Payload, ClientError> {
        let mut approval = Some(NonZeroU32::MAX);
        let mut may_have_loss = false;
        for part in payload::parts(&payload.bytes, payload.is_group) {
            let decoded = part.and_then(|part| self.decode(part));
            let (command, is_suspect) =
                decoded.map_err(|error| self.undecodable(&payload, error))?;
            self.client.admit(&command)?;
            approval = approval.min(self.client.approval(&[command]));
            may_have_loss |= is_suspect;
        }

        match self.shared.checker().filter(|_| may_have_loss) {
            Some(checker) => checker
                .check_remote(&payload, removes_defaults)
                .map_err(|what| self.unsupported(checker, what)),
            None => Ok(Payload { approval, ..payload }),
        }
    }

    /// Decodes a command, and also returns whether a part of it may have been ignored.
    fn decode(&self, bytes: Encoded<'_>) -> Result<(M::Command, bool), CodecError> {
        let bytes = bytes.with_nesting_max(self.codec.nesting_max());
        match self.codec.inspector() {
            Some(inspector) => (inspector.decode)(bytes),
            None => Ok((self.codec.decode(bytes)?, false)),
        }
    }

    fn undecodable(&self, payload: &Payload, error: CodecError) -> ClientError {
        match self.shared.checker().filter(|_| compat::is_well_formed(payload)) {
            Some(checker) => {
                let objection = checker.check_remote(payload, true).err();
                self.unsupported(checker, objection.unwrap_or(error.0))
            }
            None => codec_rejection(error),
        }
    }

    fn unsupported(&self, checker: &Checker, what: String) -> ClientError {
        let membership = self.shared.membership();
        let ids = membership.members().map(|member| member.id);
        let members = ids.filter(|id| *id == self.replica || checker.is_alike(*id)).collect();
        ClientError::Rejected(Rejection::Unsupported(Box::new(Incompatibility { what, members })))
    }
}
