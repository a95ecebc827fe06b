//! Runs one script in a new Lua 5.1 interpreter. `prelude.lua` prepares its globals.
//!
//! # Invariants
//!
//! - A script reaches nothing but its arguments and `redis.call`, and cannot load other code.
//! - Once it has exceeded a limit or its store has failed, it ends, whatever errors it catches.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Instant;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, HookTriggers, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value,
    VmState,
};
use tokio::sync::Semaphore;

use super::{Eval, convert, json, pattern, sha1_hex};
use crate::failure::Failure;
use crate::limits::{INTERPRETERS_MAX, SCRIPT_MEMORY_BYTES_MAX, SCRIPT_TIMEOUT};
use crate::resp::Reply;

const CHUNK_NAME: &str = "@user_script";
/// The number of instructions between two looks at the clock.
const HOOK_INSTRUCTIONS: u32 = 200;
/// The most stack frames that are searched for the line of an error.
const FRAMES_MAX: usize = 16;

/// Limits the interpreters of the process.
pub(crate) static INTERPRETERS: Semaphore = Semaphore::const_new(INTERPRETERS_MAX);

static PRELUDE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let lua = Lua::new();
    let prelude = lua.load(include_str!("prelude.lua")).into_function();
    prelude.expect("the prelude is valid Lua").dump(true)
});

/// Runs a command for a script.
pub(crate) type Call<'a> = dyn FnMut(Vec<Bytes>) -> Result<Reply, Failure> + 'a;

/// The limits of one run, and the failure that has ended it.
#[derive(Debug)]
pub(super) struct Limits {
    deadline: Instant,
    failure: RefCell<Option<Failure>>,
}

impl Limits {
    /// Fails if the script must end.
    pub(super) fn check(&self) -> mlua::Result<()> {
        if self.failure.borrow().is_some() || Instant::now() > self.deadline {
            let why = format!("the script exceeded its time limit of {SCRIPT_TIMEOUT:?}");
            return Err(self.fail(Failure::Fault(why)));
        }
        Ok(())
    }

    fn fail(&self, failure: Failure) -> Error {
        Error::runtime(self.failure.borrow_mut().get_or_insert(failure))
    }

    /// Returns the message of a caught error, if it has one. Fails if it may not be caught.
    fn catch(&self, error: &Value) -> mlua::Result<Option<String>> {
        let message = if let Value::Error(error) = error {
            Some(message(error))
        } else if let Value::Table(table) = error {
            convert::field(table, "err")
        } else {
            error.as_string().map(LuaString::to_string_lossy)
        };

        if message.as_deref() == Some("not enough memory") {
            let why =
                format!("the script exceeded its memory limit of {SCRIPT_MEMORY_BYTES_MAX} bytes");
            return Err(self.fail(Failure::Fault(why)));
        }
        self.check().map(|()| message)
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others have no traceback to leave out")]
fn message(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => message(cause),
        Error::MemoryError(_) => "not enough memory".into(),
        Error::RuntimeError(message) | Error::SyntaxError { message, .. } => message.clone(),
        other => format!("ERR {other}"),
    }
}

fn compile(text: &[u8]) -> mlua::Result<(Lua, Function)> {
    let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::default())?;
    lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX)?;

    // Lua 5.1's parser does not protect the chunk's name from the collector.
    lua.globals().raw_set("chunk_name", CHUNK_NAME)?;
    let script = lua.load(text).set_name(CHUNK_NAME).set_mode(ChunkMode::Text).into_function()?;
    Ok((lua, script))
}

/// Compiles a script. The error is the reply.
pub(super) fn check_syntax(text: &[u8]) -> Result<(), String> {
    compile(text)
        .map(drop)
        .map_err(|error| format!("ERR Error compiling script (new function): {}", message(&error)))
}

/// Runs a script. After a failure, the caller must discard its writes.
pub(crate) fn run(
    eval: &Eval,
    text: &[u8],
    deadline: Instant,
    call: &mut Call<'_>,
) -> Result<Reply, Failure> {
    let limits = Rc::new(Limits { deadline, failure: RefCell::default() });
    let result = interpret(eval, text, &limits, call);

    match limits.failure.take() {
        Some(failure) => Err(failure),
        None => result.map_err(|error| Failure::Fault(message(&error))),
    }
}

fn interpret(
    eval: &Eval,
    text: &[u8],
    limits: &Rc<Limits>,
    call: &mut Call<'_>,
) -> mlua::Result<Reply> {
    let (lua, script) = compile(text)?;
    lua.globals().raw_set("KEYS", convert::strings(&lua, &eval.keys)?)?;
    lua.globals().raw_set("ARGV", convert::strings(&lua, &eval.arguments)?)?;
    lua.set_hook(HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS), {
        let limits = Rc::clone(limits);
        move |_, _| limits.check().map(|()| VmState::Continue)
    })?;

    let format: Function = lua.globals().raw_get::<Table>("string")?.raw_get("format")?;
    let call = RefCell::new(call);
    let command = |lua: &Lua, arguments: MultiValue, raises: bool| {
        limits.check()?;
        let reply = match convert::request(arguments, &format) {
            Ok(request) => call.borrow_mut()(request).map_err(|failure| limits.fail(failure))?,
            Err(error) => Reply::Error(error),
        };
        if raises && let Reply::Error(error) = reply {
            return Err(Error::RuntimeError(error));
        }
        convert::to_lua(lua, reply)
    };

    let (is_ok, value, line): (bool, Value, usize) = lua.scope(|scope| {
        let host = lua.create_table_from([
            ("call", scope.create_function(|lua, words| command(lua, words, true))?),
            ("pcall", scope.create_function(|lua, words| command(lua, words, false))?),
            ("catch", scope.create_function(|_, error: Value| limits.catch(&error))?),
            ("search", scope.create_function(|lua, query| pattern::search(lua, limits, query))?),
            ("line", lua.create_function(|lua, ()| Ok(current_line(lua)))?),
            ("sha1hex", lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?),
            ("decode", lua.create_function(|lua, text: LuaString| json::decode(lua, &text))?),
            (
                "encode",
                scope.create_function(|lua, value: Value| json::encode(lua, limits, &value))?,
            ),
        ])?;
        host.raw_set("null", Value::NULL)?;
        lua.load(&PRELUDE[..]).set_mode(ChunkMode::Binary).call((host, script))
    })?;
    if is_ok {
        return convert::to_reply(&value).map_err(|failure| limits.fail(failure));
    }

    let error = match limits.catch(&value)? {
        Some(message) if value.is_string() => format!("ERR {message}"),
        Some(message) => message,
        None => "ERR unknown error".into(),
    };
    Ok(Reply::Error(format!("{error} script: {}, on {CHUNK_NAME}:{line}.", eval.sha)))
}

/// Returns the line that the script is running.
fn current_line(lua: &Lua) -> Option<usize> {
    (0..FRAMES_MAX).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        })?
    })
}
