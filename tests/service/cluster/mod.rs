//! Starting and running a cluster.

mod adapters;
mod load;
mod mistakes;
mod overload;
mod test_cluster;
