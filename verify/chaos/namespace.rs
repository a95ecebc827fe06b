//! Per-replica network namespaces and their packet filters. Requires root.
//!
//! # Invariants
//!
//! - A namespace is announced to the guard before it is created.
//! - A namespace reaches only the host end of its veth pair and that of the first pair, where the
//!   proxy is. So peers communicate only through the proxy.
//! - The filter affects only UDP, so clients always reach their replica.

use std::net::{IpAddr, Ipv4Addr};

use crate::capabilities::must;
use crate::guard::{DIR_PREFIX, Guard, Resource};

/// The program that configures the packet filter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Filter {
    Nft,
    Iptables,
}

/// The namespace of one replica.
#[derive(Clone, Debug)]
pub(crate) struct Netns {
    pub(crate) name: String,
    /// The address at the host end.
    pub(crate) outside: IpAddr,
    /// The address of the replica.
    pub(crate) inside: IpAddr,
}

/// Creates the namespace of the replica with this index.
pub(crate) fn make(place: usize, guard: &Guard) -> Result<Netns, String> {
    let id = std::process::id();
    let name = format!("{DIR_PREFIX}{id}-{place}");
    // 198.18.0.0/15 is reserved for network tests. Each veth pair gets a /30.
    let (third, fourth) = ((id % 250) as u8, 4 * place as u8);
    let outside = Ipv4Addr::new(198, 18, third, fourth + 1);
    let inside = Ipv4Addr::new(198, 18, third, fourth + 2);
    let (here, there) = (format!("pc{id}h{place}"), format!("pc{id}n{place}"));
    guard.announce(&Resource::Namespace(name.clone()))?;
    must("ip", &["netns", "add", &name])?;
    let pair = ["link", "add", &here, "type", "veth", "peer", "name", &there, "netns", &name];
    must("ip", &pair)?;
    must("ip", &["address", "add", &format!("{outside}/30"), "dev", &here])?;
    must("ip", &["link", "set", &here, "up"])?;
    must("ip", &["-n", &name, "address", "add", &format!("{inside}/30"), "dev", &there])?;
    must("ip", &["-n", &name, "link", "set", &there, "up"])?;
    must("ip", &["-n", &name, "link", "set", "lo", "up"])?;
    if place > 0 {
        let proxy = Ipv4Addr::new(198, 18, third, 1).to_string();
        must("ip", &["-n", &name, "route", "add", &proxy, "via", &outside.to_string()])?;
    }
    Ok(Netns { name, outside: outside.into(), inside: inside.into() })
}

/// Creates the filter chain and verifies that it works.
pub(crate) fn prepare_filter(filter: Filter, name: &str) -> Result<(), String> {
    match filter {
        Filter::Nft => {
            within(name, &["nft", "add", "table", "inet", "chaos"])?;
            let hook = "{ type filter hook output priority 0 ; }";
            within(name, &["nft", "add", "chain", "inet", "chaos", "out", hook])?;
        }
        Filter::Iptables => {}
    }
    // Try both kinds of rule.
    drop_packets(filter, name, &[9], 500)?;
    drop_packets(filter, name, &[9, 10], 1000)?;
    clear(filter, name).map(drop)
}

/// Drops `permille` of the outgoing UDP packets to `ports`.
pub(crate) fn drop_packets(
    filter: Filter,
    name: &str,
    ports: &[u16],
    permille: u64,
) -> Result<(), String> {
    let ports: Vec<_> = ports.iter().map(u16::to_string).collect();
    let ports = ports.join(",");
    // The tools reject a probability of one.
    let always = permille >= 1000;
    match filter {
        Filter::Nft => {
            let (set, chance) = (format!("{{ {ports} }}"), permille.to_string());
            let rule = ["nft", "add", "rule", "inet", "chaos", "out", "udp", "dport", &set];
            let random = ["numgen", "random", "mod", "1000", "<", &chance];
            let random = if always { &[][..] } else { &random };
            within(name, &[&rule[..], random, &["counter", "drop"]].concat())?;
        }
        Filter::Iptables => {
            let chance = format!("0.{permille:03}");
            let rule = ["iptables", "-A", "OUTPUT", "-p", "udp", "-m", "multiport", "--dports"];
            let random = ["-m", "statistic", "--mode", "random", "--probability", &chance];
            let random = if always { &[][..] } else { &random };
            within(name, &[&rule[..], &[&ports], random, &["-j", "DROP"]].concat())?;
        }
    }
    Ok(())
}

/// Removes all rules and returns how many packets they dropped.
pub(crate) fn clear(filter: Filter, name: &str) -> Result<u64, String> {
    match filter {
        Filter::Nft => {
            let text = within(name, &["nft", "list", "chain", "inet", "chaos", "out"])?;
            within(name, &["nft", "flush", "chain", "inet", "chaos", "out"])?;
            let after_counter = text.split("counter packets ").skip(1);
            Ok(after_counter.filter_map(first_number).sum())
        }
        Filter::Iptables => {
            let text = within(name, &["iptables", "-L", "OUTPUT", "-v", "-x", "-n"])?;
            within(name, &["iptables", "-F", "OUTPUT"])?;
            Ok(text.lines().filter(|line| line.contains("DROP")).filter_map(first_number).sum())
        }
    }
}

fn first_number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}

fn within(name: &str, command: &[&str]) -> Result<String, String> {
    must("ip", &[&["netns", "exec", name][..], command].concat())
}
