//! Decides who may use `paxosctl` from another machine, and for what.
//!
//! # Invariants
//!
//! - Only a holder of a member's credentials is answered.
//! - No such request names a file or a URL, returns the application's data, or gives any of it up.
//!   Only an error, in health or from a trial of migrations, may quote a row.
//! - A change is logged with its caller before it is carried out. So is a request that is not admitted,
//!   but a client's only at a limited rate.

use paxos_core::port::ClientLink;
use paxos_core::text::format_pin;
use paxos_transport_quic::Caller;

use crate::operations::admin::{DecommissionStep, Request};
use crate::service::error::OperationError;
use crate::service::screen::Screen;
use crate::service::state::State;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Access {
    Read,
    Change,
    /// Only through the admin socket.
    Local,
}

fn access(request: &Request) -> Access {
    match request {
        Request::InGroup { request, .. } => access(request),
        Request::Status
        | Request::Members
        | Request::Health
        | Request::Survey
        | Request::Metrics
        | Request::Watch
        | Request::Groups => Access::Read,
        Request::Transfer { .. }
        | Request::Change(_)
        | Request::Raise { .. }
        | Request::TryMigrations
        | Request::Drain
        | Request::Undrain
        | Request::Decommission { .. }
        | Request::Snapshot
        | Request::Backup { url: None } => Access::Change,
        Request::Backup { url: Some(_) }
        | Request::Export { .. }
        | Request::ExportStream
        | Request::ExportAsIs
        | Request::ExportCurrent
        | Request::Trim { .. }
        | Request::ClearAlarm
        | Request::KeepState
        | Request::AllowCopy
        | Request::Retire
        | Request::RecoverGroups(_)
        | Request::Supersede { .. } => Access::Local,
    }
}

/// Checks that the caller has the credentials of a member, or of a listed peer if this node has no
/// membership yet.
pub(super) fn check_caller(state: &State, caller: &Caller) -> Result<(), OperationError> {
    let addresses: Vec<_> = match state.view() {
        Some(view) => view.addresses().cloned().collect(),
        None => state.discovery.known().resolved_peers.clone(),
    };

    let mut reason = "this node knows no member yet".to_owned();
    for address in &addresses {
        match caller.check_node_at(address) {
            Ok(()) => return Ok(()),
            Err(error) => reason = error.to_string(),
        }
    }
    Err(OperationError::Refused(format!("this needs a member's credentials: {reason}")))
}

/// Returns the request in `text`, if the caller may make it.
pub(super) fn admit(
    state: &State,
    screen: &Screen,
    caller: &Caller,
    link: &dyn ClientLink,
    text: &str,
) -> Result<Request, OperationError> {
    authorize(state, caller, link, text).inspect_err(|error| {
        if check_caller(state, caller).is_err() && screen.refused_operators.count().is_none() {
            return;
        }
        let key = link.key().as_ref().map(format_pin);
        // Not the arguments, because a URL may contain a password.
        let verb = Request::from_line(text.as_bytes()).map_or("unknown", |request| request.verb());
        let reason = error.to_string();
        tracing::warn!(caller = link.remote(), key, verb, reason, "refused an operator's request");
    })
}

fn authorize(
    state: &State,
    caller: &Caller,
    link: &dyn ClientLink,
    text: &str,
) -> Result<Request, OperationError> {
    check_caller(state, caller)?;
    if caller.has_only_previous_secret() {
        return Err(OperationError::Refused("this node has a newer secret: use that".to_owned()));
    }

    let request = Request::from_line(text.as_bytes());
    let request = request.map_err(|fault| OperationError::Refused(fault.reason))?;
    match access(&request) {
        Access::Read => {}
        // `decommission` repeats this every second.
        Access::Change
            if matches!(request, Request::Decommission { step: DecommissionStep::Wait, .. }) => {}
        Access::Change => {
            let key = link.key().as_ref().map(format_pin);
            let request = request.to_line();
            let request = request.trim_end();
            tracing::info!(caller = link.remote(), key, request, "an operator requests a change");
        }
        Access::Local if matches!(request, Request::Backup { .. }) => {
            let reason = "from another machine, a backup goes only to the node's `backup.url`";
            return Err(OperationError::Refused(reason.to_owned()));
        }
        Access::Local => {
            return Err(OperationError::Refused(format!(
                "{} works only on the node's own machine: run paxosctl there, with its directory",
                request.verb()
            )));
        }
    }
    Ok(request)
}
