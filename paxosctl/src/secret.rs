//! `secret`: prints a new secret, or the client secret of an existing one.

use paxos::Secret;
use paxos::settings::Credentials;

use crate::outcome::{Failure, try_print_line};
use crate::program;

pub(crate) fn run(is_for_clients: bool) -> Result<(), Failure> {
    let text =
        if is_for_clients { configured()?.text_for_clients() } else { Secret::generate_text() };
    try_print_line(text)
        .map_err(|error| Failure::Failed(format!("cannot print the secret: {error}")))
}

fn configured() -> Result<Secret, Failure> {
    let settings = program::settings().map_err(|why| Failure::Failed(why.text().to_owned()))?;
    let Some(Credentials::Secret(secret)) = settings.credentials else {
        let why = "--client needs the cluster's secret in PAXOS_SECRET or PAXOS_SECRET_FILE";
        return Err(Failure::Usage(why.to_owned()));
    };
    Ok(secret)
}
