//! What the operator can do. It decides from health, status and the results of its commands, and
//! tells the checks what each order gives up.

pub(super) mod commands;
pub(crate) mod connection;
mod machines;
pub(super) mod remedies;
mod repairs;
pub(super) mod settings;
pub(super) mod settle;
