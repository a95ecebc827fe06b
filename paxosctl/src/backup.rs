//! `backup`: backs up a whole running cluster.

use std::path::Path;

use paxos::operations::admin::{Answer, Request};
use serde_json::json;

use crate::args::OneHost;
use crate::outcome::{Failure, print_error, print_line};
use crate::{export, nodes, progress};

pub(crate) fn run(target: &OneHost, url: Option<String>) -> Result<(), Failure> {
    if url.is_none() && target.host.contains("://") {
        let reason = "name the node before the destination, or neither to use its `backup.url`";
        return Err(Failure::Usage(reason.to_owned()));
    }

    let is_named = url.is_some();
    let url = match url {
        Some(path) if !path.contains("://") => Some(export::absolute(&path)?),
        url => url,
    };
    let report = progress::ask(target, Request::Backup { url }, |answer| {
        if let Answer::BackedUp(report) = answer { Some(report) } else { None }
    })?;

    // The node's own destination may be a volume that only its container has.
    let is_local = nodes::as_address(Path::new(&target.host)).is_none();
    match report
        .url
        .strip_prefix("file://")
        .filter(|_| is_local)
        .map(|path| export::check_visible(Path::new(path)))
    {
        Some(Err(why)) if is_named => return Err(Failure::Failed(why)),
        Some(Err(why)) => print_error(&why),
        Some(Ok(())) | None => {}
    }

    if target.json {
        print_line(json!(report));
    } else {
        print_line(report.url);
    }
    Ok(())
}
