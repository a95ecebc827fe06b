//! Runs this program under callgrind, and counts what happens between its two calls of [`mark`].

use std::process::Command;
use std::{env, fs};

/// The C library's functions through which Rust's default allocator gets memory.
const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];

#[derive(Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) instructions: u64,
    pub(crate) allocations: u64,
}

/// Makes callgrind write its counts to a new file, and start again from zero.
#[inline(never)]
pub(crate) fn mark() {
    // The work keeps the compiler from merging this function with an empty one.
    std::hint::black_box(module_path!());
}

pub(crate) fn count(arguments: &[String]) -> Result<Counts, String> {
    let program = env::current_exe().expect("this program has a path");
    let dir = tempfile::tempdir().expect("a temporary directory");

    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--compress-strings=no"])
        .args(["--callgrind-out-file=counts", "--dump-before=*::callgrind::mark"])
        .arg(program)
        .args(arguments)
        .current_dir(&dir)
        .output()
        .map_err(|error| format!("cannot run valgrind, so nothing was counted: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }

    // The first file has the start of the nodes.
    let profile = fs::read_to_string(dir.path().join("counts.2"));
    parse(&profile.map_err(|error| format!("callgrind did not see both marks: {error}"))?)
}

/// The format is at <https://valgrind.org/docs/manual/cl-format.html>.
fn parse(profile: &str) -> Result<Counts, String> {
    let mut counts = Counts { instructions: 0, allocations: 0 };
    let mut callee = "";
    for line in profile.lines() {
        if let Some(name) = line.strip_prefix("cfn=") {
            callee = name.split('@').next().unwrap_or(name);
        } else if let Some(calls) = line.strip_prefix("calls=") {
            if ALLOCATORS.contains(&callee) {
                counts.allocations += first_number(calls)?;
            }
        } else if let Some(totals) = line.strip_prefix("totals:") {
            counts.instructions = first_number(totals)?;
        }
    }

    if counts.instructions == 0 || counts.allocations == 0 {
        return Err("callgrind's file has no instructions or no calls of malloc".to_owned());
    }
    Ok(counts)
}

fn first_number(text: &str) -> Result<u64, String> {
    let number = text.split_whitespace().next().and_then(|word| word.parse().ok());
    number.ok_or_else(|| format!("expected a number in callgrind's file, not {text:?}"))
}
