//! `secret`: prints a new secret, or derives one for clients from an existing one.

use paxos::Secret;
use paxos::settings::{Credentials, Rights};

use crate::outcome::{Failure, try_print_line};
use crate::program;

pub(crate) fn run(
    is_for_clients: bool,
    name: Option<&str>,
    is_read_only: bool,
) -> Result<(), Failure> {
    let rights = if is_read_only { Rights::ReadOnly } else { Rights::ReadWrite };
    let text = match name {
        Some(name) => configured("--name")?
            .text_for_named_client(name, rights)
            .map_err(|error| Failure::Usage(error.to_string()))?,
        None if is_for_clients => configured("--client")?.text_for_clients(),
        None => Secret::generate_text(),
    };
    try_print_line(text)
        .map_err(|error| Failure::Failed(format!("cannot print the secret: {error}")))
}

fn configured(flag: &str) -> Result<Secret, Failure> {
    let settings = program::settings().map_err(|why| Failure::Failed(why.text().to_owned()))?;
    let Some(Credentials::Secret(secret)) = settings.credentials else {
        let why = format!("{flag} needs the cluster's secret in PAXOS_SECRET or PAXOS_SECRET_FILE");
        return Err(Failure::Usage(why));
    };
    Ok(secret)
}
