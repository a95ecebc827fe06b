//! Decides whether a start changes the node's carrier or adapter, and what it then listens on.

use paxos_transport_quic::Carrier;
use serde::{Deserialize, Serialize};

use crate::service::protocol::transports::Transports;

/// A change of the carrier or the adapter that some member may not have made yet.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct TransportChange {
    /// Whether those members reach this node only if it listens on one more protocol.
    pub(crate) needs_listener: bool,
}

impl TransportChange {
    /// Returns the change that is unfinished at a start with `now`. The other arguments are from
    /// the last start, and release 0.1.5 did not record `before`.
    pub(crate) fn at_start(
        unfinished: Option<Self>,
        protocols: &[String],
        before: Option<&Transports>,
        now: &Transports,
    ) -> Option<Self> {
        let Some(before) = before else {
            return (*now != Transports::default()).then(Self::default);
        };
        if before == now {
            return unfinished;
        }

        let listed_quic = protocols.contains(&Carrier::Quic.to_string());
        let needs_listener = match (&before.carrier, &now.carrier) {
            (None, Some(_)) => listed_quic || protocols.is_empty(),
            (Some(_), None) => !listed_quic,
            (None, None) | (Some(_), Some(_)) => unfinished.is_some_and(|old| old.needs_listener),
        };
        Some(Self { needs_listener })
    }

    /// Returns the protocols to listen on meanwhile, if those are more than the `configured` ones.
    /// A node that has gained a carrier keeps QUIC, and one that has lost it adds TCP.
    pub(crate) fn protocols(
        self,
        configured: &[Carrier],
        has_carrier: bool,
    ) -> Option<[Carrier; 2]> {
        let both =
            if has_carrier { [Carrier::Tcp, Carrier::Quic] } else { [Carrier::Quic, Carrier::Tcp] };
        (self.needs_listener && !configured.contains(&both[1])).then_some(both)
    }
}

#[cfg(test)]
mod tests {
    use paxos_transport_quic::Carrier::{Quic, Tcp};

    use super::*;

    #[test]
    fn only_a_known_change_of_carrier_opens_a_second_listener() {
        let plain = Transports::default();
        let carried = Transports { carrier: Some("A".to_owned()), adapter: None };
        let renamed = Transports { carrier: Some("B".to_owned()), adapter: None };
        let cases = [
            ("", Some(&plain), &carried, Some([Tcp, Quic])),
            ("", Some(&carried), &plain, Some([Quic, Tcp])),
            ("tcp", Some(&plain), &carried, None),
            ("tcp quic", Some(&carried), &plain, None),
            ("", Some(&carried), &renamed, None),
            ("", None, &carried, None),
        ];

        for (listed, before, now, expected) in cases {
            let listed: Vec<_> = listed.split_whitespace().map(str::to_owned).collect();
            let change = TransportChange::at_start(None, &listed, before, now);
            assert_eq!(change.expect("a change").protocols(&[], now.carrier.is_some()), expected);
            assert_eq!(TransportChange::at_start(change, &[], Some(now), now), change);
            assert_eq!(TransportChange::at_start(None, &[], Some(now), now), None);
        }
        assert_eq!(TransportChange::at_start(None, &[], None, &plain), None);
    }
}
