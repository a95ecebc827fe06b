//! Three hosts in one process, on loopback, with nothing to configure.

use std::fmt::Write as _;
use std::time::Duration;

use paxos::process::Allowance;
use paxos::{Secret, Settings};
use resp_server::limits::CONNECTIONS_MAX;
use server_kit::demo::{Demo, DemoHost, HOSTS};
use server_kit::listen::keep_protections;
use shard_store::{Hosted, Options};

use crate::cli::DemoOptions;
use crate::host::Host;

const BASE_PORT_DEFAULT: u16 = 7400;
/// The hosts share one clock, so any bound holds.
const CLOCK_BOUND: Duration = Duration::from_millis(1);

/// Opens the hosts, and returns them with the text to print when they are ready.
pub(crate) async fn open(options: &DemoOptions) -> Result<(Vec<Host>, String), String> {
    let allowance = Allowance::claim(HOSTS.into(), CONNECTIONS_MAX)?;
    let demo =
        Demo::prepare("shard-store", &options.data, options.base_port, BASE_PORT_DEFAULT).await?;
    let secret: Secret = demo.secret(&Secret::generate_text())?;

    let mut hosts = Vec::new();
    let mut banner = String::new();
    for DemoHost { dir, clients, client_address, status, status_address, peer_address } in
        demo.hosts
    {
        let mut settings =
            Settings::new(&dir, demo.peers.clone(), secret.clone()).listen(peer_address);
        settings.auto_raise = true;
        settings.network = allowance.transport_limits();

        let hosted = Hosted::open(settings, Options::new(CLOCK_BOUND)).await;
        let hosted = hosted.map_err(|error| error.to_string())?;
        keep_protections(&dir, &options.access.protections())?;
        hosts.push(Host { hosted, clients, status: Some(status), clients_max: allowance.clients });

        let dir = dir.display();
        writeln!(
            banner,
            "clients on {client_address}, status page on http://{status_address}/, data in {dir}"
        )
        .expect("writing to a string does not fail");
    }
    let first = demo.base_port + 1;
    let last = demo.base_port + HOSTS;
    let banner = format!(
        "{banner}\ntry, in another shell:\n  \
         redis-cli -p {first} mset alice 100 bob 0\n  \
         redis-cli -p {last} mget alice bob\n  \
         python3 servers/shard-store/transfer.py --port {first}\n\
         Ctrl-C stops the cluster. Its data is kept for the next start.\n\
         shard-store: ready"
    );
    Ok((hosts, banner))
}
