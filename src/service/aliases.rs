//! The released functions that [`Opener`] replaces.

use std::io;

use crate::app::App;
use crate::service::directory::state_dir::StateDir;
use crate::service::error::ServiceError;
use crate::service::groups::Kinds;
use crate::service::handles::app_node::AppNode;
use crate::service::handles::host_service::HostService;
use crate::service::handles::opener::Opener;
use crate::service::handles::service::Service;
use crate::settings::Settings;
use crate::types::machine::StateMachine;

/// See [`Opener::app`].
#[deprecated(note = "use `Opener::new(settings).kinds(kinds).app(state)`")]
pub async fn open_with<A: App>(
    settings: Settings,
    state: A,
    kinds: Kinds,
) -> Result<AppNode<A>, ServiceError> {
    Opener::new(settings).kinds(kinds).app(state).await
}

/// See [`Opener::machine`].
#[deprecated(note = "use `Opener::new(settings).machine(machine)`")]
pub async fn open_machine<M: StateMachine>(
    settings: Settings,
    machine: M,
) -> Result<Service<M>, ServiceError> {
    Opener::new(settings).machine(machine).await
}

/// See [`Opener::machine`].
#[deprecated(note = "use `Opener::new(settings).kinds(kinds).machine(machine)`")]
pub async fn open_machine_with<M: StateMachine>(
    settings: Settings,
    machine: M,
    kinds: Kinds,
) -> Result<Service<M>, ServiceError> {
    Opener::new(settings).kinds(kinds).machine(machine).await
}

/// See [`Opener::on_disk`].
#[deprecated(note = "use `Opener::new(settings).on_disk(open)`")]
pub async fn open_on_disk<M: StateMachine>(
    settings: Settings,
    open: impl Fn(&StateDir) -> io::Result<M> + Send + Sync + 'static,
) -> Result<Service<M>, ServiceError> {
    Opener::new(settings).on_disk(open).await
}

/// See [`Opener::on_disk`].
#[deprecated(note = "use `Opener::new(settings).kinds(kinds).on_disk(open)`")]
pub async fn open_on_disk_with<M: StateMachine>(
    settings: Settings,
    open: impl Fn(&StateDir) -> io::Result<M> + Send + Sync + 'static,
    kinds: Kinds,
) -> Result<Service<M>, ServiceError> {
    Opener::new(settings).kinds(kinds).on_disk(open).await
}

/// See [`Opener::host`].
#[deprecated(note = "use `Opener::new(settings).kinds(kinds).host()`")]
pub async fn open_host(settings: Settings, kinds: Kinds) -> Result<HostService, ServiceError> {
    Opener::new(settings).kinds(kinds).host().await
}
