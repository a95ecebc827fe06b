//! Renders the `INFO` reply. Scripts depend on its section and field names.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use paxos::service::Health;
use resp_server::connection::Handler as _;
use resp_server::info::Section;

use crate::handler::StoreHandler;
use crate::host::Gateway;

type Fields = fn(Section, &Gateway) -> Section;

const SECTIONS: [(&str, Fields); 4] =
    [("Server", server), ("Clients", clients), ("Stats", stats), ("Sharding", sharding)];

/// Returns the named sections, or all if there are no names. Unknown ones are left out, as in Redis.
pub(crate) fn text(gateway: &Gateway, names: &[Bytes]) -> String {
    let is_named = |it: &str| names.iter().any(|name| name.eq_ignore_ascii_case(it.as_bytes()));
    let wants_all = names.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let sections = SECTIONS.iter().filter(|(name, _)| wants_all || is_named(name));
    let texts = sections.map(|(name, fields)| fields(Section::new(name), gateway).0);
    texts.collect::<Vec<_>>().join("\r\n")
}

fn server(section: Section, gateway: &Gateway) -> Section {
    section
        .line("server_name", StoreHandler::SERVER)
        .line("server_version", env!("CARGO_PKG_VERSION"))
        .line("process_id", std::process::id())
        .line("uptime_in_seconds", gateway.server.started.elapsed().as_secs())
}

fn clients(section: Section, gateway: &Gateway) -> Section {
    section
        .line("connected_clients", gateway.server.connections())
        .line("maxclients", gateway.server.clients_max)
}

fn stats(section: Section, Gateway { server, .. }: &Gateway) -> Section {
    section
        .line("total_connections_received", server.accepted.load(Ordering::Relaxed))
        .line("rejected_connections", server.refused.load(Ordering::Relaxed))
        .line("total_commands_processed", server.commands.load(Ordering::Relaxed))
}

fn sharding(section: Section, Gateway { hosted, .. }: &Gateway) -> Section {
    let overview = hosted.overview();
    let hosts = &overview.hosts;
    let shards = &overview.shards;
    let own = hosts.iter().find(|host| Some(host.id) == overview.own);
    let one_line = |text: &str| text.replace(['\r', '\n'], " ");
    let usages = || shards.iter().filter_map(|shard| shard.usage);
    let clock_fault = own.and_then(|host| host.clock_fault.as_deref());
    let health = hosted.service().health();
    let health = if let Health::Unready(problem) = health {
        problem.to_string()
    } else {
        health.to_string()
    };

    section
        .line("host_id", overview.own.unwrap_or(0))
        .line("health", one_line(&health))
        .line("clock_fault", one_line(clock_fault.unwrap_or("")))
        .line("hosts", hosts.len())
        .line("hosts_reachable", hosts.iter().filter(|host| host.is_reachable).count())
        .line("shards", shards.len())
        .line("shards_with_leader", usages().count())
        .line("shards_degraded", shards.iter().filter(|shard| shard.is_degraded()).count())
        .line("shards_under_replicated", overview.under_replicated())
        .line("shards_held", own.map_or(0, |host| host.replicas))
        .line("shards_led", own.map_or(0, |host| host.leaders))
        .line("moves", shards.iter().filter(|shard| shard.moving_to.is_some()).count())
        .line("splits", overview.splits.len())
        .line("merges", hosted.store().map().merges().count())
        .line("keys", usages().map(|usage| usage.keys).sum::<usize>())
        .line("locks", usages().map(|usage| usage.locks).sum::<usize>())
}
