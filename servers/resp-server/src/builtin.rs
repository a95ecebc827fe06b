//! The commands that every server has: connection setup, `PING`, scripts and transaction control.

use std::mem;

use bytes::Bytes;

use crate::arguments::{
    NAME_MAX, unknown, unknown_subcommand, uppercase, wrong_number, wrong_number_unless,
};
use crate::expiry::wall_clock;
use crate::resp::Reply;
use crate::script::ScriptCommand;
use crate::session::{self, SessionCommand};

/// A parsed command that every server has.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Builtin {
    /// Send this reply.
    Reply(Reply),
    /// Run this on the connection's session.
    Session(SessionCommand),
    /// Run this as a step of a job.
    Script(ScriptCommand),
    /// Open a transaction.
    Multi,
    /// Apply the transaction.
    Exec,
    /// Discard the transaction.
    Discard,
    /// Discard the transaction and reset the session.
    Reset,
    /// Send this reply and close the connection.
    Close(Reply),
}

/// Parses a request that is none of `program`'s own commands. `name` is its first argument in upper
/// case. The error is the reply.
pub fn parse(program: &str, name: &[u8], arguments: &mut [Bytes]) -> Result<Builtin, String> {
    let given = arguments.len();
    let alone = |command| wrong_number_unless(given == 1, name).map(|()| command);
    let reply = match name {
        b"PING" => match arguments {
            [_] => Reply::Simple("PONG"),
            [_, text] => Reply::Bulk(mem::take(text)),
            _ => return Err(wrong_number(name)),
        },
        b"ECHO" => {
            wrong_number_unless(given == 2, name)?;
            Reply::Bulk(mem::take(&mut arguments[1]))
        }
        b"QUIT" => return Ok(Builtin::Close(Reply::OK)),
        b"MULTI" => return alone(Builtin::Multi),
        b"EXEC" => {
            let discarded = "EXECABORT Transaction discarded because of:";
            return alone(Builtin::Exec).map_err(|error| error.replacen("ERR", discarded, 1));
        }
        b"DISCARD" => return alone(Builtin::Discard),
        b"RESET" => return alone(Builtin::Reset),
        b"TIME" => return alone(Builtin::Reply(time(wall_clock()))),
        b"EVAL" | b"EVALSHA" | b"EVAL_RO" | b"EVALSHA_RO" => {
            return ScriptCommand::parse_eval(name, &arguments[1..]).map(Builtin::Script);
        }
        b"SCRIPT" => return ScriptCommand::parse(program, &arguments[1..]).map(Builtin::Script),
        // A web page in a local browser can send HTTP requests to this port.
        b"POST" | b"HOST:" => {
            let why = "ERR this is not an HTTP server: nothing was done";
            return Ok(Builtin::Close(Reply::Error(why.into())));
        }
        b"HELLO" => {
            let command = session::hello(&arguments[1..], |user, _| session::check_user(user))?;
            return Ok(Builtin::Session(command));
        }
        b"AUTH" => session::auth(&arguments[1..]).map(|()| Reply::OK)?,
        b"CLIENT" => match session::client(program, &arguments[1..])? {
            Some(command) => return Ok(Builtin::Session(command)),
            None => Reply::OK,
        },
        b"COMMAND" => command(program, &arguments[1..])?,
        b"CONFIG" => config(program, arguments)?,
        _ => return Err(unknown(arguments)),
    };
    Ok(Builtin::Reply(reply))
}

/// Returns the reply to `TIME`: seconds and microseconds.
pub(crate) fn time(millis: u64) -> Reply {
    let parts = [millis / 1000, millis % 1000 * 1000];
    Reply::Array(parts.map(|part| Reply::Bulk(part.to_string().into())).into())
}

/// Answers `COMMAND` with empty tables. Clients use them only for hints.
fn command(program: &str, arguments: &[Bytes]) -> Result<Reply, String> {
    let mut upper = [0; NAME_MAX];
    match arguments.first().map(|sub| uppercase(sub, &mut upper)) {
        None | Some(b"INFO" | b"LIST") => Ok(Reply::Array(Vec::new())),
        Some(b"DOCS") => Ok(Reply::Map(Vec::new())),
        Some(b"COUNT") if arguments.len() > 1 => Err(wrong_number(b"COMMAND|COUNT")),
        Some(b"COUNT") => Ok(Reply::Integer(0)),
        Some(_) => Err(unknown_subcommand(program, &arguments[0], "COMMAND")),
    }
}

fn config(program: &str, arguments: &[Bytes]) -> Result<Reply, String> {
    let mut upper = [0; NAME_MAX];
    match arguments.get(1).map(|sub| uppercase(sub, &mut upper)) {
        Some(b"GET") if arguments.len() >= 3 => {
            let mut pairs = Vec::new();
            for name in &arguments[2..] {
                let mut upper = [0; NAME_MAX];
                match uppercase(name, &mut upper) {
                    b"SAVE" => pairs.push(("save", Reply::text(""))),
                    // Every acknowledged write is on the disks of an accept quorum.
                    b"APPENDONLY" => pairs.push(("appendonly", Reply::text("yes"))),
                    _ => {}
                }
            }
            Ok(Reply::Map(pairs))
        }
        Some(b"GET") => Err(wrong_number(b"CONFIG|GET")),
        None => Err(wrong_number(b"CONFIG")),
        Some(_) => Err(unknown_subcommand(program, &arguments[1], "CONFIG")),
    }
}
