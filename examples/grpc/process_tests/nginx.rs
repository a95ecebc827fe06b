//! The carrier behind a real nginx on loopback, with the example's `nginx.conf`.

use std::fs;

use paxos::transport::StreamCarrier as _;
use paxos::{AppClient, Secret, Settings};
use paxos_carriers::GrpcCarrier;
use testkit::{
    PATIENCE, Process, Servers, eventually, find_program, retry_within, send_signal, wait_for,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tonic::transport::server::TcpIncoming;

use super::{SECRET, Writers, node_command};
use crate::api::Numbers;

struct Nginx(Process);

impl Nginx {
    /// Forwards each node's address for clients to its address for peers, and closes calls that
    /// have been idle for `idle_seconds`.
    fn start(nodes: &Servers, idle_seconds: u32) -> Self {
        let mut config = include_str!("../nginx.conf")
            .replace("error_log stderr;", "error_log stderr notice;")
            .replace("grpc_read_timeout 60s;", &format!("grpc_read_timeout {idle_seconds}s;"));
        for (index, public) in public_addresses(nodes).iter().enumerate() {
            let private = nodes.peer_address(index).to_string();
            config = config
                .replace(&format!("127.0.0.1:808{}", index + 1), public)
                .replace(&format!("127.0.0.1:908{}", index + 1), &private);
        }
        let path = nodes.root().join("nginx.conf");
        fs::write(&path, config).unwrap();

        // On Debian, only root has /usr/sbin on its path.
        let mut command = testkit::command(find_program("NGINX", &["nginx", "/usr/sbin/nginx"]));
        command.arg("-p").arg(nodes.root()).arg("-c").arg(path).args(["-e", "stderr"]);
        let mut nginx = Self(Process::spawn(&mut command));
        nginx.0.wait_until_ready("start worker process ");
        nginx
    }

    /// Starts a new worker, and waits until the old one has closed its connections.
    fn reload(&self) {
        let exits = || self.0.output().matches("exited with code 0").count();
        let before = exits();
        self.0.signal("HUP");
        wait_for("the end of the old worker", || (exits() > before).then_some(()));
    }
}

impl Drop for Nginx {
    /// SIGKILL would leave the worker behind.
    fn drop(&mut self) {
        if !self.0.has_exited() && send_signal(self.0.id(), "TERM").is_ok() {
            let _exited = retry_within(PATIENCE, || self.0.exit_status().ok_or(()));
        }
    }
}

fn public_addresses(nodes: &Servers) -> [String; 3] {
    [0, 1, 2].map(|index| nodes.client_address(index).to_string())
}

/// Starts a server that has only a new carrier, in the place of a node.
fn serve_carrier(nodes: &Servers, index: usize) -> GrpcCarrier {
    let carrier = GrpcCarrier::default();
    let incoming = TcpIncoming::bind(nodes.peer_address(index)).unwrap().with_nodelay(Some(true));
    tokio::spawn(GrpcCarrier::server().add_service(carrier.clone()).serve_with_incoming(incoming));
    carrier
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs nginx"]
async fn grpc_carrier_passes_the_suite_behind_nginx() {
    let nodes = Servers::new(0..3);
    let carriers = [0, 1, 2].map(|index| serve_carrier(&nodes, index));
    let _nginx = Nginx::start(&nodes, 60);

    let public = public_addresses(&nodes);
    let addresses = public.each_ref().map(String::as_str);
    let make = async |address: &str| {
        carriers[addresses.iter().position(|own| *own == address).unwrap()].clone()
    };
    println!("{}", Box::pin(paxos::sim::suite::carrier(addresses, make)).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs nginx"]
async fn both_sides_of_a_call_end_when_nginx_closes_it_as_old() {
    let nodes = Servers::new(0..3);
    let carrier = serve_carrier(&nodes, 0);
    let nginx = Nginx::start(&nodes, 60);
    let address = nodes.client_address(0).to_string();
    let mut listener = carrier.listen(&address).unwrap();
    let mut dialled = carrier.connect(&address).await.unwrap();
    let mut accepted = carrier.accept(&mut listener).await.unwrap();
    dialled.write_u8(7).await.unwrap();
    assert_eq!(accepted.read_u8().await.unwrap(), 7);

    nginx.reload();
    for stream in [&mut dialled, &mut accepted] {
        assert_eq!(timeout(PATIENCE / 2, stream.read(&mut [0])).await.unwrap().unwrap(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs nginx"]
async fn grpc_cluster_loses_no_write_when_nginx_closes_links_or_restarts() {
    let mut nodes = Servers::new(0..3);
    let public = public_addresses(&nodes);
    let start_node = |nodes: &mut Servers, index| {
        let mut command = node_command(nodes, index, &public, "grpc serve");
        nodes.start(index, &mut command);
    };
    let nginx = Nginx::start(&nodes, 60);
    (0..3).for_each(|index| start_node(&mut nodes, index));
    let writers = Writers::start(&public);
    writers.expect_service(0..3).await;

    let mut settings = Settings::default().carrier(GrpcCarrier::default());
    settings.peers = public.to_vec();
    settings.credentials = Some(SECRET.parse::<Secret>().unwrap().into());
    let connect = async || Box::pin(paxos::connect(settings.clone())).await.ok();
    let client: AppClient<Numbers> = eventually("a client", connect).await;
    let expect_service = async || {
        eventually("a remote client's write", async || client.execute(u64::MAX).await.ok()).await;
        writers.expect_service(0..3).await;
    };
    expect_service().await;

    nginx.reload();
    expect_service().await;

    // The new nginx closes the remote client's link, which is idle between its writes.
    drop(nginx);
    let nginx = Nginx::start(&nodes, 5);
    expect_service().await;
    nginx.0.wait_for_output("upstream timed out");
    expect_service().await;

    // A frozen node closes nothing, and nginx keeps accepting connections for it.
    drop(nginx);
    let _nginx = Nginx::start(&nodes, 60);
    expect_service().await;
    for frozen in 0..3 {
        nodes[frozen].signal("STOP");
        writers.expect_service((0..3).filter(|index| *index != frozen)).await;
        nodes[frozen].signal("CONT");
        expect_service().await;
    }

    nodes.wipe(0);
    start_node(&mut nodes, 0);
    expect_service().await;

    for index in 0..3 {
        nodes[index].stop();
    }
}
