//! Runs the `three_machines` example by its instructions, with one directory per machine.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::programs::{built, wait_for};

/// A child process that is killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _killed = self.0.kill();
        let _ended = self.0.wait();
    }
}

#[test]
fn three_processes_share_one_counter() {
    let program = built(&["three_machines"]).join("three_machines");
    let scratch = tempfile::tempdir().unwrap();
    let machine = |id: u16| scratch.path().join(id.to_string());
    let command = |id: u16, second: &str| {
        let mut command = Command::new(&program);
        command.args([&id.to_string(), second]).current_dir(machine(id)).stdin(Stdio::null());
        command
    };
    let sockets = [1, 2, 3].map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
    let addresses = sockets.map(|socket| socket.local_addr().unwrap().to_string());
    let lines = (1..).zip(&addresses).map(|(id, address)| {
        fs::create_dir(machine(id)).unwrap();
        String::from_utf8(command(id, address).output().unwrap().stdout).unwrap()
    });
    let members: String = lines.collect();
    let start = |id: u16| {
        fs::write(machine(id).join("members"), &members).unwrap();
        let output = fs::File::create(machine(id).join("output")).unwrap();
        Process(command(id, "members").stdout(output).spawn().unwrap())
    };
    let _processes = [1, 2, 3].map(start);
    let counted = |machine: &Path| {
        let text = fs::read_to_string(machine.join("output")).unwrap();
        let last = text.lines().rev().find_map(|line| line.split_once(" counted "));
        last.and_then(|(_, count)| count.parse::<u64>().ok())
    };
    // A count above any one process's own increments shows that the state is shared.
    wait_for("a common count", || {
        let counts = [1, 2, 3].map(|id| counted(&machine(id)));
        counts.iter().all(|count| count.is_some_and(|count| count >= 6)).then_some(())
    });
}
