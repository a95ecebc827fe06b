//! Runs three brokers in one process, or the single one of `topics run`.

use std::path::Path;
use std::time::Duration;

use paxos::process::console::say;
use paxos::process::{Allowance, Stopping, monitor};
use paxos::{HostService, Secret, Settings};
use server_kit::demo::{Demo, HOSTS};
use server_kit::listen::{keep_protections, listen, remember, remembered};
use server_kit::program::{self, Supervisor};
use tokio::time::timeout;
use topics::broker::{Address, Broker};
use topics::server::{self, ServerOptions};

use crate::cli::{CommonOptions, DemoOptions, RunOptions};

/// The first broker gets Kafka's usual port.
const BASE_PORT_DEFAULT: u16 = 9091;
const CLIENTS_DEFAULT: &str = "127.0.0.1:9092";
/// The descriptors for the files of a broker's partitions. Half of them are cached.
const FILES_MAX: usize = 2048;
/// A new segment of the shared log is first filled with zeros. Reusing old ones saves those writes.
const RECYCLED_BYTES_MAX: u64 = 256 << 20;
/// How long a stopping broker keeps serving while it hands its partitions over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
const STOPPED: &str = "a broker stopped by itself";

/// One broker's share of the process's descriptors.
struct Share {
    allowance: Allowance,
    server: ServerOptions,
    open_files_max: usize,
}

impl Share {
    fn claim(brokers: u16, options: &CommonOptions) -> Result<Self, String> {
        let wanted = usize::from(options.clients_max);
        let allowance = Allowance::claim_with_files(brokers.into(), wanted, FILES_MAX)?;
        let server = ServerOptions {
            clients_max: allowance.clients,
            idle_timeout: options.idle_timeout,
            tls: options.port.load()?,
        };
        Ok(Self { allowance, server, open_files_max: (allowance.files / 2).max(1) })
    }

    fn adjust(&self, mut settings: Settings) -> Settings {
        settings.auto_raise = true;
        settings.wal.recycled_bytes_max = RECYCLED_BYTES_MAX;
        settings.network = self.allowance.transport_limits();
        settings
    }
}

/// Runs three brokers on loopback.
pub(crate) async fn demo(options: DemoOptions) -> Result<(), String> {
    let supervisor = Supervisor::new("topics")?;
    let share = Share::claim(HOSTS, &options.common)?;
    let demo = Demo::prepare("topics", &options.data, options.base_port, BASE_PORT_DEFAULT).await?;
    let secret: Secret = demo.secret(&Secret::generate_text())?;
    let first = demo.hosts[0].client_address.clone();

    let protections = options.common.port.protections();
    let mut brokers = Vec::new();
    for host in demo.hosts {
        let settings = Settings::new(&host.dir, demo.peers.clone(), secret.clone());
        let settings = share.adjust(settings.listen(host.peer_address));
        let options = options.common.broker(host.client_address.parse()?, share.open_files_max);
        let broker = Broker::open(settings, options).await.map_err(|error| error.to_string())?;
        keep_protections(&host.dir, &protections)?;

        tokio::spawn(broker.host().probes().serve(host.status));
        say(format_args!(
            "clients on {}, metrics on http://{}/metrics, data in {}",
            host.client_address,
            host.status_address,
            host.dir.display()
        ));

        let service = broker.host().clone();
        let options = share.server.clone();
        let port = options.port();
        monitor(&service.probes(), [port.clone()]);
        let clients = host.clients;
        brokers
            .push((service, move |closed| server::serve(clients, port, broker, options, closed)));
    }

    let banner = format!(
        "\ntry, in another shell:\n  \
         echo hello | kcat -b {first} -t greetings -P\n  \
         kcat -b {first} -t greetings -C -e\n\
         Ctrl-C stops the cluster. Its data is kept for the next start.\n\
         topics: ready"
    );
    server_kit::demo::serve(supervisor, STOPPED, &banner, brokers).await
}

/// Runs the broker of `topics run`.
pub(crate) async fn single(options: RunOptions) -> Result<(), String> {
    let share = Share::claim(1, &options.common)?;
    let settings = options.node.settings(share.adjust(Settings::default()));
    let settings = settings.map_err(|error| error.to_string())?;
    let dir = settings.dir.clone().ok_or("no directory is given: pass --dir, or set PAXOS_DIR")?;

    let clients = options.clients.clone().or_else(|| remembered(&dir, "clients"));
    let clients = clients.unwrap_or_else(|| CLIENTS_DEFAULT.to_owned());
    let address = advertised_address(&options, &dir, &clients, &settings.peers)?;

    program::serve("topics", STOPPED, settings.clone(), async |process| {
        let broker_options = options.common.broker(address.clone(), share.open_files_max);
        let broker = Box::pin(Broker::open(settings, broker_options)).await;
        let broker = broker.map_err(|error| error.to_string())?;
        let listener = listen(&dir, &clients, &options.common.port.protections()).await?;
        remember(&dir, "advertise-clients", &address.to_string());
        let dir = dir.display();
        say(format_args!("clients on {clients}, advertised as {address}, data in {dir}"));

        let host = broker.host().clone();
        let port = share.server.port();
        process.monitor(port.clone());
        let handed_over = hand_over(host.clone(), process.stopping());
        program::spawn_until(process, handed_over, |closed| {
            server::serve(listener, port, broker, share.server.clone(), closed)
        });
        program::say_when_ready(host.clone(), "topics: ready");
        Ok(host)
    })
    .await
}

/// Waits for the stop and moves the leaders away. Clients use only leaders, so those move before the
/// port closes.
async fn hand_over(service: HostService, stopping: Stopping) {
    stopping.begun().await;
    let reachable = service.gossip().iter().filter(|host| host.is_reachable).count();
    if let Some(host) = service.host().filter(|_| reachable > 1) {
        let _still_led = timeout(HANDOVER_TIMEOUT, host.drain()).await;
    }
}

/// Returns the address that all brokers will give to clients for this one.
fn advertised_address(
    options: &RunOptions,
    dir: &Path,
    clients: &str,
    peers: &[String],
) -> Result<Address, String> {
    let last = remembered(dir, "advertise-clients").filter(|_| options.clients.is_none());
    if let Some(address) = options.advertise_clients.clone().or_else(|| last?.parse().ok()) {
        return Ok(address);
    }

    let is_remote = |peer: &String| peer.parse().is_ok_and(|peer: Address| !peer.is_loopback());
    let reason = match clients.parse::<Address>() {
        Ok(address) if address.is_loopback() && peers.iter().any(is_remote) => {
            "it is a loopback address, and the peers' are not"
        }
        Ok(address) => return Ok(address),
        Err(reason) => reason,
    };
    Err(format!(
        "cannot advertise {clients}: {reason}; pass the address at which clients reach this broker \
         as --clients or --advertise-clients"
    ))
}
