//! Finds and builds programs, and prepares their commands.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, thread};

use crate::poll::{PATIENCE, wait_for_within};
use crate::process::Process;

/// The only variables that a child inherits. `MUTANT` selects a mutant of `verify/mutants`.
const INHERITED: [&str; 9] = [
    "ALL_CASES",
    "PATH",
    "TMPDIR",
    "TMP",
    "SystemRoot",
    "LD_LIBRARY_PATH",
    "RUST_BACKTRACE",
    "LLVM_PROFILE_FILE",
    "MUTANT",
];
/// Set in the child of [`in_child_process`].
const IS_CHILD: &str = "TESTKIT_CHILD";

/// Returns a command without standard input that inherits no configuration, such as `PAXOS_PEERS`,
/// `ETCDCTL_ENDPOINTS` or an HTTP proxy.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let inherited = INHERITED.iter().filter_map(|name| Some((name, env::var_os(name)?)));

    let mut command = Command::new(program);
    command.env_clear().envs(inherited).stdin(Stdio::null());
    command
}

/// Returns the program that `variable` names, or else the first of `names` that is on the path.
#[track_caller]
pub fn find_program(variable: &str, names: &[&str]) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let on_path = |name| env::split_paths(&path).map(|dir| dir.join(name)).find(|at| at.is_file());

    let configured = env::var_os(variable).map(PathBuf::from);
    let Some(program) = configured.or_else(|| names.iter().find_map(on_path)) else {
        panic!("install {}, or set {variable}", names.join(" or "));
    };
    program
}

/// Returns the directory of the running test's profile, such as `target/debug`.
pub fn profile() -> PathBuf {
    let test = env::current_exe().expect("the test has a path");
    let build = test.ancestors().find(|dir| dir.ends_with("build"));
    build.and_then(Path::parent).expect("cargo puts tests below PROFILE/build").to_owned()
}

/// Builds examples with the running test's profile, and returns their directory.
///
/// Cargo does not rebuild examples for a single test target, which would then run stale programs.
pub fn built(names: &[&str]) -> PathBuf {
    let profile = profile();
    let mut cargo = cargo_build(&profile);
    cargo.args(names.iter().flat_map(|name| ["--example", name]));
    assert!(cargo.status().expect("cargo starts").success(), "cannot build {names:?}");
    profile.join("examples")
}

/// Returns a `cargo build` of this workspace into the directory `profile`, such as `target/debug`.
pub fn cargo_build(profile: &Path) -> Command {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    let manifest = root.expect("this package is in tools/").join("Cargo.toml");

    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "--workspace", "--manifest-path"]).arg(manifest);
    // With any example, cargo selects the tests' features, and builds no library again.
    cargo.args(["--example", "mutants"]);
    cargo.arg("--target-dir").arg(profile.parent().expect("a profile is in a target directory"));
    cargo.args(["--profile", if profile.ends_with("release") { "release" } else { "test" }]);

    // Cargo needs the user's environment, but these variables would make build scripts run again.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    cargo
}

/// Runs the calling test alone in a child process. Returns `true` in the child, and `false` in the
/// parent once the child has passed.
///
/// `wrapper` is empty, or a command that executes its further arguments, such as `["nice"]`.
#[must_use = "only the child should run the rest of the test"]
pub fn in_child_process(wrapper: &[&str]) -> bool {
    if env::var_os(IS_CHILD).is_some() {
        return true;
    }

    let thread = thread::current();
    let name = thread.name().expect("a test's thread has the test's name");
    let program = env::current_exe().expect("the test has a path");
    let words: Vec<_> = wrapper.iter().map(OsStr::new).chain([program.as_os_str()]).collect();
    let mut test = command(words[0]);
    test.args(&words[1..]).args(["--include-ignored", "--exact", name]).env(IS_CHILD, "1");

    let mut child = Process::spawn(&mut test);
    let status = wait_for_within(5 * PATIENCE, name, || child.exit_status());
    assert!(status.success() && child.output().contains(" 1 passed"), "the child did not pass");
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_inherits_the_path_but_no_settings() {
        if !in_child_process(&["env", "PAXOS_DIR=inherited"]) {
            return;
        }
        assert!(env::var_os("PAXOS_DIR").is_some());

        let mut process = Process::spawn(&mut command("env"));
        assert_eq!(process.wait(), 0);
        assert!(process.output().lines().any(|line| line.starts_with("PATH=")));
        assert!(!process.output().contains("PAXOS_DIR"));
    }

    #[test]
    #[should_panic(expected = "the child did not pass")]
    fn child_that_runs_no_test_is_a_failure() {
        let _is_child = in_child_process(&["true"]);
    }
}
