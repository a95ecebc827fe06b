//! Everything that works on a copy of the rows: images, restores, trials and a stopped node's files.

pub(crate) mod image;
pub(crate) mod inspect;
pub(crate) mod json;
pub(crate) mod restore;
pub(crate) mod trial;
