//! Command-line conventions that the servers share, on top of `clap`.
//!
//! Options may come before the subcommand, a repeated option overrides the earlier one, a value may
//! start with a hyphen, and every usage error is a single line.

use clap::error::ErrorKind;
use clap::{Arg, Parser};

/// The options that take no value.
const SWITCHES: [&str; 2] = ["--help", "--drop-protections"];

/// The result of parsing a valid command line.
#[derive(Debug)]
pub enum Parsed<T> {
    /// The options to run with.
    Run(T),
    /// The help or version text that was requested.
    Print(String),
}

/// Parses the arguments that follow the program name.
pub fn parse<T: Parser>(mut arguments: Vec<String>) -> Result<Parsed<T>, String> {
    let allow_hyphens = |arg: Arg| {
        let is_option = !arg.is_positional() && arg.get_action().takes_values();
        arg.allow_hyphen_values(is_option)
    };
    let command = T::command()
        .no_binary_name(true)
        .args_override_self(true)
        .args_conflicts_with_subcommands(true)
        .disable_help_subcommand(true)
        .mut_args(allow_hyphens)
        .mut_subcommands(|subcommand| subcommand.mut_args(allow_hyphens));

    let name = command.get_name().to_owned();
    let mut help = name.clone();
    if let Some(&first) = positionals(&arguments).first()
        && command.find_subcommand(&arguments[first]).is_some()
    {
        help = format!("{name} {}", arguments[first]);
        arguments[..=first].rotate_right(1);
    }

    let matches = command.bin_name(&name).try_get_matches_from(arguments);
    let error = match matches.and_then(|matches| T::from_arg_matches(&matches)) {
        Ok(parsed) => return Ok(Parsed::Run(parsed)),
        Err(error) => error,
    };
    let text = error.to_string();
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return Ok(Parsed::Print(text.trim_end().to_owned()));
    }

    // The first paragraph is the error. Tips and the usage follow it.
    let lines = text.trim_start_matches("error: ").lines().take_while(|line| !line.is_empty());
    Err(format!("{}; see {help} --help", lines.map(str::trim).collect::<Vec<_>>().join(" ")))
}

/// Returns the indexes of the arguments that are neither an option nor an option's value.
pub fn positionals(arguments: &[String]) -> Vec<usize> {
    let mut found = Vec::new();
    let mut arguments = arguments.iter().enumerate();
    while let Some((index, argument)) = arguments.next() {
        if !argument.starts_with('-') {
            found.push(index);
        } else if argument.starts_with("--")
            && !argument.contains('=')
            && !SWITCHES.contains(&argument.as_str())
        {
            arguments.next();
        }
    }
    found
}

/// Returns whether this character is invalid in a host name or address.
pub fn is_forbidden(character: char) -> bool {
    character.is_control() || character.is_whitespace() || "/\\\"".contains(character)
}

/// Parses `HOST:PORT`.
pub fn address(text: &str) -> Result<String, &'static str> {
    let parts = text.rsplit_once(':').filter(|_| !text.contains(is_forbidden));
    if parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
        Ok(text.to_owned())
    } else {
        Err("expected HOST:PORT")
    }
}

/// Parses a comma-separated list of addresses.
pub fn addresses(text: &str) -> Result<Vec<String>, &'static str> {
    text.split(',').map(str::trim).map(address).collect()
}
