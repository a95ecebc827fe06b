//! Runs the `three_machines` example by its instructions, with one directory per machine.

use std::fs;

use testkit::{Process, built, free_address, wait_for};

#[test]
fn three_processes_share_one_counter() {
    let program = built(&["three_machines"]).join("three_machines");
    let scratch = tempfile::tempdir().unwrap();
    let machine = |id: u16| scratch.path().join(id.to_string());
    let command = |id: u16, second: &str| {
        let mut command = testkit::command(&program);
        command.args([&id.to_string(), second]).current_dir(machine(id));
        command
    };
    let addresses = [(); 3].map(|()| free_address().to_string());
    let lines = (1..).zip(&addresses).map(|(id, address)| {
        fs::create_dir(machine(id)).unwrap();
        String::from_utf8(command(id, address).output().unwrap().stdout).unwrap()
    });
    let members: String = lines.collect();
    let start = |id: u16| {
        fs::write(machine(id).join("members"), &members).unwrap();
        Process::spawn(&mut command(id, "members"))
    };
    let processes = [1, 2, 3].map(start);
    let counted = |process: &Process| {
        let text = process.output();
        let last = text.lines().rev().find_map(|line| line.split_once(" counted "));
        last.and_then(|(_, count)| count.parse::<u64>().ok())
    };
    // A count above any one process's own increments shows that the state is shared.
    wait_for("a common count", || {
        let counts = processes.each_ref().map(counted);
        counts.iter().all(|count| count.is_some_and(|count| count >= 6)).then_some(())
    });
}
