//! The client addresses of the brokers, which travel by gossip.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;
use std::time::Duration;

use paxos::low_level::host::Host;
use paxos::operations::status::Problem;
use paxos::service::HostInfo;
use paxos::types::cluster::{GroupId, ReplicaId};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::subscriber::{NoSubscriber, with_default};

use super::Broker;
use super::in_sync::{Lagging, Scanner};
use crate::coordinator;
use crate::kafka::MetadataBroker;
use crate::metadata::Format;

const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const HOST_BYTES_MAX: usize = 253;

/// An address that a client can connect to.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Address {
    /// A name or an IP address, without brackets.
    host: String,
    port: u16,
}

impl Address {
    /// Returns whether only this machine can connect to it.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (host, port) = text.rsplit_once(':').ok_or("expected HOST:PORT")?;
        let port = port.parse().ok().filter(|port| *port != 0);
        let port = port.ok_or("expected a port from 1 to 65535")?;

        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(ip) if ip.parse::<Ipv6Addr>().is_ok() => ip,
            _ if (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_legal) => host,
            _ => return Err("expected a host name or an IP address before the port"),
        };
        if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified() || ip.is_multicast()) {
            return Err("clients cannot connect to a wildcard or multicast address");
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// A broker's load report. [`Lagging`] follows it. Later releases may
/// append more.
#[derive(Debug, Deserialize, Serialize)]
struct Report {
    format: Format,
    address: Address,
    zone: Option<String>,
    is_draining: bool,
    is_disk_low: bool,
}

impl Report {
    /// Returns the report of a host that is up.
    fn of(host: &HostInfo) -> Option<Self> {
        postcard::from_bytes(&host.load).ok().filter(|_| host.is_reachable)
    }
}

impl Broker {
    /// Returns the brokers that this one reaches, including itself.
    pub fn brokers(&self) -> Vec<MetadataBroker> {
        let describe = |host: &HostInfo| {
            let Report { address, zone, .. } = Report::of(host)?;
            let node_id = host.id.number().into();
            Some(MetadataBroker {
                node_id,
                host: address.host,
                port: address.port.into(),
                rack: zone,
            })
        };
        self.host().gossip().iter().filter_map(describe).collect()
    }

    /// Returns the broker that leads a group, if that is known and reachable.
    pub fn leader(&self, group: GroupId) -> Option<MetadataBroker> {
        let leader = i32::from(self.host().leader_of(group)?.number());
        self.brokers().into_iter().find(|broker| broker.node_id == leader)
    }

    /// Returns the replicas that are not in sync, for each broker that reports them.
    pub(crate) fn lagging(&self) -> BTreeMap<i32, Lagging> {
        let decode = |host: &HostInfo| {
            let (_, lagging): (Report, _) = postcard::from_bytes(&host.load).ok()?;
            Some((host.id.number().into(), lagging))
        };
        self.host().gossip().iter().filter_map(decode).collect()
    }

    pub(super) fn has_draining_broker(&self) -> bool {
        self.host().gossip().iter().filter_map(Report::of).any(|report| report.is_draining)
    }

    fn low_disks(&self) -> Vec<ReplicaId> {
        let id_if_low = |host: &HostInfo| Report::of(host)?.is_disk_low.then_some(host.id);
        self.host().gossip().iter().filter_map(id_if_low).collect()
    }

    /// Publishes this broker's address, problems and metrics.
    pub(super) async fn keep_reporting(self) {
        let mut scanner = Scanner::default();
        loop {
            let report = Report {
                format: Format::V1,
                address: self.options().address.clone(),
                zone: self.0.zone.clone(),
                is_draining: self.host().host().is_some_and(Host::is_draining),
                is_disk_low: self.host().is_disk_low(),
            };
            let report = (report, scanner.lagging(&self));
            let report = postcard::to_vec(&report).expect("a report can be encoded");
            self.host().publish_load(report.into());

            *self.partitions().low_disks.lock() = self.low_disks();
            self.report_problems();
            self.host().publish_metrics(self.metrics());
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// Keeps this broker unready until it can direct clients to the others.
    pub(super) fn report_starting(&self) {
        let problem = Problem::unready(
            "broker_starting",
            "this broker does not know the other brokers and the group coordinator yet",
            "if it lasts, check that a majority of the brokers is up",
        );
        // Every broker starts like this, so the report's warning is not logged.
        with_default(NoSubscriber::new(), || self.host().problems().report(problem));
    }

    fn report_problems(&self) {
        let problems = self.host().problems();
        let hosts = self.host().gossip();
        let reports: Vec<_> = hosts.iter().filter_map(Report::of).collect();

        if self.host().placement(coordinator::GROUP).is_some()
            && self.host().leader_of(GroupId::default()).is_some()
            && reports.len() == hosts.iter().filter(|host| host.is_reachable).count()
        {
            problems.clear("broker_starting");
        }

        let address = &self.options().address;
        if reports.iter().filter(|report| report.address == *address).count() > 1 {
            problems.report(Problem::unready(
                "client_address_shared",
                format!("another broker also tells clients to connect to {address}"),
                "give each broker its own --advertise-clients",
            ));
        } else {
            problems.clear("client_address_shared");
        }
    }
}
