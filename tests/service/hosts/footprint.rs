//! The threads, sockets and descriptors of a host do not grow with its groups.

use std::fs;

use testkit::eventually;

use crate::support::hosts::{create, settings, start};

/// Returns the number of this process's threads, UDP sockets and file descriptors.
fn footprint() -> (usize, usize, usize) {
    let files = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let files: Vec<_> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();
    let tables =
        ["/proc/net/udp", "/proc/net/udp6"].map(|at| fs::read_to_string(at).unwrap_or_default());
    let inodes = tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(|row| row.split_whitespace().nth(9));
    let sockets = inodes.filter(|inode| files.contains(&format!("socket:[{inode}]").into()));
    (fs::read_dir("/proc/self/task").unwrap().count(), sockets.count(), files.len())
}

#[test]
#[ignore = "slow"]
fn one_port_and_the_same_threads_with_1_and_200_groups() {
    if !testkit::in_child_process(&[]) {
        return;
    }
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).thread_keep_alive(std::time::Duration::from_millis(1)).enable_all();
    runtime.build().unwrap().block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let host = start(&settings(dir.path(), 1, 1)).await.remove(0);
        let is_idle = || host.host().unwrap().status().iter().all(|group| group.is_quiescent);
        create(&host, 1..=1, "counter").await;
        eventually("quiescence", async || is_idle().then_some(())).await;
        let (threads, sockets, files) = footprint();
        // The harness and the runtime have two each.
        assert!(sockets == 1 && threads <= 4 + 6, "{:?}", footprint());
        create(&host, 2..=200, "counter").await;
        // The log may have a few more segments open.
        let is_same = |now: (_, _, _)| now.0 <= threads && now.1 == 1 && now.2 <= files + 8;
        let what = format!("{:?} to return to {:?}", footprint(), (threads, sockets, files));
        eventually(&what, async || (is_idle() && is_same(footprint())).then_some(())).await;
        assert_eq!(host.host().unwrap().groups().len(), 201);
        host.shutdown().await.unwrap();
    });
}
