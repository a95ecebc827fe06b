//! `log show`: prints one slot of a stopped replica's log as JSON.

use clap::Args;
use paxos::core::port::LoadRange;
use paxos::core::value::{Command, CommandKind, Value};
use paxos::dump::render;
use paxos::storage::inspect::Inspection;
use paxos::storage::report::directory;
use paxos::types::cluster::{GroupId, Slot};
use paxos::types::error::StorageError;
use serde_json::{Value as Json, json};

use crate::outcome::{Failure, print_line};
use crate::{adapter, args};

#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct Target {
    /// The slot, as in the error with which the replica stopped
    #[arg(long, value_name = "N", value_parser = args::slot)]
    slot: Slot,
    /// The group, in a host's directory
    #[arg(long, value_name = "N", value_parser = args::group)]
    group: Option<GroupId>,
    /// Read the commands as CBOR, although the directory does not record that codec
    #[arg(long)]
    cbor: bool,
    /// Has no effect: the output is always JSON
    #[arg(long)]
    json: bool,
    /// The directory of a stopped node or host
    dir: String,
}

pub(crate) fn run(target: &Target) -> Result<(), Failure> {
    let Target { slot, dir, .. } = target;
    let failed = |error: StorageError| Failure::Failed(error.to_string());
    let record = paxos::operations::admin::node_record(&adapter::log_directory(dir));
    if target.group.is_none() && record["is_host"] == true {
        return Err(Failure::Usage(format!(
            "{dir} belongs to a host; select a group with --group"
        )));
    }
    let in_adapter = if directory::is_data(dir) { None } else { adapter::open(dir)? };
    let mut inspection = match in_adapter {
        Some(log) => log,
        None => Box::new(Inspection::open(directory::data(dir)).map_err(failed)?),
    };
    let group = target.group.unwrap_or(inspection.format().group);
    if !inspection.turn_to(group) {
        return Err(Failure::Failed(format!("{dir} has no replica of {group}; try another host")));
    }

    let range = LoadRange { group, from: *slot, through: *slot, bytes_max: 0 };
    let Some(value) = inspection.load(range).map_err(failed)?.values.pop() else {
        let extent = match inspection.slots() {
            Some((first, last)) => format!("reaches from {first} to {last}"),
            None => "is empty".to_owned(),
        };
        return Err(Failure::Failed(format!("{slot} is not in the log of {dir}, which {extent}")));
    };

    let is_committed = *slot <= inspection.recovered().map_err(failed)?.committed;
    let mut report = describe(&value, target.cbor || record["codec"] == "cbor");
    report["group"] = group.number().into();
    report["slot"] = slot.number().into();
    report["known_committed"] = is_committed.into();
    print_line(format_args!("{report:#}"));
    Ok(())
}

fn describe(value: &Value, is_cbor: bool) -> Json {
    match value {
        Value::Noop => json!({"kind": "no-op", "commands": []}),
        Value::Membership(_) => json!({"kind": "membership", "commands": []}),
        Value::Batch(batch) => {
            let payloads = batch.commands().iter().flat_map(payloads);
            let commands: Vec<_> = payloads.map(|payload| render(payload, is_cbor)).collect();
            json!({"kind": "batch", "clock_millis": batch.clock().millis(), "commands": commands})
        }
    }
}

/// Returns the state machine's commands in a command of the log.
fn payloads(command: &Command) -> Vec<&[u8]> {
    if !matches!(command.kind, CommandKind::Apply | CommandKind::InSession { .. }) {
        return Vec::new();
    }
    let mut rest = &command.payload[..];
    if !command.is_group {
        return vec![rest];
    }

    let mut payloads = Vec::new();
    while let Some((len, after)) = rest.split_first_chunk()
        && let Some((payload, after)) = after.split_at_checked(u32::from_le_bytes(*len) as usize)
    {
        payloads.push(payload);
        rest = after;
    }
    payloads.extend((!rest.is_empty()).then_some(rest));
    payloads
}
