//! The [`AppClient`] handle.

use core::fmt;

use crate::service::routing::{AppType, Group};

/// A client of an [`App`](crate::App) in a program that runs no replica, created by [`crate::connect`].
///
/// Cheap to clone; clones share one connection. It fails over to other members, including those that
/// joined after it connected. It has the calls of a [`Group`] that need no local replica.
pub struct AppClient<A: AppType> {
    pub(in crate::service) group: Group<A>,
}

impl<A: AppType> Clone for AppClient<A> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone() }
    }
}

impl<A: AppType> fmt::Debug for AppClient<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AppClient").field(&self.group).finish()
    }
}
