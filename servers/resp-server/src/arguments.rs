//! Checks on the arguments of a request, and their errors in Redis's wording.

use bytes::Bytes;

use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::resp::parse_integer;

/// Longer than any name of a command or an option.
pub const NAME_MAX: usize = 16;
/// The error for an unknown or misplaced option.
pub const SYNTAX_ERROR: &str = "ERR syntax error";
/// The error for an argument or a value that should be an integer.
pub const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

/// Parses an integer argument.
pub fn integer(argument: &[u8]) -> Result<i64, String> {
    parse_integer(argument).ok_or_else(|| NOT_AN_INTEGER.into())
}

/// Takes all arguments after the command name, as keys.
pub fn keys(arguments: &mut [Bytes]) -> Result<Vec<Bytes>, String> {
    (1..arguments.len()).map(|at| key(arguments, at)).collect()
}

/// Takes the argument at this index, if it is short enough for a key.
pub fn key(arguments: &mut [Bytes], at: usize) -> Result<Bytes, String> {
    bounded(arguments, at, "key", KEY_BYTES_MAX)
}

/// Takes the argument at this index, if it is short enough for a value.
pub fn value(arguments: &mut [Bytes], at: usize) -> Result<Bytes, String> {
    bounded(arguments, at, "value", VALUE_BYTES_MAX)
}

fn bounded(
    arguments: &mut [Bytes],
    at: usize,
    what: &str,
    bytes_max: usize,
) -> Result<Bytes, String> {
    let argument = std::mem::take(&mut arguments[at]);
    if argument.len() > bytes_max {
        return Err(format!(
            "TOOLARGE a {what} has at most {bytes_max} bytes, this one has {}; nothing was done",
            argument.len()
        ));
    }
    Ok(argument)
}

/// Fails with [`wrong_number`] unless `right`.
pub fn wrong_number_unless(right: bool, name: &[u8]) -> Result<(), String> {
    if right { Ok(()) } else { Err(wrong_number(name)) }
}

/// Returns the error for a command with the wrong number of arguments.
pub fn wrong_number(name: &[u8]) -> String {
    format!(
        "ERR wrong number of arguments for '{}' command",
        name.to_ascii_lowercase().escape_ascii()
    )
}

/// Returns the error for an unknown command.
pub fn unknown(arguments: &[Bytes]) -> String {
    let mut text =
        format!("ERR unknown command '{}', with args beginning with: ", shown(&arguments[0]));
    for argument in arguments[1..].iter().take(3) {
        text.push('\'');
        text.push_str(&shown(argument));
        text.push_str("' ");
    }
    text
}

/// Returns the error for a subcommand that `program` lacks.
pub(crate) fn unknown_subcommand(program: &str, sub: &[u8], of: &str) -> String {
    format!("ERR unknown subcommand '{}'. {program} does not support it for {of}.", shown(sub))
}

/// Shortens and escapes an argument for an error reply.
pub fn shown(argument: &[u8]) -> String {
    argument[..argument.len().min(64)].escape_ascii().to_string()
}

/// Returns the name in upper case, or an empty slice if it is too long to be valid.
pub fn uppercase<'room>(name: &[u8], room: &'room mut [u8; NAME_MAX]) -> &'room [u8] {
    let Some(upper) = room.get_mut(..name.len()) else {
        return &[];
    };
    upper.copy_from_slice(name);
    upper.make_ascii_uppercase();
    upper
}
