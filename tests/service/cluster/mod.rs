//! Starting and running a cluster.

mod adapters;
mod admission;
mod call_size;
mod costs;
mod load;
mod mistakes;
mod overload;
mod test_cluster;
