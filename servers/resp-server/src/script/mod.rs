//! Lua scripts: `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! A script runs only on the server that received it, as a step of a [job](crate::jobs).

mod convert;
mod json;
mod pattern;
pub(crate) mod sandbox;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;

use bytes::Bytes;
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::task::spawn_blocking;

use crate::arguments::{NAME_MAX, integer, unknown_subcommand, uppercase, wrong_number};
use crate::failure::Failure;
use crate::limits::{SCRIPT_BYTES_MAX, SCRIPT_CACHE_BYTES_MAX};
use crate::resp::Reply;
use crate::scan::check_flush;

/// The error for a command that a script may not call.
pub const NOT_IN_SCRIPTS: &str = "ERR This Redis command is not allowed from script";
/// The memory that a cached script takes besides its text.
const CACHE_ENTRY_BYTES: usize = 256;

/// A parsed command.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ScriptCommand {
    /// `EVAL`, `EVALSHA`, `EVAL_RO` or `EVALSHA_RO`.
    Eval(Eval),
    /// `SCRIPT LOAD`.
    Load(Bytes),
    /// `SCRIPT EXISTS`.
    Exists(Vec<Bytes>),
    /// `SCRIPT FLUSH`.
    Flush,
}

/// A call of a script.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Eval {
    sha: String,
    /// `None` if the script must be in the cache.
    text: Option<Bytes>,
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
    pub(crate) is_read_only: bool,
}

impl ScriptCommand {
    /// Returns the names of the keys that it declares.
    pub fn keys(&self) -> &[Bytes] {
        if let Self::Eval(eval) = self { &eval.keys } else { &[] }
    }

    /// Parses what follows `EVAL` or one of its variants.
    pub(crate) fn parse_eval(name: &[u8], arguments: &[Bytes]) -> Result<Self, String> {
        let [script, count, rest @ ..] = arguments else { return Err(wrong_number(name)) };
        let count =
            usize::try_from(integer(count)?).map_err(|_| "ERR Number of keys can't be negative")?;
        let split = rest.split_at_checked(count);
        let (keys, arguments) =
            split.ok_or("ERR Number of keys can't be greater than number of args")?;

        let text = (!name.starts_with(b"EVALSHA")).then(|| bounded(script)).transpose()?;
        Ok(Self::Eval(Eval {
            sha: text.as_deref().map_or_else(|| lowercase(script), sha1_hex),
            text,
            keys: keys.to_vec(),
            arguments: arguments.to_vec(),
            is_read_only: name.ends_with(b"_RO"),
        }))
    }

    /// Parses what follows `SCRIPT`.
    pub(crate) fn parse(program: &str, arguments: &[Bytes]) -> Result<Self, String> {
        let [subcommand, rest @ ..] = arguments else { return Err(wrong_number(b"SCRIPT")) };
        match (uppercase(subcommand, &mut [0; NAME_MAX]), rest) {
            (b"LOAD", [text]) => bounded(text).map(Self::Load),
            (b"EXISTS", [_, ..]) => Ok(Self::Exists(rest.to_vec())),
            (b"FLUSH", _) if check_flush(rest).is_ok() => Ok(Self::Flush),
            (b"FLUSH", _) => Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
            // No script runs for long enough to count as busy.
            (b"KILL", []) => Err("NOTBUSY No scripts in execution right now.".into()),
            (name @ (b"LOAD" | b"EXISTS" | b"KILL"), _) => {
                Err(wrong_number(&[b"SCRIPT|", name].concat()))
            }
            _ => Err(unknown_subcommand(program, subcommand, "SCRIPT")),
        }
    }
}

fn bounded(text: &Bytes) -> Result<Bytes, String> {
    if text.len() > SCRIPT_BYTES_MAX {
        let why = format!("a script has at most {SCRIPT_BYTES_MAX} bytes");
        return Err(Failure::TooLarge(why).to_string());
    }
    Ok(text.clone())
}

fn lowercase(sha: &[u8]) -> String {
    String::from_utf8_lossy(sha).to_ascii_lowercase()
}

fn sha1_hex(text: &[u8]) -> String {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, text).as_ref().iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("writing to a string does not fail");
        hex
    })
}

/// The scripts that one server knows. When it is full, it forgets the oldest.
#[derive(Debug, Default)]
pub(crate) struct Cache(Mutex<Scripts>);

#[derive(Debug, Default)]
struct Scripts {
    texts: BTreeMap<String, Bytes>,
    order: VecDeque<String>,
    bytes: usize,
}

impl Cache {
    /// Returns the script to run with its text, or else the command's reply.
    pub(crate) async fn resolve(&self, command: ScriptCommand) -> Result<(Eval, Bytes), Reply> {
        match command {
            ScriptCommand::Eval(eval) => {
                let text = self.find_or_add(&eval.sha, eval.text.as_deref()).await?;
                Ok((eval, text))
            }
            ScriptCommand::Load(text) => {
                let sha = sha1_hex(&text);
                self.find_or_add(&sha, Some(&text)).await?;
                Err(Reply::Bulk(sha.into()))
            }
            ScriptCommand::Exists(shas) => {
                let is_known = |sha: &Bytes| self.0.lock().texts.contains_key(&lowercase(sha));
                Err(Reply::Array(
                    shas.iter().map(|sha| Reply::Integer(is_known(sha).into())).collect(),
                ))
            }
            ScriptCommand::Flush => {
                *self.0.lock() = Scripts::default();
                Err(Reply::OK)
            }
        }
    }

    async fn find_or_add(&self, sha: &str, text: Option<&[u8]>) -> Result<Bytes, Reply> {
        if let Some(text) = self.0.lock().texts.get(sha) {
            return Ok(text.clone());
        }

        let unknown = || Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into());
        let text = Bytes::copy_from_slice(text.ok_or_else(unknown)?);
        let _permit = sandbox::INTERPRETERS.acquire().await;
        let name = sha.to_owned();
        let checked =
            spawn_blocking(move || sandbox::check_syntax(&name, &text).map(|()| text)).await;
        let text =
            checked.unwrap_or_else(|error| Err(format!("ERR {error}"))).map_err(Reply::Error)?;

        let mut scripts = self.0.lock();
        if scripts.texts.insert(sha.to_owned(), text.clone()).is_none() {
            scripts.order.push_back(sha.to_owned());
            scripts.bytes += text.len() + CACHE_ENTRY_BYTES;
        }
        while scripts.bytes > SCRIPT_CACHE_BYTES_MAX
            && let Some(oldest) = scripts.order.pop_front()
            && let Some(forgotten) = scripts.texts.remove(&oldest)
        {
            scripts.bytes -= forgotten.len() + CACHE_ENTRY_BYTES;
        }
        Ok(text)
    }
}
