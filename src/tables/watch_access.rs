//! Lets the service read a replica's watched tables, without keeping their file open.

use core::time::Duration;
use std::sync::{Arc, Weak};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::Slot;

use crate::base::blocking::spawn_blocking;
use crate::tables::replica::store::Store;
use crate::tables::watch::history::Histories;
use crate::tables::watch::page;
use crate::types::machine::watch::{NoPage, Place, Unread, WatchScope, WatchedTables};

#[derive(Debug)]
pub(super) struct WatchAccess {
    store: Weak<Store>,
    histories: Histories,
}

impl WatchAccess {
    pub(super) fn new(store: &Arc<Store>) -> Self {
        Self { store: Arc::downgrade(store), histories: store.histories.clone() }
    }
}

impl WatchedTables for WatchAccess {
    fn wait<'a>(
        &'a self,
        scope: &'a WatchScope,
        from: &'a mut Place,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Option<Slot>, NoPage>> {
        async move { self.histories.of(scope)?.wait(scope, from, limit).await }.boxed()
    }

    fn prepare(
        &self,
        scope: &WatchScope,
        from: Option<Place>,
        applied: Slot,
    ) -> Result<Unread, NoPage> {
        let history = Arc::clone(self.histories.of(scope)?);
        let scope = scope.clone();
        if from.as_ref().is_some_and(|from| from.cursor.unloaded.is_none()) {
            let page = async move { page::read(&history, &scope, from, applied, None) };
            return Ok(Unread { through: applied, reads_disk: false, page: page.boxed() });
        }

        // Tables that wait for a copy look empty.
        let view = self.store.upgrade().map(|store| store.view());
        let view = view.filter(|view| view.state.reader.is_some()).ok_or(NoPage::Unavailable)?;
        let through = view.state.slot.max(applied);
        let read = move || page::read(&history, &scope, from, through, Some(&view));
        let page = async { spawn_blocking(read).await.map_err(|_| NoPage::Unavailable)? };
        Ok(Unread { through, reads_disk: true, page: page.boxed() })
    }
}
