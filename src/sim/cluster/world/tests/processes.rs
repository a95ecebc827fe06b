//! Time, freezes, kills and failures.

use core::time::Duration;
use std::sync::{Arc, Mutex};

use paxos_env::{fs, time};
use tokio::time::sleep;

use super::SECOND;
use crate::sim::cluster::world::{FrozenClock, World, WorldFailure, WorldOptions};

#[test]
fn timers_of_all_processes_fire_on_time_and_in_order() {
    let world = World::new(1);
    let times = Arc::new(Mutex::new(Vec::new()));
    for (name, period) in [("a", 7), ("b", 100), ("c", 9)] {
        let clock = world.clone();
        let times = Arc::clone(&times);
        world.add_machine(name).start("timer").spawn(async move {
            let began = time::now();
            for _ in 0..2 {
                sleep(Duration::from_millis(period)).await;
                assert_eq!(time::since(began), clock.now());
                times.lock().unwrap().push(clock.now().as_millis());
            }
        });
    }

    world.run_for(SECOND).unwrap();
    assert_eq!(*times.lock().unwrap(), [7, 9, 14, 18, 100, 200]);
}

#[test]
fn frozen_process_sees_the_gap_only_if_its_clock_runs() {
    for (clock, expected) in [(FrozenClock::Running, 6), (FrozenClock::Stopped, 2)] {
        let world = World::new(1);
        let task = world.add_machine("a").start("sleeper").spawn(async {
            let began = time::now();
            sleep(2 * SECOND).await;
            time::since(began)
        });
        world.run_for(SECOND).unwrap();

        task.process().freeze(clock);
        world.run_for(5 * SECOND).unwrap();
        assert!(!task.is_finished());

        task.process().thaw();
        assert_eq!(world.block_on(task).unwrap(), Some(expected * SECOND));
    }
}

#[test]
fn destructors_of_a_killed_process_write_nothing() {
    struct WritesOnDrop;
    impl Drop for WritesOnDrop {
        fn drop(&mut self) {
            let _ = fs::write("/file", "after");
        }
    }

    let world = World::new(1);
    let machine = world.add_machine("a");
    let task = machine.start("writer").spawn(async {
        let _guard = WritesOnDrop;
        fs::write("/file", "before").unwrap();
        sleep(2 * SECOND).await;
    });

    let output = world.block_on(async {
        sleep(SECOND).await;
        task.process().kill();
        task.await
    });
    assert_eq!(output.unwrap(), None);
    assert_eq!(machine.start("reader").enter(|| fs::read_to_string("/file")).unwrap(), "before");
}

#[test]
fn panic_in_a_detached_task_stops_the_world() {
    let world = World::new(1);
    world.add_machine("a").start("node").enter(|| drop(tokio::spawn(async { panic!("planted") })));

    let failure = world.run_for(SECOND).unwrap_err().to_string();
    assert!(failure.starts_with("a/node panicked") && failure.ends_with("planted"), "{failure}");
}

#[test]
fn ignored_refusal_by_a_rule_of_windows_stops_the_world() {
    for has_windows_rules in [false, true] {
        let options = WorldOptions { has_windows_rules, ..WorldOptions::default() };
        let world = World::with_options(1, options);
        let _task = world.add_machine("a").start("node").spawn(async {
            let _ = fs::write("/12:00", "noon");
        });

        let ended = world.run_for(SECOND);
        assert_eq!(matches!(ended, Err(WorldFailure::FileRule { .. })), has_windows_rules);
    }
}

#[test]
fn task_that_never_waits_is_a_livelock() {
    let world = World::new(1);
    world.add_machine("a").start("spinner").spawn(async {
        let began = time::now();
        while time::since(began) < SECOND {
            tokio::task::yield_now().await;
        }
    });

    assert!(matches!(world.run_for(SECOND), Err(WorldFailure::Livelock { .. })));
}
