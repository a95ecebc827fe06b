//! The types that a [`super::Group`] can have.

use core::marker::PhantomData;

use futures::future::BoxFuture;

use crate::app::{self, Answer, App, Read, Replicated};
use crate::types::machine::StateMachine;

/// Names a [`StateMachine`] as the type of a group: `Group<Machine<Kv>>`. An [`App`] needs no such
/// wrapper.
#[derive(Debug)]
pub struct Machine<M>(PhantomData<fn() -> M>);

/// The type of a [`super::Group`]: an [`AppType`], or a [`Machine`]. It is sealed.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an `App`",
    note = "if `{Self}` is a `TableApp`, name it as `Tables<{Self}>`, as in `AppNode<Tables<{Self}>>`"
)]
pub trait GroupType: sealed::Sealed + 'static {
    /// The state machine that the group's replicas run.
    type Machine: StateMachine<Command = Self::Request>;
    /// The command of the app or the state machine.
    type Request: Send + 'static;
    /// The reply of the app or the state machine.
    type Response: Send + 'static;

    /// Fails with the reason why the machine has refused the command.
    #[doc(hidden)]
    fn response(reply: <Self::Machine as StateMachine>::Reply) -> Result<Self::Response, String>;

    /// Returns whether the response shows that the command was undone.
    #[doc(hidden)]
    fn is_undone(_response: &Self::Response) -> bool {
        false
    }
}

/// A [`GroupType`] that is read with closures and [queries](app::Query): any [`App`], or the `Tables`
/// of a `TableApp`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an `App`",
    note = "if `{Self}` is a `TableApp`, name it as `Tables<{Self}>`, as in `AppNode<Tables<{Self}>>`"
)]
pub trait AppType:
    GroupType<Machine: StateMachine<Query = Read<<Self as AppType>::State>, Answer = Answer>>
{
    /// What a read gets: the [`App`] itself, or a `View` of the tables.
    type State: 'static;

    /// Waits until what was just read from `state` has changed, if the state can tell.
    #[doc(hidden)]
    fn changed(_state: &Self::State) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

impl<A: App> AppType for A {
    type State = A;
}

pub(crate) mod sealed {
    pub trait Sealed {}
}

impl<A: App> sealed::Sealed for A {}

impl<A: App> GroupType for A {
    type Machine = Replicated<A>;
    type Request = A::Command;
    type Response = A::Reply;

    fn response(reply: app::Reply<A::Reply>) -> Result<A::Reply, String> {
        reply.into_result()
    }
}

impl<M: StateMachine> sealed::Sealed for Machine<M> {}

impl<M: StateMachine> GroupType for Machine<M> {
    type Machine = M;
    type Request = M::Command;
    type Response = M::Reply;

    fn response(reply: M::Reply) -> Result<M::Reply, String> {
        Ok(reply)
    }
}

/// Turns the full name of a state machine's type into that of its [`GroupType`], without modules,
/// which differ between programs.
pub(super) fn short_name(machine: &str) -> String {
    let paths = machine.split_inclusive(|c: char| !c.is_alphanumeric() && !"_:{}".contains(c));
    let short: String = paths.filter_map(|path| path.rsplit("::").next()).collect();

    match short.strip_prefix("Replicated<").and_then(|app| app.strip_suffix('>')) {
        Some(app) => app.to_owned(),
        None => format!("Machine<{short}>"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_omit_modules_and_tell_apps_from_machines() {
        assert_eq!(short_name("paxos::app::Replicated<a::Map<b_c::Key, u8>>"), "Map<Key, u8>");
        assert_eq!(short_name("a::Map"), "Machine<Map>");
        assert_eq!(short_name("paxos::app::Replicated<a::main::{{closure}}::Sum>"), "Sum");
    }
}
