//! Operators' procedures, through `paxosctl`.

mod adapters;
mod on_disk;
mod panics;
mod paxosctl;
mod placement;
mod scrub;
mod slow_replays;
