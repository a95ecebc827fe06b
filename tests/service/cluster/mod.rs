//! Starting and running a cluster.

mod adapters;
mod mistakes;
mod overload;
mod test_cluster;
