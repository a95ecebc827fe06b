//! The configuration of a control endpoint.

use crate::carrier::Carrier;
use crate::error::QuicError;
use crate::limits::Limits;
use crate::port::Port;
use crate::stream_carrier::CustomCarrier;

/// The carriers and limits of a [`crate::ControlEndpoint`], and of a transport that runs on it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ControlOptions {
    /// The timeouts and limits.
    pub limits: Limits,
    /// The carriers to listen on and to dial, the preferred one first. Empty means QUIC, or TCP if
    /// `custom` is set. [`Carrier::TcpPlain`] is refused.
    ///
    /// Without QUIC, no UDP socket is opened. Without TCP, nothing listens on TCP, but an address
    /// that is silent on UDP is also dialled there.
    pub carriers: Vec<Carrier>,
    /// A carrier that takes the place of TCP.
    pub custom: Option<CustomCarrier>,
    /// The one of `carriers` that is there only for members that have yet to switch transport.
    #[doc(hidden)]
    pub spare: Option<Carrier>,
}

impl ControlOptions {
    /// Creates options for QUIC.
    pub fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    pub(super) fn port(&self) -> Result<Port, QuicError> {
        self.limits.check()?;
        if self.carriers.contains(&Carrier::TcpPlain) {
            return Err(QuicError::PlainControl);
        }

        let mut carriers = self.carriers.clone();
        if carriers.is_empty() {
            carriers.push(if self.custom.is_some() { Carrier::Tcp } else { Carrier::Quic });
        }
        Ok(Port::new(carriers, self.spare, self.custom.clone(), self.limits.clone()))
    }
}
