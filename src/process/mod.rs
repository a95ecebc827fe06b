//! What a server process needs around its node. docs/process.md describes the behaviour.
//!
//! [`run`] sets up all of it:
//!
//! ```
//! fn serve<A: paxos::App + Default>() -> std::process::ExitCode {
//!     paxos::process::run(async |process| {
//!         let node = paxos::open(process.settings(), A::default()).await?;
//!         Ok(node.host())
//!     })
//! }
//! ```
//!
//! Each part also works alone:
//!
//! | Part | Gives |
//! |---|---|
//! | [`log`], [`console`] | A log and standard streams that never block. |
//! | [`Signals`], [`systemd`] | A graceful stop, and notifications for the service manager. |
//! | [`Allowance`] | The number of clients that leaves the node its descriptors. |
//! | [`Port`], [`Listener`], [`acceptor`] | Connections within that number, with TCP keep-alive. |
//! | [`tls`] | Certificates that are reloaded when their files change. |
//! | [`monitor()`] | The metrics and problems of all these, among the node's own. |
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

#[doc(hidden)]
pub mod acceptor;
pub mod console;
mod descriptors;
mod error;
mod filter;
mod line;
mod listener;
pub mod log;
mod monitor;
mod port;
mod program;
mod signals;
#[doc(hidden)]
pub mod systemd;
mod throttle;
pub mod tls;

pub use self::descriptors::Allowance;
pub use self::error::ProcessError;
pub use self::listener::{Connection, Listener, bind};
pub use self::monitor::monitor;
pub use self::port::Port;
pub use self::program::{Process, Stopping, block_on, run, run_with, serve};
pub use self::signals::{Ended, Signals};
