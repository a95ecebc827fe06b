//! Runs the tour to its end, and interrupts it. It must leave no file and no process behind.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::fs;
use std::net::{TcpListener, UdpSocket};

use tempfile::TempDir;
use testkit::{Process, command, wait_for};

struct Tour {
    process: Process,
    temporary: TempDir,
}

impl Tour {
    fn start() -> Self {
        let temporary = TempDir::new().unwrap();
        let mut tour = command(env!("CARGO_BIN_EXE_tour"));
        tour.env("TMPDIR", temporary.path()).env("TMP", temporary.path());
        tour.env("PAXOS_CONFIG", "the user's own, to be ignored");
        Self { process: Process::spawn(&mut tour), temporary }
    }

    /// Returns whether no file is left, and the ports in the first line are free again.
    fn is_cleaned_up(&self) -> bool {
        let output = self.process.output();
        let (_, peers) = output.lines().next().unwrap().split_once(": ").unwrap();
        let is_free =
            |address| UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok();

        let has_files = fs::read_dir(&self.temporary).unwrap().next().is_some();
        !has_files && peers.trim_end_matches('.').split(',').all(is_free)
    }
}

#[test]
fn tour_prints_each_step_and_cleans_up() {
    let mut tour = Tour::start();
    let steps = [
        "Started",
        "Wrote",
        "Killed",
        "Restarted",
        "Wiped",
        "Switched",
        "Found all 180",
        "Stopped",
    ];
    for step in steps {
        tour.process.wait_for_output(step);
    }

    assert_eq!(tour.process.wait(), 0);
    assert_eq!(tour.process.output().lines().count(), steps.len());
    assert!(tour.is_cleaned_up());
}

#[test]
#[cfg(unix)]
fn interrupted_tour_cleans_up_before_it_exits() {
    let mut tour = Tour::start();
    tour.process.wait_for_output("Wrote");
    assert!(!tour.is_cleaned_up());

    tour.process.signal("INT");
    assert_eq!(tour.process.wait(), 0);
    assert!(!tour.process.output().contains("Found"));
    assert!(tour.is_cleaned_up());
}

#[test]
fn nodes_of_a_killed_tour_exit_and_delete_all_files() {
    let mut tour = Tour::start();
    tour.process.wait_for_output("Killed");

    tour.process.kill();
    wait_for("the end of the nodes", || tour.is_cleaned_up().then_some(()));
}
