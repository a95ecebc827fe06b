//! Runs the `three_machines` example by its instructions, with one directory per machine.

use std::fs;

use testkit::{Process, Servers, built, wait_for};

#[test]
#[ignore = "slow: calls cargo"]
fn three_processes_share_one_counter() {
    let program = built(&["three_machines"]).join("three_machines");
    let mut machines: Servers = Servers::new(1..4);
    let command = |machines: &Servers, id: usize, second: &str| {
        let mut command = testkit::command(&program);
        command.args([&id.to_string(), second]).current_dir(machines.dir(id));
        command
    };
    let lines = [1, 2, 3].map(|id| {
        fs::create_dir(machines.dir(id)).unwrap();
        command(&machines, id, &machines.peer_address(id).to_string()).output().unwrap().stdout
    });
    for id in 1..=3 {
        fs::write(machines.dir(id).join("members"), lines.concat()).unwrap();
        machines.start(id, &mut command(&machines, id, "members"));
    }

    let counted = |process: &Process| {
        let text = process.output();
        let last = text.lines().rev().find_map(|line| line.split_once(" counted "));
        last.and_then(|(_, count)| count.parse::<u64>().ok())
    };
    // A count above any one process's own increments shows that the state is shared.
    wait_for("a common count", || {
        let counts = [1, 2, 3].map(|id| counted(&machines[id]));
        counts.iter().all(|count| count.is_some_and(|count| count >= 6)).then_some(())
    });
}
