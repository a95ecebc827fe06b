//! Finds the programs under test. Under cargo, builds them first.

use std::path::PathBuf;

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
            Self::ShardStore | Self::Paxosctl => (profile, "--bin"),
        };

        if std::env::var_os("CARGO").is_some() {
            let mut build = testkit::cargo_build(profile);
            let status = build.args([selector, self.name()]).status();
            if !status.map_err(|error| format!("cannot run cargo: {error}"))?.success() {
                return Err(format!("{} does not build", self.name()));
            }
        }
        Ok(dir.join(self.name()))
    }
}
