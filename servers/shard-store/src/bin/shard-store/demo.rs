//! Three hosts in one process, on loopback, with nothing to configure.

use std::fmt::Write as _;
use std::time::Duration;

use paxos::process::{Allowance, monitor};
use paxos::{Secret, Settings};
use resp_server::budget::Budget;
use resp_server::limits::{BUFFERS_BYTES_MAX, CONNECTIONS_MAX};
use resp_server::server::Shared;
use server_kit::demo::{Demo, DemoHost, HOSTS};
use server_kit::listen::keep_protections;
use server_kit::program::Supervisor;
use shard_store::{Hosted, Options};

use crate::cli::DemoOptions;
use crate::{STOPPED, host};

const BASE_PORT_DEFAULT: u16 = 7400;
/// The hosts share one clock, so any bound holds.
const CLOCK_BOUND: Duration = Duration::from_millis(1);

/// Runs the hosts until a signal arrives or one of them stops by itself.
pub(crate) async fn run(options: &DemoOptions) -> Result<(), String> {
    let supervisor = Supervisor::new("shard-store")?;
    let access = options.access.load()?;
    let allowance = Allowance::claim(HOSTS.into(), CONNECTIONS_MAX)?;
    let demo =
        Demo::prepare("shard-store", &options.data, options.base_port, BASE_PORT_DEFAULT).await?;
    let secret: Secret = demo.secret(&Secret::generate_text())?;

    let budget = Budget::for_process();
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

        let service = hosted.service().clone();
        let shared =
            Shared::new(budget.clone(), BUFFERS_BYTES_MAX, allowance.clients, access.clone());
        monitor(&service.probes(), [shared.port()]);
        tokio::spawn(shard_store::status::serve(status, hosted.clone()));
        hosts.push((service, move |closed| host::serve(clients, hosted, shared, closed)));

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
    server_kit::demo::serve(supervisor, STOPPED, &banner, hosts).await
}
