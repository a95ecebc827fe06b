//! `backup`: backs up a whole running cluster.

use paxos::admin::{Answer, Request};
use serde_json::json;

use crate::args::OneHost;
use crate::outcome::{Failure, print_line};
use crate::{export, progress};

pub(crate) fn run(target: &OneHost, url: Option<String>) -> Result<(), Failure> {
    let url = match url {
        Some(path) if !path.contains("://") => Some(export::absolute(&path)?),
        url => url,
    };
    let report = progress::ask(target, Request::Backup { url }, |answer| {
        if let Answer::BackedUp(report) = answer { Some(report) } else { None }
    })?;

    if target.json {
        print_line(json!(report));
    } else {
        print_line(report.url);
    }
    Ok(())
}
