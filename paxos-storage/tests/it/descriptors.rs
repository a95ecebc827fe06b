//! The log in a process that has no file descriptor left.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_core::port::Storage;
use paxos_storage::Wal;

use crate::support::images::{fill, image, make, meta, store_of};
use crate::support::{GROUP, Open, format, small, value};

const PATIENCE: Duration = Duration::from_secs(60);

/// Reruns the calling test in a child process limited to 128 open files. Returns true in the child.
fn is_limited_child() -> bool {
    testkit::in_child_process(&["sh", "-c", r#"ulimit -n 128 && exec "$0" "$@""#])
}

fn exhaust() -> Vec<File> {
    let files = (0..128).map_while(|_| File::open("/dev/null").ok()).collect::<Vec<_>>();
    assert!(files.len() < 128, "the descriptor limit must apply");
    files
}

/// Writes a slot that fills a third of a segment.
fn commit(log: &mut Open<Wal>, number: u64) {
    let slot = Slot::new(number);
    let chosen = Write::Chosen { slot, value: value(number, 20_000) };
    log.write(vec![chosen, Write::Committed(slot)]).unwrap();
}

#[test]
fn rolls_reads_snapshots_and_trims_work_without_a_free_descriptor() {
    if !is_limited_child() {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let mut log = Open::recover(Wal::format(scratch.path(), &format(), small()).unwrap()).unwrap();
    let mut store = store_of(&mut log);
    let hog = exhaust();
    for round in 0..10 {
        let (first, last) = (round * 10 + 1, round * 10 + 10);
        (first..=last).for_each(|slot| commit(&mut log, slot));
        assert_eq!(log.load(first, last).values.len(), 10);
        let bytes = image(round, 3000);
        make(&mut store, last - 1, &bytes).unwrap();
        let received = meta(last, &bytes);
        fill(store.receive(&received).unwrap(), &received, &bytes).unwrap();
        let read = store.open(&received).unwrap().unwrap().read_at(0, 100).unwrap();
        assert_eq!(read, bytes[..100]);
        store.remove_below(GROUP, Slot::new(last)).unwrap();
        log.write(vec![Write::Trimmed(Slot::new(last - 1))]).unwrap();
    }
    drop((hog, store, log));
    let mut log = Open::recover(Wal::open(scratch.path(), &format(), small()).unwrap()).unwrap();
    assert_eq!(log.load(100, 100).values, [value(100, 20_000)]);
}

#[test]
fn snapshots_wait_for_a_descriptor_until_shutdown_and_do_not_starve_the_log() {
    if !is_limited_child() {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let mut log = Open::recover(Wal::format(scratch.path(), &format(), small()).unwrap()).unwrap();
    let shutdown = Arc::new(AtomicBool::new(false));
    log.storage.watch_shutdown(Arc::clone(&shutdown));
    let mut store = store_of(&mut log);
    commit(&mut log, 1);
    let made = make(&mut store, 1, &image(1, 100)).unwrap();
    let mut hog = exhaust();
    let (sender, opened) = channel();
    let worker = thread::spawn(move || {
        let mut readers = Vec::new();
        loop {
            match store.open(&made) {
                Ok(reader) => readers.push(reader),
                Err(error) => return error.to_string(),
            }
            sender.send(()).unwrap();
        }
    });
    let until_it_waits = || loop {
        match opened.recv_timeout(Duration::from_millis(300)) {
            Ok(()) => {}
            Err(error) => {
                break assert_eq!(error, RecvTimeoutError::Timeout, "the storage gave up");
            }
        }
    };
    opened.recv_timeout(PATIENCE).unwrap();
    until_it_waits();
    (2..20).for_each(|slot| commit(&mut log, slot));
    until_it_waits();
    hog.truncate(hog.len() - 20);
    opened.recv_timeout(PATIENCE).unwrap();
    until_it_waits();
    shutdown.store(true, Ordering::Relaxed);
    let error = worker.join().unwrap();
    assert!(error.contains("ulimit -n"), "{error}");
}
