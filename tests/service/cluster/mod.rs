//! Starting and running a cluster.

mod admission;
mod call_size;
mod carriers;
mod costs;
mod load;
mod test_cluster;
mod workflows;
