//! A reader of the output or the trace that stops reading stops no replica.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::os::fd::OwnedFd;

use paxos::process::console::Queue;
use testkit::{Process, full_stream, wait_for};

use crate::support::client::Answer;
use crate::support::cluster::{Cluster, binary, start_kv};

/// Starts `kv` with standard output and standard error on `stream`.
fn start_writing_to<A: AsRef<OsStr>>(arguments: &[A], stream: &OwnedFd) -> Process {
    let mut kv = testkit::command(binary());
    kv.args(arguments).stdout(stream.try_clone().unwrap()).stderr(stream.try_clone().unwrap());
    kv.spawn().unwrap().into()
}

fn serves_and_exits(cluster: &Cluster, kv: &mut Process, writes: usize) {
    let mut client = cluster.client(1);
    for _ in 0..writes {
        wait_for("a write", || (client.say("SET a 1").unwrap() == Answer::ok()).then_some(()));
    }
    kv.stop();
}

#[test]
fn full_or_closed_output_blocks_neither_serving_nor_exit() {
    for is_closed in [false, true] {
        let cluster = Cluster::laid_out(1);
        let (stream, reader) = full_stream();
        let _reader = (!is_closed).then_some(reader);
        let arguments = ["serve".into(), cluster.home(1)];
        serves_and_exits(&cluster, &mut start_writing_to(&arguments, &stream), 1);
    }
}

#[test]
fn a_fatal_error_is_written_before_exit_and_does_not_wait_for_ever() {
    let cluster = Cluster::laid_out(1);
    fs::remove_file(cluster.home(1).join("key.pem")).unwrap();
    let arguments = ["serve".into(), cluster.home(1)];
    let mut kv = start_kv(&arguments);
    assert_eq!(kv.wait(), 1);
    assert!(kv.output().lines().last().unwrap().contains("key.pem"), "{}", kv.output());
    let (stream, _reader) = full_stream();
    assert_eq!(start_writing_to(&arguments, &stream).wait(), 1);
}

#[test]
fn a_trace_into_a_stalled_or_unopened_pipe_blocks_neither_serving_nor_exit() {
    for has_reader in [true, false] {
        let mut cluster = Cluster::laid_out(1);
        let pipe = cluster.scratch().join("trace");
        assert!(testkit::command("mkfifo").arg(&pipe).status().unwrap().success());
        // Opened for writing too, so that the open does not wait.
        let _reader =
            has_reader.then(|| File::options().read(true).write(true).open(&pipe).unwrap());
        cluster.start_with(1, &["--trace-out", pipe.to_str().unwrap()]);
        let mut kv = cluster.servers.remove(1).unwrap();
        serves_and_exits(&cluster, &mut kv, if has_reader { 300 } else { 1 });
        assert!(kv.output().contains("its reader is stalled"), "{}", kv.output());
    }
}

#[test]
fn a_full_queue_drops_its_oldest_lines_and_says_how_many() {
    const LINES: u64 = 3000;
    let (stream, reader) = full_stream();
    let queue = Queue::spawn(stream.into(), Some(|lines| format!("dropped {lines}\n"))).unwrap();
    (0..LINES).for_each(|number| queue.push(format!("{number:01000}\n")));
    let mut next = 0;
    let mut dropped = 0;
    let lines = BufReader::new(reader).lines().map(Result::unwrap);
    for line in lines.filter(|line| !line.is_empty()) {
        if let Some(count) = line.strip_prefix("dropped ") {
            let count: u64 = count.parse().unwrap();
            next += count;
            dropped += count;
            continue;
        }
        assert_eq!(line.parse(), Ok(next));
        next += 1;
        if next == LINES {
            break;
        }
    }
    assert_eq!(next, LINES);
    assert!(dropped > LINES / 2, "{dropped}");
}
