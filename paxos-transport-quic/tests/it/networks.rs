//! Host names, address families and routes. Each test runs itself again in new user, network and
//! mount namespaces.

use paxos_core::membership::{Member, Membership};
use paxos_core::port::ClientConnector as _;
use paxos_transport_quic::{Identity, QuicConnector, QuicOptions, QuicTransport, listen_address};

use super::support::{self, Host, id, life, membership};

const HOSTS: &str = "127.0.0.1 localhost\n::1 localhost\n127.0.1.1 debian\n127.0.1.2 alias\n\
                     10.9.0.1 ipv4\nfd77::1 ipv6\n";
const SETUP: &str =
    "mount --bind \"$0\" /etc/hosts && ip link set lo up && ip addr add 10.9.0.1 dev lo";
const WITH_IPV6: &str = "ip addr add fd77::1 dev lo nodad";
const WITHOUT_IPV6: &str = "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6";

/// Returns true inside the namespaces. Outside, runs the current test in them and returns false.
fn in_namespaces(setup: &str) -> bool {
    let hosts = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&hosts, HOSTS).unwrap();

    let script = format!("{SETUP} && {setup} && exec \"$@\"");
    testkit::in_child_process(&[
        "unshare",
        "-rnm",
        "sh",
        "-c",
        &script,
        hosts.path().to_str().unwrap(),
    ])
}

struct Pair([Identity; 2]);

impl Pair {
    fn new() -> Self {
        Self([Identity::generate().unwrap(), Identity::generate().unwrap()])
    }

    fn members(&self, addresses: [&str; 2]) -> Membership {
        let member = |((number, identity), address): ((u16, &Identity), &str)| Member {
            id: id(number),
            addresses: vec![address.to_owned()],
            keys: vec![identity.pin()],
        };
        membership((1..).zip(&self.0).zip(addresses).map(member).collect())
    }

    fn options(&self, number: u16, addresses: [&str; 2]) -> QuicOptions {
        let format = support::format(id(number), &self.members(addresses));
        support::options(&format, self.0[usize::from(number) - 1].clone())
    }
}

/// Starts replica 1, which cannot dial out, and has replica 2 reach it at `address`.
async fn assert_reachable(one: impl FnOnce(&Pair) -> QuicOptions, address: &str, from: &str) {
    let pair = Pair::new();
    let mut one = Host::start(one(&pair), life(1));
    let _two = Host::start(pair.options(2, [address, from]), life(1));
    one.up(2).await;
    let remote = one.handle.links()[0].remote;
    assert_eq!(remote.ip(), remote.ip().to_canonical());
}

#[tokio::test]
#[ignore = "external: needs ip, and permission to create namespaces"]
async fn own_name_that_resolves_to_loopback_is_reachable() {
    if in_namespaces(WITH_IPV6) {
        let one = |pair: &Pair| pair.options(1, ["debian:7101", "ipv4:1"]);
        assert_reachable(one, "ipv4:7101", "ipv4:7102").await;
        let one = |pair: &Pair| pair.options(1, ["debian:7103", "ipv4:1"]).listen("debian:7103");
        assert_reachable(one, "ipv6:7103", "ipv6:7104").await;
    }
}

#[tokio::test]
#[ignore = "external: needs ip, and permission to create namespaces"]
async fn explicit_and_single_machine_addresses_are_not_widened() {
    if in_namespaces(WITH_IPV6) {
        for (addresses, bound) in [
            (["localhost:7101", "ipv4:1"], "127.0.0.1:7101"),
            (["127.0.1.1:7102", "ipv4:1"], "127.0.1.1:7102"),
            (["debian:7103", "alias:7103"], "127.0.1.1:7103"),
            (["ipv4:7104", "ipv4:1"], "10.9.0.1:7104"),
        ] {
            let transport = QuicTransport::new(Pair::new().options(1, addresses)).unwrap();
            assert_eq!(transport.local_addr().unwrap().to_string(), bound);
        }
    }
}

#[tokio::test]
#[ignore = "external: needs ip, and permission to create namespaces"]
async fn names_work_where_ipv6_is_off() {
    if in_namespaces(WITHOUT_IPV6) {
        let listen = listen_address("ipv4:7101");
        let one = |pair: &Pair| pair.options(1, ["ipv4:7101", "ipv4:1"]).listen(listen);
        assert_reachable(one, "ipv4:7101", "ipv4:7102").await;
        let one = |pair: &Pair| pair.options(1, ["localhost:7103", "localhost:1"]);
        assert_reachable(one, "localhost:7103", "localhost:7104").await;
    }
}

#[tokio::test]
#[ignore = "external: needs ip, and permission to create namespaces"]
async fn local_errors_are_reported_as_the_kernel_gives_them() {
    if in_namespaces("true") {
        let pair = Pair::new();
        let error = QuicTransport::new(pair.options(1, ["10.9.0.7:1", "ipv4:1"])).unwrap_err();
        let error = error.to_string();
        assert!(error.contains("10.9.0.7:1") && error.contains("os error 99"), "{error}");
        let members = pair.members(["10.9.0.7:1", "ipv4:1"]);
        let connector = QuicConnector::new(members.voters(), Identity::generate().unwrap());
        let error = connector.unwrap().connect(id(1)).await.err().unwrap().to_string();
        assert!(error.contains("os error 101") && !error.contains("is it running"), "{error}");
    }
}
