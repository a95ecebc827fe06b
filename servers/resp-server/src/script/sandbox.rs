//! Runs scripts in Lua 5.1. Each thread keeps an interpreter and the scripts that it has compiled,
//! because creating one takes longer than most scripts. `prelude.lua` prepares the globals.
//!
//! # Invariants
//!
//! - A script reaches nothing but its arguments and `redis.call`, and cannot load other code.
//! - Every table that it can reach is new, so it leaves nothing behind for the next script.
//! - Once it has exceeded a limit or its store has failed, it ends, whatever errors it catches.

use std::cell::{Cell, RefCell};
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
/// An interpreter that has more memory after a script is not kept.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Limits the interpreters of the process.
pub(crate) static INTERPRETERS: Semaphore = Semaphore::const_new(INTERPRETERS_MAX);

static PRELUDE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let lua = Lua::new();
    let prelude = lua.load(include_str!("prelude.lua")).into_function();
    prelude.expect("the prelude is valid Lua").dump(true)
});

thread_local! {
    static KEPT: Cell<Option<Interpreter>> = const { Cell::new(None) };
}

/// Runs a command for a script.
pub(crate) type Call<'a> = dyn FnMut(Vec<Bytes>) -> Result<Reply, Failure> + 'a;

/// The limits of the current run, and the failure that has ended it.
#[derive(Debug)]
pub(super) struct Limits {
    deadline: Cell<Instant>,
    failure: RefCell<Option<Failure>>,
}

impl Limits {
    /// Fails if the script must end.
    pub(super) fn check(&self) -> mlua::Result<()> {
        if self.failure.borrow().is_some() || Instant::now() > self.deadline.get() {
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

/// Compiles a script. The error is the reply.
pub(super) fn check_syntax(sha: &str, text: &[u8]) -> Result<(), String> {
    let compiled = Interpreter::take().and_then(|interpreter| {
        interpreter.compile(sha, text)?;
        interpreter.keep();
        Ok(())
    });
    compiled
        .map_err(|error| format!("ERR Error compiling script (new function): {}", message(&error)))
}

/// Runs a script. After a failure, the caller must discard its writes.
pub(crate) fn run(
    eval: &Eval,
    text: &[u8],
    deadline: Instant,
    call: &mut Call<'_>,
) -> Result<Reply, Failure> {
    let fault = |error: Error| Failure::Fault(message(&error));
    let interpreter = Interpreter::take().map_err(fault)?;
    interpreter.limits.deadline.set(deadline);
    let result = interpreter.interpret(eval, text, call);
    if let Some(failure) = interpreter.limits.failure.take() {
        return Err(failure);
    }

    let (reply, is_reusable) = result.map_err(fault)?;
    if is_reusable {
        interpreter.keep();
    }
    Ok(reply)
}

struct Interpreter {
    /// The function that `prelude.lua` returns.
    run: Function,
    /// `string.format`.
    format: Function,
    /// The compiled scripts, by their hashes.
    scripts: Table,
    limits: Rc<Limits>,
    lua: Lua,
}

impl Interpreter {
    /// Takes this thread's interpreter, or creates one.
    fn take() -> mlua::Result<Self> {
        KEPT.take().map_or_else(Self::new, Ok)
    }

    /// Leaves it for this thread's next script, unless it has grown too large.
    fn keep(self) {
        if self.lua.used_memory() <= KEPT_BYTES_MAX {
            KEPT.set(Some(self));
        }
    }

    fn new() -> mlua::Result<Self> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX)?;
        // Lua 5.1's parser does not protect the chunk's name from the collector.
        lua.set_named_registry_value("chunk_name", CHUNK_NAME)?;

        let limits =
            Rc::new(Limits { deadline: Cell::new(Instant::now()), failure: RefCell::default() });
        let [of_catch, of_search, of_encode, of_hook] = [(); 4].map(|()| Rc::clone(&limits));
        let host = lua.create_table_from([
            ("catch", lua.create_function(move |_, error: Value| of_catch.catch(&error))?),
            ("search", lua.create_function(move |lua, it| pattern::search(lua, &of_search, it))?),
            ("line", lua.create_function(|lua, ()| Ok(current_line(lua)))?),
            ("sha1hex", lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?),
            ("decode", lua.create_function(|lua, text: LuaString| json::decode(lua, &text))?),
            (
                "encode",
                lua.create_function(move |lua, it: Value| json::encode(lua, &of_encode, &it))?,
            ),
        ])?;
        host.raw_set("null", Value::NULL)?;

        let format = lua.globals().raw_get::<Table>("string")?.raw_get("format")?;
        let run = lua.load(&PRELUDE[..]).set_mode(ChunkMode::Binary).call(host)?;
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS);
        lua.set_hook(triggers, move |_, _| of_hook.check().map(|()| VmState::Continue))?;
        Ok(Self { run, format, scripts: lua.create_table()?, limits, lua })
    }

    fn compile(&self, sha: &str, text: &[u8]) -> mlua::Result<Function> {
        if let Some(script) = self.scripts.raw_get::<Option<Function>>(sha)? {
            return Ok(script);
        }

        let chunk = self.lua.load(text).set_name(CHUNK_NAME).set_mode(ChunkMode::Text);
        let script = chunk.into_function()?;
        self.scripts.raw_set(sha, &script)?;
        Ok(script)
    }

    /// Returns a script's reply, and whether the interpreter can run another.
    fn interpret(
        &self,
        eval: &Eval,
        text: &[u8],
        call: &mut Call<'_>,
    ) -> mlua::Result<(Reply, bool)> {
        let Self { run, format, limits, lua, .. } = self;
        let script = self.compile(&eval.sha, text)?;
        let keys = convert::strings(lua, &eval.keys)?;
        let arguments = convert::strings(lua, &eval.arguments)?;
        let methods = lua.create_table()?;
        lua.set_type_metatable::<LuaString>(Some(methods.clone()));

        let call = RefCell::new(call);
        let command = |lua: &Lua, arguments: MultiValue, raises: bool| {
            limits.check()?;
            let reply = match convert::request(arguments, format) {
                Ok(request) => {
                    call.borrow_mut()(request).map_err(|failure| limits.fail(failure))?
                }
                Err(error) => Reply::Error(error),
            };
            if raises && let Reply::Error(error) = reply {
                return Err(Error::RuntimeError(error));
            }
            convert::to_lua(lua, reply)
        };

        let (is_ok, value, line, is_reusable): (bool, Value, usize, bool) = lua.scope(|scope| {
            let raising = scope.create_function(|lua, words| command(lua, words, true))?;
            let protected = scope.create_function(|lua, words| command(lua, words, false))?;
            run.call((script, keys, arguments, methods, raising, protected))
        })?;
        if is_ok {
            let reply = convert::to_reply(&value).map_err(|failure| limits.fail(failure))?;
            return Ok((reply, is_reusable));
        }

        let error = match limits.catch(&value)? {
            Some(message) if value.is_string() => format!("ERR {message}"),
            Some(message) => message,
            None => "ERR unknown error".into(),
        };
        let error = format!("{error} script: {}, on {CHUNK_NAME}:{line}.", eval.sha);
        Ok((Reply::Error(error), is_reusable))
    }
}

/// Returns the line that the script is running.
fn current_line(lua: &Lua) -> Option<usize> {
    (0..FRAMES_MAX).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        })?
    })
}
