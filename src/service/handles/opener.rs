//! The [`Opener`], which starts every kind of node.

use std::io;
use std::sync::Arc;

use paxos_core::ids::GroupId;

use crate::app::{App, Replicated};
use crate::service::directory::state_dir::StateDir;
use crate::service::error::ServiceError;
use crate::service::groups::Kinds;
use crate::service::groups::launch::{Launch, Main};
use crate::service::handles::app_node::AppNode;
use crate::service::handles::host_service::HostService;
use crate::service::handles::service::Service;
use crate::service::lifecycle::runner::{self, AbortOnDrop};
use crate::service::screen::{Caller, Request, ScreenFunction};
use crate::service::server::Parts;
use crate::settings::Settings;
use crate::types::machine::StateMachine;

/// Starts a node that [`open`](crate::open) cannot: one with further groups, or with another kind of
/// state machine. All found and join clusters in the same way, and none waits for its peers.
///
/// The last call chooses the *main group*, and opens the node:
///
/// | Main group | Call |
/// |---|---|
/// | An [`App`] | [`app`](Opener::app) |
/// | A `TableApp` (feature `tables`) | `tables` |
/// | A [`StateMachine`] | [`machine`](Opener::machine) |
/// | A [`StateMachine`] with its state in files | [`on_disk`](Opener::on_disk) |
/// | None: only the groups that the program creates | [`host`](Opener::host) |
///
/// # Example
///
/// ```no_run
/// # async fn run<Counter>() -> Result<(), Box<dyn std::error::Error>>
/// # where Counter: paxos::App<Command = u64> + Default {
/// use paxos::types::cluster::GroupId;
/// use paxos::{Kinds, Opener, Settings};
///
/// let kinds = Kinds::new().app("counter", |_| Counter::default());
/// let host = Opener::new(Settings::from_env()?).kinds(kinds).host().await?;
/// host.ready().await?;
/// host.create(GroupId::new(7), "counter").await?;
/// host.group::<Counter>(GroupId::new(7)).await?.execute(1).await?;
/// host.shutdown().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing starts until `app`, `machine`, `on_disk` or `host` is called"]
pub struct Opener {
    pub(crate) settings: Settings,
    pub(crate) kinds: Kinds,
    screen: Option<ScreenFunction>,
}

impl Opener {
    /// Begins a node that creates no groups.
    pub fn new(settings: Settings) -> Self {
        Self { settings, kinds: Kinds::new(), screen: None }
    }

    /// Sets the kinds of the groups that the program creates, through [`Service::host`].
    ///
    /// A running cluster gets kinds one node at a time, on its directories. The first group can be
    /// created once all members have them, and from then on no member starts without kinds.
    pub fn kinds(self, kinds: Kinds) -> Self {
        Self { kinds, ..self }
    }

    /// Sets a function that sees each [request](Request) of a remote client, in any group, before it
    /// runs. An error refuses the request, and the client gets its text in
    /// [`Rejection::GroupRefused`](crate::Rejection::GroupRefused). The function can also change a
    /// command, for example to put the caller's name into it.
    ///
    /// Give it to every node. It runs on the one that the client is linked to, for each attempt, and
    /// must not block. The node's own handles and timers bypass it. docs/security.md has an example.
    pub fn screen_clients(
        self,
        screen: impl Fn(&Caller, GroupId, Request<'_>) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Self { screen: Some(ScreenFunction(Box::new(screen))), ..self }
    }

    /// Not an `async fn`, whose future would hold another copy of the settings.
    fn start(
        self,
        launch: impl FnOnce(Kinds) -> Launch,
    ) -> impl Future<Output = Result<(Arc<Parts>, AbortOnDrop), ServiceError>> {
        let starting = runner::start(self.settings, launch(self.kinds));
        let screen = self.screen;
        async move {
            let (parts, runner) = starting.await?;
            // No client is served before the caller has the handle, so none gets past the function.
            if let Some(screen) = screen {
                parts.routing.screen.function.get_or_init(|| screen);
            }
            Ok((parts, runner))
        }
    }

    /// Starts a replica of `state`, as [`open`](crate::open) does.
    ///
    /// # Errors
    ///
    /// As [`open`](crate::open).
    pub async fn app<A: App>(self, state: A) -> Result<AppNode<A>, ServiceError> {
        let machine = Replicated::new(state).drop_fields(&self.settings.drop_fields);
        let queries = machine.queries();

        let node = AppNode::new(self.machine(machine).await?, queries);
        node.serve_clients();
        Ok(node)
    }

    /// Starts a replica of `machine`. Remote clients are refused until [`Service::serve_clients`]
    /// is called.
    ///
    /// # Errors
    ///
    /// As [`open`](crate::open).
    pub async fn machine<M: StateMachine>(self, machine: M) -> Result<Service<M>, ServiceError> {
        let (parts, runner) =
            self.start(|kinds| Launch::with_main(Main::Given(machine), kinds)).await?;
        Ok(Service::new(parts, runner))
    }

    /// Like [`Opener::machine`], for a state machine that keeps its state in files and implements
    /// [`StateMachine::sync_state`], so that it may be larger than memory. See docs/on-disk-state.md.
    ///
    /// `open` may block. It gets the replica's directory, once the node is a member of a cluster. If
    /// the files there are missing, [damaged](StateDir::report) or do not fit the log, the node joins
    /// again under a new id, and `open` gets a new directory.
    ///
    /// # Errors
    ///
    /// As [`crate::open`], if `open` fails, and if the files are unusable while the other nodes have
    /// no quorum without this one. The files are then kept.
    pub async fn on_disk<M: StateMachine>(
        self,
        open: impl Fn(&StateDir) -> io::Result<M> + Send + Sync + 'static,
    ) -> Result<Service<M>, ServiceError> {
        let (parts, runner) =
            self.start(|kinds| Launch::with_main(Main::OnDisk(Arc::new(open)), kinds)).await?;
        Ok(Service::new(parts, runner))
    }

    /// Starts a host without a main group. See docs/groups.md.
    ///
    /// # Errors
    ///
    /// As [`open`](crate::open), and if the directory holds a main group.
    pub async fn host(self) -> Result<HostService, ServiceError> {
        let (parts, runner) = self.start(Launch::without_main).await?;
        Ok(HostService { parts, _runner: Arc::new(runner) })
    }
}
