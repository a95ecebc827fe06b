//! Backups: where they are stored, and how clusters are restored from them.

mod destinations;
mod restores;
