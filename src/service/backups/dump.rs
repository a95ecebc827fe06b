//! The hook by which an application backs up its groups as one consistent dump.

use std::error::Error;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;

use crate::operations::backup_store::{Download, Upload};

/// The reason why a [`Dump`] could not be written or loaded.
pub type DumpError = Box<dyn Error + Send + Sync>;

/// An application's own backup of the groups that it has created.
///
/// The library backs up the states that all groups had at one instant. An application that wants another
/// form, such as one without its open transactions, declares [`crate::Kinds::dumped`] instead. A main group
/// is then backed up just before the dump.
#[async_trait]
pub trait Dump: Send + Sync + 'static {
    /// Writes the data of all created groups. It may run on any host, and on several at once.
    async fn dump(&self, out: &mut Upload) -> Result<(), DumpError>;

    /// Loads a dump into a new cluster, which has no groups until the application creates them.
    ///
    /// It runs on one host, and again from the start after an error or a restart. No host is ready
    /// until it has succeeded. Refuse clients until [`crate::HostService::is_restored`].
    async fn load(&self, input: Download) -> Result<(), DumpError>;
}

#[derive(Default)]
pub(crate) struct DumpSlot(Mutex<Registration>);

#[derive(Default)]
struct Registration {
    dump: Option<Arc<dyn Dump>>,
    is_closed: bool,
}

impl DumpSlot {
    /// Sets the hook, unless there is one or the host has stopped.
    pub(crate) fn set(&self, dump: impl Dump) {
        let mut registration = self.0.lock();
        if !registration.is_closed && registration.dump.is_none() {
            registration.dump = Some(Arc::new(dump));
        }
    }

    pub(super) fn get(&self) -> Result<Arc<dyn Dump>, &'static str> {
        self.0.lock().dump.clone().ok_or("the application has not called `serve_dumps` yet")
    }

    /// Drops the hook, and any that is set later.
    pub(crate) fn close(&self) {
        let closed = Registration { dump: None, is_closed: true };
        // Dropped after the lock, because that runs the application's code.
        let _earlier = core::mem::replace(&mut *self.0.lock(), closed);
    }
}
