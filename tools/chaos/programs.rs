//! Finds the programs under test. Under cargo, builds them first.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cli::Options;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Program {
    Kv,
    ShardStore,
    Paxosctl,
}

impl Program {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kv => "kv",
            Self::ShardStore => "shard-store",
            Self::Paxosctl => "paxosctl",
        }
    }

    /// Returns the path that the options name, or else the one in this program's target directory.
    pub(crate) fn find(self, options: &Options) -> Result<PathBuf, String> {
        let path = match (self, &options.kv, &options.programs) {
            (Self::Kv, Some(kv), _) => return Ok(kv.clone()),
            (_, _, Some(dir)) => dir.join(self.name()),
            (_, _, None) => self.build()?,
        };

        if path.exists() {
            Ok(path)
        } else {
            Err(format!("{} is missing: build it, or give --programs DIR", path.display()))
        }
    }

    fn build(self) -> Result<PathBuf, String> {
        let own = std::env::current_exe().map_err(|error| error.to_string())?;
        let examples = own.parent().expect("a program is in a directory");
        let profile = examples.parent().unwrap_or(examples);
        let (dir, selector) = match self {
            Self::Kv => (examples, "--example"),
            Self::ShardStore => (profile, "--package"),
            Self::Paxosctl => (profile, "--bin"),
        };

        if let Some(cargo) = std::env::var_os("CARGO") {
            let mut build = cargo_build(Path::new(&cargo), profile);
            let status = build.args([selector, self.name()]).status();
            if !status.map_err(|error| format!("cannot run cargo: {error}"))?.success() {
                return Err(format!("{} does not build", self.name()));
            }
        }
        Ok(dir.join(self.name()))
    }
}

/// Returns a `cargo build` whose output goes to the directory `profile`.
fn cargo_build(cargo: &Path, profile: &Path) -> Command {
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--manifest-path"]);
    build.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
    build.arg("--target-dir").arg(profile.parent().expect("target/PROFILE/examples"));
    if profile.ends_with("release") {
        build.arg("--release");
    }

    // Build scripts treat these inherited variables as changes, which would force a large rebuild.
    let of_package =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars().filter(|(name, _)| of_package(name)) {
        build.env_remove(name);
    }
    build
}
