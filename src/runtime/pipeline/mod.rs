//! Queues, limits and bookkeeping for client requests between admission and reply. Does no I/O.

pub(crate) mod admission;
mod batch_cost;
pub(crate) mod bottleneck;
mod command_window;
mod delay_limit;
pub(crate) mod direct_reads;
pub(crate) mod drain;
pub(crate) mod failover;
pub(crate) mod fair_queue;
pub(crate) mod followers;
pub(crate) mod forward;
pub(crate) mod headway;
pub(crate) mod hold;
pub(crate) mod queue;
pub(crate) mod quorum_reads;
pub(crate) mod read_pass;
pub(crate) mod reads;
pub(crate) mod reply;
pub(crate) mod request_event;
pub(crate) mod run;
pub(crate) mod session;
pub(crate) mod timeline;
pub(crate) mod unapplied;
mod variants;
pub(crate) mod wait_list;
pub(crate) mod waiters;
pub(crate) mod window;
