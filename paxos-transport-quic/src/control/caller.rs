//! The process at the other end of an accepted control connection, and what it may do.

use paxos_core::membership::Member;
use rustls::pki_types::CertificateDer;

use crate::bind;
use crate::certificate::Chain;
use crate::clock::unix_now;
use crate::credentials::{ClusterCredentials, Holder, NotANode};
use crate::pin::pin_of;

/// The authenticated process at the other end of a [`crate::ControlStream`].
#[derive(Debug)]
#[doc(hidden)]
pub struct Caller {
    pub(super) credentials: ClusterCredentials,
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

impl Caller {
    /// Returns whether its credentials allow it to be the node at `address` (`host:port`). The
    /// cluster's secret allows that for any address, and a client's credentials for none.
    pub fn may_be_node_at(&self, address: &str) -> bool {
        self.check_node_at(address).is_ok()
    }

    /// Like [`Caller::may_be_node_at`], with the reason why not.
    pub fn check_node_at(&self, address: &str) -> Result<(), NotANode> {
        let host = bind::host_of(address);
        let verified = self.credentials.verify_node(self.chain(), unix_now(), &host);
        verified.map_err(|why| NotANode(why.to_string()))
    }

    /// Returns whether it may be `member`: with a secret it has the member's key, and otherwise a
    /// node's certificate for the member's host.
    pub fn may_be(&self, member: &Member) -> bool {
        let has_key = || pin_of(self.chain().0).is_ok_and(|pin| member.keys.contains(&pin));
        (self.credentials.derived().is_none() || has_key())
            && member.addresses.iter().any(|address| self.may_be_node_at(address))
    }

    /// Returns whether it was admitted only because the previous secret is accepted.
    pub fn has_only_previous_secret(&self) -> bool {
        self.credentials.has_previous_secret()
            && !matches!(
                self.credentials.policy().identify(self.chain(), unix_now()),
                Ok(Holder { is_node: true, .. })
            )
    }

    /// Returns its name and rights, or `None` if its credentials are no longer accepted.
    pub fn holder(&self) -> Option<Holder> {
        self.credentials.identify(self.chain(), unix_now()).ok()
    }

    fn chain(&self) -> Chain<'_> {
        self.certificates.split_first().expect("a caller is admitted by its certificate")
    }
}
