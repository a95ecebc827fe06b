//! What the calling program adds to the verbs: its settings, with their adapters.
//!
//! Few verbs need them, and only deep below their entry. So each thread of a call finds them in a
//! thread-local variable, which also keeps two calls in one process apart.

use std::cell::Cell;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock};
use std::thread;

use paxos::Settings;
use paxos::operations::backup_store::BackupOptions;
use paxos::service::RemoteAdmin;
use tokio::runtime::{Builder, Runtime};

use crate::outcome::Failure;

/// The stack of a main thread on Linux. `dump` recurses as deep as the state is nested.
const STACK_BYTES: usize = 8 << 20;

type Adapt = Box<dyn FnOnce(Settings, &Runtime) -> Result<Settings, Box<dyn Error>> + Send>;

/// The state of one call of [`crate::run`].
struct Program {
    runtime: Runtime,
    adapt: Mutex<Option<Adapt>>,
    settings: OnceLock<Result<Settings, Failure>>,
    admin: OnceLock<Result<RemoteAdmin, Failure>>,
}

thread_local! {
    static CURRENT: Cell<Option<&'static Program>> = const { Cell::new(None) };
}

fn current() -> &'static Program {
    CURRENT.get().expect("verbs run within `run`")
}

/// Runs a verb on a thread of its own, because the caller's may be in a runtime, where the verb
/// could not block on another.
pub(crate) fn run(
    adapt: impl AsyncFnOnce(Settings) -> Result<Settings, Box<dyn Error>> + Send + 'static,
    verb: impl FnOnce() -> Result<(), Failure> + Send + 'static,
) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::Failed(format!("cannot start a thread: {error}"));
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let adapt: Adapt = Box::new(move |settings, runtime| {
        // Called inside, because a plain function that returns a future may already spawn tasks.
        runtime.block_on(async move { adapt(settings).await })
    });

    // Never dropped: a request that has timed out still uses the runtime from its thread, and
    // dropping a runtime would wait for a name lookup that hangs.
    let program: &'static Program = Box::leak(Box::new(Program {
        runtime: runtime.map_err(failed)?,
        adapt: Mutex::new(Some(adapt)),
        settings: OnceLock::new(),
        admin: OnceLock::new(),
    }));

    let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        CURRENT.set(Some(program));
        // A node opens its storage in a runtime's context too.
        let _entered = program.runtime.enter();
        verb()
    });
    thread.map_err(failed)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Starts a detached thread that belongs to the same call.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) {
    let program = CURRENT.get();
    thread::spawn(move || {
        CURRENT.set(program);
        work();
    });
}

pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    current().runtime.block_on(work)
}

/// Passes `base` through the program's function. That runs once, and a verb has only one base.
fn adapted(base: impl FnOnce() -> Result<Settings, Failure>) -> Result<Settings, Failure> {
    let Program { runtime, adapt, settings, .. } = current();
    let failed = |why: String| Failure::Failed(format!("cannot set up the adapters: {why}"));
    let call = || {
        let base = base()?;
        let adapt = adapt.lock().expect("taking a value does not panic").take();
        let adapt = adapt.ok_or_else(|| failed("the program has panicked".to_owned()))?;
        adapt(base, runtime).map_err(|error| failed(error.to_string()))
    };
    settings.get_or_init(call).clone()
}

/// Returns the settings for a verb that needs the peers or the credentials.
pub(crate) fn settings() -> Result<Settings, Failure> {
    adapted(|| Settings::from_env().map_err(|error| Failure::Usage(error.to_string())))
}

/// Returns the settings for a verb that uses neither. It must work in an emergency, even if the
/// environment names a secret that this machine lacks.
fn offline_settings(change: impl FnOnce(&mut Settings)) -> Result<Settings, Failure> {
    adapted(|| {
        let mut settings = Settings::from_env().unwrap_or_default();
        change(&mut settings);
        Ok(settings)
    })
}

/// Returns the settings of the stopped node in `dir`. `backup` replaces that table of the
/// environment.
pub(crate) fn node_settings(
    dir: impl Into<PathBuf>,
    backup: BackupOptions,
) -> Result<Settings, Failure> {
    let dir = Some(dir.into());
    let mut settings = offline_settings(|settings| {
        settings.dir.clone_from(&dir);
        settings.backup = backup;
    })?;
    // A program that loads its own configuration must not turn the verb to another directory.
    settings.dir = dir;
    Ok(settings)
}

/// Returns the settings for a verb that only reads backups.
pub(crate) fn backup_options() -> Result<BackupOptions, Failure> {
    let backup = Settings::backup_from_env().map_err(|error| Failure::Failed(error.to_string()))?;
    Ok(offline_settings(|settings| settings.backup = backup)?.backup)
}

/// Returns the client for nodes on other machines, which all requests share.
pub(crate) fn admin() -> Result<&'static RemoteAdmin, Failure> {
    let connect = || {
        block_on(RemoteAdmin::new(settings()?)).map_err(|error| {
            Failure::Failed(format!("an address needs a node's credentials: {error}"))
        })
    };
    current().admin.get_or_init(connect).as_ref().map_err(Clone::clone)
}
