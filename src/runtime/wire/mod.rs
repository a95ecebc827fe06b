//! Encodings of the frames and payloads that nodes exchange outside the core protocol.

pub(crate) mod backlog;
pub(crate) mod call_frame;
pub(crate) mod compat_frame;
pub(crate) mod envelope;
pub(crate) mod fitness;
pub(crate) mod frame;
pub(crate) mod in_transit;
pub(crate) mod link_load;
pub(crate) mod liveness;
pub(crate) mod offer;
pub(crate) mod payload;
pub(crate) mod promise_pages;
pub(crate) mod quiescence;
pub(crate) mod replay;
pub(crate) mod round_trip;
pub(crate) mod router;
pub(crate) mod settled;
pub(crate) mod stretch;
pub(crate) mod switch_frame;

/// Why a peer is refused whose answer shows such a release. It follows the peer's name.
pub(crate) const OUTDATED: &str = "runs a release before 0.1.8, which cannot work with this one";
pub(crate) const UPGRADE_STEPS: &str = "upgrade its cluster to 0.1.8 and then to 0.1.9 first, one \
    node at a time, or stop the whole cluster and start it on this release";
