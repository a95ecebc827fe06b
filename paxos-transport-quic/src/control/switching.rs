//! What a host needs of an endpoint while its cluster switches the transport.

use paxos_core::port::ClientLink;

use super::{ControlEndpoint, DialError};
use crate::paths::LinkPath;

impl ControlEndpoint {
    /// Returns the paths that it is configured with, except the spare one.
    #[doc(hidden)]
    pub fn own_paths(&self) -> &[LinkPath] {
        &self.port().paths.own
    }

    /// Returns the path of [`crate::ControlOptions::spare`].
    #[doc(hidden)]
    pub fn spare_path(&self) -> Option<LinkPath> {
        self.port().paths.spare
    }

    /// Returns whether a connection can come to run on a path that is not one of its own.
    #[doc(hidden)]
    pub fn has_other_paths(&self) -> bool {
        self.spare_path().is_some() || self.port().falls_back_to_tcp()
    }

    /// Like [`ControlEndpoint::connect`], but only over `paths`, and without a fallback.
    #[doc(hidden)]
    pub async fn connect_over(
        &self,
        address: &str,
        paths: &[LinkPath],
    ) -> Result<Box<dyn ClientLink>, DialError> {
        self.open_stream(address, Some(paths)).await
    }

    /// From now on, dials the spare path only after the others have failed. Otherwise it wins
    /// whenever they are slow to connect.
    #[doc(hidden)]
    pub fn put_spare_path_last(&self) {
        self.port().paths.put_spare_last();
    }
}
