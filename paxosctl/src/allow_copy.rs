//! `allow-copy`: lets lagging replicas overwrite their old states with a node's.

use paxos::operations::admin::{Answer, Request};
use serde_json::json;

use crate::args::{OneNode, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &OneNode) -> Result<(), Failure> {
    let socket = nodes::one("allow-copy", &target.node)?;
    let request = in_group(target.group, Request::AllowCopy);
    let Answer::CopiesAllowed(report) = ask::one(&socket, request, target.timeout)? else {
        return Err(ask::unexpected(&socket).into());
    };

    if target.json {
        print_line(json!(report));
    } else {
        let replica = report.replica;
        print_line(format_args!("{replica} now sends its state; keep it running until that ends"));
    }
    Ok(())
}
