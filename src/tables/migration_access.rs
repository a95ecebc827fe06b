//! Lets a node's handles ask about migrations, beside the apply task.

use std::io;
use std::sync::{Arc, Weak};

use super::history::History;
use super::store::Store;
use crate::base::migration_step::Build;
use crate::types::machine::migrations::Migrations;

#[derive(Debug)]
pub(super) struct MigrationAccess {
    store: Weak<Store>,
    build: Build,
}

impl MigrationAccess {
    pub(super) fn new(store: &Arc<Store>, build: Build) -> Self {
        Self { store: Arc::downgrade(store), build }
    }

    fn store(&self) -> io::Result<Arc<Store>> {
        let complete = self.store.upgrade().filter(|store| store.state().reader.is_some());
        complete.ok_or_else(|| {
            io::Error::other("the tables are closed, or wait for a copy; ask another node")
        })
    }
}

impl Migrations for MigrationAccess {
    fn build(&self) -> Build {
        self.build
    }

    fn check_raise(&self, level: u32) -> io::Result<()> {
        let view = self.store()?.view();
        History::check(&view.schema, &view.state)?.check_raise(view.level, level)
    }
}
