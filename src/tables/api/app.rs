//! [`TableApp`], which a service implements.

use core::fmt;
use std::io;
use std::time::SystemTime;

use serde::{Serialize, de::DeserializeOwned};

use super::index::AnyIndex;
use super::migration::{Migration, Obstacle};
use super::schema::{AnyTable, Value, unsupported};
use super::transaction::Transaction;
use super::view::View;
use crate::app::{self, Context};
use crate::equal_states::migration_step::MigrationStep;

/// Like an [`crate::App`], but its whole state is in tables on disk, so its methods take no `self`.
///
/// ```
/// use paxos::Context;
/// use paxos::tables::{AnyTable, Table, TableApp, Transaction};
/// use paxos::types::cluster::Slot;
///
/// const SEATS: Table<u32, String> = Table::new("seats");
///
/// struct Theatre;
///
/// impl TableApp for Theatre {
///     type Command = (String, Vec<u32>);
///     type Reply = ();
///     /// A seat that is taken.
///     type Error = u32;
///     const TABLES: &[&dyn AnyTable] = &[&SEATS];
///
///     fn apply(tx: &mut Transaction, _: &Context, (guest, seats): Self::Command) -> Result<(), u32> {
///         for seat in seats {
///             if tx.contains(SEATS, &seat) {
///                 return Err(seat);
///             }
///             tx.insert(SEATS, &seat, &guest);
///         }
///         Ok(())
///     }
/// }
///
/// // A unit test needs no cluster and no disk.
/// let cx = Context::new(Slot::FIRST, std::time::UNIX_EPOCH);
/// let mut tx = Transaction::new::<Theatre>();
/// assert_eq!(tx.attempt(|tx| Theatre::apply(tx, &cx, ("Ada".into(), vec![2, 3]))), Ok(()));
/// assert_eq!(tx.attempt(|tx| Theatre::apply(tx, &cx, ("Bob".into(), vec![1, 2]))), Err(2));
/// assert_eq!(tx.get(SEATS, &1), None);
/// ```
pub trait TableApp: 'static {
    /// A request that changes the tables.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command that succeeds.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command that is refused. The caller gets it in the place of the reply.
    type Error: Serialize + DeserializeOwned + Send + 'static;

    /// All tables. A release may add some. A node does not start if another table has rows, because
    /// that is what a changed name or a rollback looks like.
    const TABLES: &'static [&'static dyn AnyTable];

    /// All indexes. A release may add or remove some, without a level: each node builds what it
    /// lacks before it serves. Only [uniqueness](crate::tables::Index::unique_from) needs a level.
    const INDEXES: &'static [&'static dyn AnyIndex] = &[];

    /// The tables whose rows any handle or remote client may [watch](crate::Group::watch). A node keeps
    /// their recent changes in memory. Other tables cost nothing.
    const WATCHED: &'static [&'static dyn AnyTable] = &[];

    /// The migrations, in the order in which they run. Once one has ended, put a [`Retired`](crate::tables::Retired) in its place.
    const MIGRATIONS: &'static [&'static dyn Migration] = &[];

    /// The serialized names of the fields that were removed from values or commands on purpose, at any
    /// depth. A node refuses a row or a command with data in any other unknown field.
    ///
    /// A table's name exempts that table from the checks at startup. Its rows are kept. A node
    /// logs a warning if it drops a table with rows in the start that adds another, as a rename would.
    const REMOVED_FIELDS: &'static [&'static str] = &[];

    /// The highest command level that this release supports. See [`crate::App::level`].
    const LEVEL: u32 = 0;

    /// The memory that each replica uses for pages and for changes that are not yet written. The
    /// operating system caches the file as well.
    const CACHE_BYTES: usize = 16 << 20;

    /// Applies one command. If it returns an error, its writes are undone.
    ///
    /// It must be deterministic, as [`crate::App::apply`] must. A panic undoes the command, and its
    /// caller gets [`crate::Rejection::Panicked`]. With `panic = "abort"` or the low-level API, it
    /// stops every replica instead.
    fn apply(
        tx: &mut Transaction,
        cx: &Context,
        command: Self::Command,
    ) -> Result<Self::Reply, Self::Error>;

    /// Returns the time at which these tables next want a command, and that command. It works as
    /// [`crate::App::next_timer`] does. It runs after every batch, so read only the first row of an index.
    fn next_timer(_view: &View) -> Option<(SystemTime, Self::Command)> {
        None
    }

    /// Returns whether a command can make the state larger. See [`crate::App::adds_data`].
    fn adds_data(_command: &Self::Command) -> bool {
        false
    }

    /// Returns the level that a command needs. It is rejected while the cluster's level is lower.
    fn level_of(_command: &Self::Command) -> u32 {
        0
    }

    /// Fills the empty tables when the backup of an [`crate::App`] is restored. Several replicas may
    /// run it, so it must always write the same rows, in any order.
    ///
    /// # Errors
    ///
    /// After an error, which is the default, the node does not start, and keeps the backup.
    fn import(_tx: &mut Transaction, _state: AppState) -> io::Result<()> {
        Err(unsupported(
            "it holds the state of an `App`; implement `TableApp::import` to move that into tables",
        ))
    }

    /// Lets the simulator run one type as two releases.
    #[doc(hidden)]
    fn level() -> u32 {
        Self::LEVEL
    }

    /// Makes a prefix panic if it misses an equal key, for the simulators.
    #[doc(hidden)]
    fn is_under_test() -> bool {
        false
    }

    /// Lets a generic wrapper add tables to those of another app.
    #[doc(hidden)]
    fn tables() -> Vec<&'static dyn AnyTable> {
        Self::TABLES.to_vec()
    }

    /// Like [`TableApp::tables`].
    #[doc(hidden)]
    fn indexes() -> Vec<&'static dyn AnyIndex> {
        Self::INDEXES.to_vec()
    }

    /// Like [`TableApp::tables`].
    #[doc(hidden)]
    fn migrations() -> Vec<&'static dyn Migration> {
        Self::MIGRATIONS.to_vec()
    }

    /// Lets the simulator record a founding entry.
    #[doc(hidden)]
    fn found(tx: &mut Transaction, _cx: &Context, entry: &[u8]) {
        tx.found(entry);
    }

    /// Lets the simulator record each step.
    #[doc(hidden)]
    fn migration_step(
        tx: &mut Transaction,
        _cx: &Context,
        step: MigrationStep,
    ) -> Result<(), Obstacle> {
        tx.take_step(step)
    }
}

/// The state in the backup of an [`crate::App`], for [`TableApp::import`].
pub struct AppState {
    pub(crate) image: Vec<u8>,
    pub(crate) droppable: Vec<String>,
}

impl fmt::Debug for AppState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppState({} bytes)", self.image.len())
    }
}

impl AppState {
    /// Decodes the state as the app's type, which need no longer implement [`crate::App`].
    ///
    /// # Errors
    ///
    /// Fails if `T` cannot read the state, or has no place for a field that holds data and is not in
    /// [`TableApp::REMOVED_FIELDS`].
    pub fn decode<T: Value>(self) -> io::Result<T> {
        let decoded = app::image::decode_as(&self.image, &self.droppable);
        decoded
            .map(|(state, _)| state)
            .map_err(|error| unsupported(format!("cannot import the state of the `App`: {error}")))
    }
}
