//! Decides whether a start changes the node's transport, and what it then listens on.

use paxos_transport_quic::Carrier;
use serde::{Deserialize, Serialize};

use crate::service::protocol::transports::Transports;

/// A change of the protocols, the carrier or the adapter that some member may not have made yet.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct TransportChange {
    /// Whether those members reach this node only if it listens on one more protocol.
    pub(crate) needs_listener: bool,
    /// Whether the node has dropped a protocol, or has gained or lost a carrier or an adapter.
    awaits_all: bool,
}

/// Returns the protocols of a node whose setting `transport` has these `names`.
fn in_effect(names: &[String], transports: &Transports) -> Vec<String> {
    let default = if transports.carrier.is_some() { Carrier::Tcp } else { Carrier::Quic };
    if names.is_empty() { vec![default.to_string()] } else { names.to_vec() }
}

impl TransportChange {
    /// Returns the change that is unfinished at a start with `now`. Each pair ends with the setting
    /// `transport`. Release 0.1.5 did not record `before`.
    pub(crate) fn at_start(
        unfinished: Option<Self>,
        (before, protocols): (Option<&Transports>, &[String]),
        (now, new_protocols): (&Transports, &[String]),
    ) -> Option<Self> {
        let Some(before) = before else {
            return (*now != Transports::default()).then(Self::default);
        };
        let kept = in_effect(new_protocols, now);
        let has_dropped = in_effect(protocols, before).iter().any(|name| !kept.contains(name));
        if before == now && !has_dropped {
            return unfinished;
        }

        let listed_quic = protocols.contains(&Carrier::Quic.to_string());
        let needs_listener = match (&before.carrier, &now.carrier) {
            (None, Some(_)) => listed_quic || protocols.is_empty(),
            (Some(_), None) => !listed_quic,
            (None, None) | (Some(_), Some(_)) => unfinished.is_some_and(|old| old.needs_listener),
        };
        let awaits_all = has_dropped
            || before.carrier.is_some() != now.carrier.is_some()
            || before.adapter.is_some() != now.adapter.is_some()
            || unfinished.is_some_and(|old| old.awaits_all);
        Some(Self { needs_listener, awaits_all })
    }

    /// Returns whether it is certainly more than an upgrade or a renamed type. Release 0.1.7
    /// recorded only `needs_listener`.
    pub(crate) fn is_switch(self) -> bool {
        self.awaits_all || self.needs_listener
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
            let change = TransportChange::at_start(None, (before, &listed), (now, &[]));
            assert_eq!(change.expect("a change").protocols(&[], now.carrier.is_some()), expected);
            assert_eq!(TransportChange::at_start(change, (Some(now), &[]), (now, &[])), change);
            assert_eq!(TransportChange::at_start(None, (Some(now), &[]), (now, &[])), None);
        }
        assert_eq!(TransportChange::at_start(None, (None, &[]), (&plain, &[])), None);
    }

    #[test]
    fn dropping_a_protocol_is_a_switch_and_adding_one_is_no_change() {
        let plain = Transports::default();
        let names = |list: &str| list.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let cases = [
            ("", "tcp", Some(true)),
            ("tcp", "quic", Some(true)),
            ("quic tcp", "tcp", Some(true)),
            ("", "quic", None),
            ("", "tcp quic", None),
            ("quic tcp", "tcp quic", None),
        ];

        for (before, now, expected) in cases {
            let change = TransportChange::at_start(
                None,
                (Some(&plain), &names(before)),
                (&plain, &names(now)),
            );
            assert_eq!(change.map(TransportChange::is_switch), expected, "{before} to {now}");
        }
    }
}
