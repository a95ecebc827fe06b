//! Compares and spells the addresses of nodes.
//!
//! Addresses always compare without case. A node keeps DNS names in lower case, and a carrier's names
//! as they were written, because only the carrier knows what they mean.

use std::net::SocketAddr;

use paxos_core::membership::Member;

use crate::settings::Settings;

/// Returns the form in which addresses are compared.
pub(crate) fn canonical(address: &str) -> String {
    address
        .parse()
        .map_or_else(|_| address.to_ascii_lowercase(), |socket: SocketAddr| socket.to_string())
}

pub(crate) fn is_same(one: &str, other: &str) -> bool {
    canonical(one) == canonical(other)
}

pub(crate) fn are_same(one: &[String], other: &[String]) -> bool {
    one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same(one, other))
}

/// Returns the entry of `list` that is the same as `address`.
pub(crate) fn find<'a>(list: &'a [String], address: &str) -> Option<&'a String> {
    list.iter().find(|entry| is_same(entry, address))
}

pub(crate) fn has_address(member: &Member, address: &str) -> bool {
    find(&member.addresses, address).is_some()
}

/// The form in which a node dials and stores addresses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Spelling {
    /// The addresses in the settings, if those have a carrier.
    written: Option<Vec<String>>,
}

impl Spelling {
    pub(crate) fn of(settings: &Settings) -> Self {
        let written = settings.advertise.iter().chain(&settings.peers).chain(&settings.listen);
        Self { written: settings.adapters.carrier.as_ref().map(|_| written.cloned().collect()) }
    }

    pub(crate) fn written(&self) -> &[String] {
        self.written.as_deref().unwrap_or_default()
    }

    /// The settings take precedence, because a membership may have a carrier's names in lower case:
    /// from before the switch to the carrier, or from release 0.1.7.
    pub(crate) fn spell(&self, address: &str) -> String {
        match &self.written {
            Some(written) => find(written, address).map_or(address, String::as_str).to_owned(),
            None => canonical(address),
        }
    }
}
