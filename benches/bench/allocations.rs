//! Counts the allocations of all threads. They still go to the system's allocator.

use std::alloc::System;

use alloc_tracker::{Allocator, Session};

#[global_allocator]
static ALLOCATOR: Allocator<System> = Allocator::system();

/// Returns the number of allocations and reallocations of this process while `work` runs.
pub(crate) async fn during(work: impl Future<Output = ()>) -> u64 {
    let session = Session::new().no_stdout().no_file();
    {
        let operation = session.operation("work");
        let _span = operation.measure_process().iterations(1);
        work.await;
    }

    let report = session.to_report();
    report.operations().map(|(_, operation)| operation.total_allocations_count()).sum()
}
