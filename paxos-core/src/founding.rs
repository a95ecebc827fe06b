//! The former names of the items in [`crate::bootstrap`].

pub use crate::bootstrap::{
    Bootstrap as Founding, BootstrapError as FoundingError, SalvageReason as Grounds, Salvaged,
    known_prefix, rebase_snapshot as founded, salvage,
};
