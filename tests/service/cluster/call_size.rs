//! The size of a call's future. A caller that boxes or spawns one of over a kilobyte gets a slow path of
//! glibc's allocator.

use paxos::sim::simulate;

use crate::support::chores::{Chore, default_cluster, start_chores};

#[test]
fn future_of_a_call_leaves_room_for_its_callers_state() {
    simulate(async {
        let cluster = default_cluster(1);
        let group = start_chores(&cluster).await[0].group();
        let write = size_of_val(&group.execute(Chore::millis(0)));
        let read = size_of_val(&group.read(|_| ()));
        assert!(write.max(read) <= 850, "{write} and {read} bytes");

        let query = size_of_val(&group.query(Chore::millis(0)));
        assert!(query <= 1000, "{query} bytes");
    });
}
