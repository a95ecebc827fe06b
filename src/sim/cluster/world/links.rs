//! Which machine has which address, and whether and how fast one reaches another.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use paxos_core::sim::Rng;

/// The start of a range that is reserved for tests (RFC 2544).
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
/// The longest one-way delay of a healthy link.
const DELAY_MILLIS_MAX: u64 = 3;

pub(super) type MachineId = usize;

pub(super) struct Interface {
    pub(super) address: IpAddr,
    pub(super) is_on: bool,
    /// The milliseconds that the machine adds to each path from it or to it.
    pub(super) distance: u64,
    /// The rate at which it sends, if that is limited.
    pub(super) bytes_per_milli: Option<u64>,
    /// When it will have sent all that it was given, in microseconds.
    idle_at: u64,
}

pub(super) struct Links {
    rng: Rng,
    /// Indexed by [`MachineId`].
    pub(super) interfaces: Vec<Interface>,
    addresses_used: u32,
    blocked: BTreeSet<(MachineId, MachineId)>,
    extra_delays: BTreeMap<(MachineId, MachineId), u64>,
}

impl Links {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            rng,
            interfaces: Vec::new(),
            addresses_used: 0,
            blocked: BTreeSet::new(),
            extra_delays: BTreeMap::new(),
        }
    }

    pub(super) fn new_address(&mut self) -> IpAddr {
        self.addresses_used += 1;
        Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + self.addresses_used).into()
    }

    pub(super) fn add_machine(&mut self) -> MachineId {
        let address = self.new_address();
        self.interfaces.push(Interface {
            address,
            is_on: true,
            distance: 0,
            bytes_per_milli: None,
            idle_at: 0,
        });
        self.interfaces.len() - 1
    }

    /// Returns the machine that `address` means on machine `from`.
    pub(super) fn holder(&self, from: MachineId, address: IpAddr) -> Option<MachineId> {
        if address.is_loopback() || address.is_unspecified() {
            return Some(from);
        }
        self.interfaces.iter().position(|interface| interface.address == address)
    }

    pub(super) fn reaches(&self, from: MachineId, to: MachineId) -> bool {
        from == to || (self.interfaces[to].is_on && !self.blocked.contains(&(from, to)))
    }

    /// Draws a one-way delay, which is never zero.
    pub(super) fn delay(&mut self, from: MachineId, to: MachineId) -> u64 {
        let extra = self.extra_delays.get(&(from, to)).unwrap_or(&0);
        let distance = self.interfaces[from].distance + self.interfaces[to].distance;
        self.rng.between(1, DELAY_MILLIS_MAX) + extra + if from == to { 0 } else { distance }
    }

    /// Queues `bytes` behind all that `from` is sending, and returns when they have left it.
    pub(super) fn transmit(&mut self, now: u64, from: MachineId, bytes: usize) -> u64 {
        let interface = &mut self.interfaces[from];
        let Some(bytes_per_milli) = interface.bytes_per_milli else { return now };
        interface.idle_at =
            interface.idle_at.max(now * 1000) + bytes as u64 * 1000 / bytes_per_milli;
        interface.idle_at / 1000
    }

    pub(super) fn set_extra_delay(&mut self, from: MachineId, to: MachineId, extra: u64) {
        self.extra_delays.insert((from, to), extra);
    }

    pub(super) fn block(&mut self, from: MachineId, to: MachineId) {
        self.blocked.insert((from, to));
    }

    pub(super) fn unblock(&mut self, from: MachineId, to: MachineId) {
        self.blocked.remove(&(from, to));
    }
}
