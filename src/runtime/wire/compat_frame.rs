//! The frames in which nodes check each other's commands. The layout is in docs/formats/app.md.

use bytes::{Buf, BufMut, Bytes};

use crate::runtime::wire::payload::Payload;

/// The longest objection to a command.
pub(crate) const OBJECTION_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CompatFrame {
    /// Asks whether the receiver reads these commands without loss.
    Question { number: u64, payload: Payload },
    /// Says what the sender lacks. The objection is empty if it lacks nothing.
    Answer { number: u64, objection: String },
    /// The sender's encoded lineage.
    Lineage(Bytes),
}

impl CompatFrame {
    pub(super) fn put(&self, out: &mut impl BufMut) {
        let (step, number, body) = match self {
            Self::Question { number, payload } => {
                (payload.is_group.into(), *number, &payload.bytes[..])
            }
            Self::Answer { number, objection } => (2, *number, objection.as_bytes()),
            Self::Lineage(lineage) => (3, 0, &lineage[..]),
        };

        out.put_u8(step);
        out.put_u64_le(number);
        out.put_u32_le(body.len() as u32);
        out.put_slice(body);
    }

    pub(super) fn take(rest: &mut Bytes) -> Option<Self> {
        let step = rest.try_get_u8().ok()?;
        let number = rest.try_get_u64_le().ok()?;
        let len = rest.try_get_u32_le().ok()? as usize;
        let body = (len <= rest.len()).then(|| rest.split_to(len))?;
        match step {
            0 | 1 => Some(Self::Question { number, payload: Payload::new(body, step == 1) }),
            2 if len <= OBJECTION_BYTES_MAX => {
                Some(Self::Answer { number, objection: String::from_utf8(body.into()).ok()? })
            }
            3 if number == 0 => Some(Self::Lineage(body)),
            _ => None,
        }
    }
}
