//! Runs three replicas as processes, and kills and restarts them.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use crate::Result;

const POLL_PAUSE: Duration = Duration::from_millis(20);
const POLLS_MAX: u32 = 3000;

/// A replica's process, which is killed when it is dropped.
struct Process {
    child: Child,
    /// Each event that it has printed, with the total after it.
    events: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl Process {
    fn start(command: &mut Command) -> Result<Self> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or("no output")?);
        let process = Self { child, events: Arc::default() };

        let events = Arc::clone(&process.events);
        thread::spawn(move || {
            for line in output.lines().map_while(io::Result::ok) {
                let Some((event, total)) = line.split_once(": total ") else { continue };
                let total = total.parse().expect("a total is a number");
                events.lock().expect("no thread panics").insert(event.to_owned(), total);
            }
        });
        Ok(process)
    }

    fn events(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.events.lock().expect("no thread panics")
    }

    fn total(&self) -> u64 {
        self.events().values().copied().max().unwrap_or(0)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Keeps adding `amount` until all totals are equal and at least `goal`, and returns that total.
fn reach(processes: &[Process], amount: u64, goal: u64) -> Result<u64> {
    for _ in 0..POLLS_MAX {
        let total = processes[0].total();
        if total < goal {
            // Only the leader accepts it.
            for process in processes {
                writeln!(process.child.stdin.as_ref().ok_or("no input")?, "{amount}")?;
            }
        } else if processes.iter().all(|process| process.total() == total) {
            return Ok(total);
        }
        thread::sleep(POLL_PAUSE);
    }
    Err(format!("the replicas did not agree on a total of at least {goal}").into())
}

pub(crate) fn run() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let ports = (testkit::free_ports(3)..).take(3);
    let addresses: Vec<_> = ports.map(|port| format!("127.0.0.1:{port}")).collect();
    let program = std::env::current_exe()?;
    let start = |id: &str| {
        Process::start(Command::new(&program).arg(id).arg(dir.path().join(id)).args(&addresses))
    };

    let mut processes = vec![start("1")?, start("2")?, start("3")?];
    println!("three replicas counted to {}", reach(&processes, 1, 5)?);

    drop(processes.pop());
    let total = reach(&processes, 1, processes[0].total() + 50)?;
    println!("replica 3 was killed, and the others counted to {total}");

    processes.push(start("3")?);
    let total = reach(&processes, 0, total)?;
    let event = processes[2].events().keys().find(|event| event.starts_with("installed")).cloned();
    let event = event.ok_or("replica 3 needed no snapshot, so the logs were not trimmed")?;
    println!("replica 3 restarted, {event} and reached {total}");

    drop(processes);
    let processes = [start("1")?, start("2")?, start("3")?];
    let total = reach(&processes, 0, total)?;
    println!("all three were killed, and recovered {total} from their disks");
    println!("they counted on to {}", reach(&processes, 1, total + 5)?);
    Ok(())
}
