//! The parts that the benchmarks and the `bench` example share.

pub mod cluster;
pub mod kv;
pub mod replicas;
pub mod sync_time;
