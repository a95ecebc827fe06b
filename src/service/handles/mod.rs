//! The public ways to start and use a service.
//!
//! A handle passes each call to a part, and touches no file or socket itself.

pub(super) mod app_client;
pub(super) mod app_node;
mod group_calls;
mod host_groups;
pub(super) mod host_service;
pub(super) mod opener;
pub(super) mod remote_admin;
pub(super) mod service;
