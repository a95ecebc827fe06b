//! `supersede`: orders a node's cluster to replace others.

use std::path::Path;

use paxos::operations::admin::{Answer, Request};
use paxos::service;
use paxos::types::cluster::ClusterId;
use paxos_env::platform::socket::connect;
use serde_json::json;

use crate::args::OneHost;
use crate::outcome::{Failure, print_line};
use crate::{nodes, progress};

pub(crate) fn run(target: &OneHost, clusters: &[ClusterId]) -> Result<(), Failure> {
    let dir = Path::new(&target.host);
    let socket = nodes::one("supersede", &target.host)?;
    let report = if dir.is_dir() && connect(&socket).is_err() {
        service::supersede(dir, clusters).map_err(|error| Failure::Failed(error.to_string()))?
    } else {
        progress::ask(target, Request::Supersede { clusters: clusters.to_vec() }, |answer| {
            if let Answer::Superseded(report) = answer { Some(report) } else { None }
        })?
    };

    if target.json {
        print_line(json!(report));
        return Ok(());
    }
    for cluster in clusters {
        print_line(format_args!(
            "cluster {} replaces {cluster}, whose nodes stop when they hear of it and keep their data",
            report.cluster
        ));
    }
    for cluster in &report.unknown {
        print_line(format_args!(
            "! this node is not in contact with cluster {cluster}: check the id. The order reaches \
             it only if one side has the other's addresses among its members or peers"
        ));
    }
    Ok(())
}
