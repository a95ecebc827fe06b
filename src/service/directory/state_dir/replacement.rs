//! Empties the directory of a damaged state, and opens its machine again, while the replica runs.
//!
//! # Invariants
//!
//! - Until [`StateDir::allow_replacement`], no file of the state machine or mark of a copy changes.
//! - The mark of damage outlasts the damaged files.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use paxos_core::ids::{GroupId, Slot};
use paxos_env::fs;

use super::{StateDir, is_damage};
use crate::base::blocking::spawn_blocking;
use crate::base::problem::{Problem, Problems};
use crate::low_level::node::access::{Closing, NodeAccess};
use crate::low_level::node::machine_checks::implements_restore;
use crate::operations::backup::state_files::{DAMAGED, OWNER, UNUSABLE, delete, owner_line};
use crate::runtime::mailbox::Control;
use crate::runtime::worker::apply::Reopen;
use crate::service::directory::create_durably;
use crate::types::error::StopReason;
use crate::types::machine::StateMachine;

/// The subdirectory for the empty machines that a node holds while it has none on the real files.
pub(super) const STAND_INS: &str = "paxos-stand-ins";
const STATE_DAMAGED: &str = "state_damaged";

/// How far the replacement of a damaged state has come.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum Replacement {
    #[default]
    NotNeeded,
    AwaitsSource,
    Allowed,
}

type Open<M> = Arc<dyn Fn(&StateDir) -> io::Result<M> + Send + Sync>;

pub(super) struct Reopener<M> {
    pub(super) dir: StateDir,
    pub(super) open: Open<M>,
}

pub(super) fn has_peers(node: &NodeAccess) -> bool {
    node.membership().members().nth(1).is_some()
}

impl StateDir {
    pub(super) fn replacement(&self) -> Replacement {
        *self.0.replacement.borrow()
    }

    async fn until(&self, wanted: Replacement) {
        // Cannot fail: `self` holds the sender.
        drop(self.0.replacement.subscribe().wait_for(|stage| *stage == wanted).await);
    }

    /// Returns whether the state is damaged, and no intact peer has been found yet.
    pub(crate) fn awaits_source(&self) -> bool {
        self.replacement() == Replacement::AwaitsSource
    }

    /// Waits until [`StateDir::awaits_source`]. Cancel safe.
    pub(crate) async fn until_damaged(&self) {
        self.until(Replacement::AwaitsSource).await;
    }

    pub(crate) fn allow_replacement(&self) {
        self.0.replacement.send_replace(Replacement::Allowed);
    }

    pub(super) fn can_replace(node: &NodeAccess) -> bool {
        let is_running = node.closing() == Closing::No && node.stop_reason().is_none();
        is_running && node.has_state_dir() && !node.is_incomplete() && has_peers(node)
    }

    /// Takes a node's state out of use. Rule X6.
    pub(super) fn begin_replacement(&self, node: &NodeAccess, what: String) {
        node.problems().report(Problem::unready(
            STATE_DAMAGED,
            format!("the files in {} are damaged: {what}", self.display()),
            "they are replaced once an intact replica runs and has caught up. If it cannot catch \
             up, see `paxosctl recover-groups`, or `paxosctl recover` for the main group. If there is \
             none, repair them, delete paxos-damaged among them and restart, or restore a backup",
        ).quoting_data());

        node.set_damaged();
        self.0.replacement.send_replace(Replacement::AwaitsSource);
        let failure = StopReason::StateFiles { dir: self.to_path_buf(), what, is_damaged: true };
        node.request(Control::StateDamaged(Box::new(failure)));
    }

    /// Durably deletes the state machine's files, and then the mark of damage. Blocks on the disk.
    fn empty(&self) -> io::Result<()> {
        let owner = self.join(OWNER);
        self.status().required.retain(|file| **file == *owner);
        for entry in fs::read_dir(self)?.collect::<io::Result<Vec<_>>>()? {
            let path = entry.path();
            if [OWNER, DAMAGED, STAND_INS].iter().any(|kept| entry.file_name() == *kept) {
                continue;
            }
            if fs::is_dir(&path) { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
        fs::sync_dir(self)?;

        if fs::exists(self.join(DAMAGED))? {
            fs::remove_file(self.join(DAMAGED))?;
        }
        fs::sync_dir(self)
    }
}

impl<M: StateMachine> Reopener<M> {
    async fn open_stand_in_at(&self, name: &str) -> io::Result<M> {
        let dir = StateDir::unmanaged(self.dir.join(STAND_INS).join(name));
        let open = Arc::clone(&self.open);
        spawn_blocking(move || create_durably(&dir).and_then(|()| open(&dir))).await?
    }

    /// Returns a machine with which the node can start and vote, although its files do not open.
    pub(super) async fn stand_in_after(&self, error: &io::Error) -> Option<M> {
        if !is_damage(error) || !self.dir.0.has_wal {
            return None;
        }

        // Another replica's files may be intact, and on the wrong volume.
        let own = owner_line(self.dir.0.owner?);
        let found = self.dir.off_runtime(|dir| fs::read_to_string(dir.join(OWNER))).await?;
        if found.is_ok_and(|found| !found.starts_with(&own)) {
            return None;
        }

        let mut machine = self.open_stand_in_at("start").await.ok()?;
        machine.sync_state(Slot::ZERO)?.await.ok()?;

        // The fault may be this release's. A node that joins again keeps its old files meanwhile, and
        // a machine that stages its images has the space for that.
        let is_main = self.dir.0.owner?.group == GroupId::default();
        let is_marked = self.dir.off_runtime(|dir| fs::is_present(dir.join(DAMAGED))).await?;
        if is_main && !is_marked && !machine.streams_copies() || !implements_restore(&mut machine) {
            return None;
        }

        let cause = error.to_string();
        self.dir.off_runtime(move |dir| dir.mark(UNUSABLE, &cause)).await;
        self.dir.0.replacement.send_replace(Replacement::AwaitsSource);
        Some(machine)
    }
}

#[async_trait]
impl<M: StateMachine> Reopen<M> for Reopener<M> {
    fn is_needed(&self) -> bool {
        self.dir.awaits_source()
    }

    async fn report_damage(&self, error: Arc<io::Error>) {
        if is_damage(&error) {
            self.dir.off_runtime(move |dir| dir.report(&error)).await;
        }
    }

    async fn until_allowed(&self) {
        self.dir.until(Replacement::Allowed).await;
    }

    async fn open_stand_in(&self) -> io::Result<M> {
        self.open_stand_in_at("swap").await
    }

    async fn reopen(&self, damaged: M) -> io::Result<M> {
        let dir = self.dir.clone();
        let open = Arc::clone(&self.open);
        let reopening = spawn_blocking(move || {
            drop(dir.set_files(None));
            drop(damaged);
            dir.empty()?;
            open(&dir).inspect(|machine| drop(dir.set_files(machine.files())))
        });
        reopening.await?
    }

    async fn finish(&self, stand_in: M, problems: &Problems) {
        let discard = move |dir: &StateDir| {
            drop(stand_in);
            delete(&dir.join(STAND_INS));
        };
        self.dir.off_runtime(discard).await;

        problems.clear(STATE_DAMAGED);
        self.dir.0.replacement.send_replace(Replacement::NotNeeded);
    }
}
