//! Finds out whether a directory is on the volume that Linux has configured for it. Blocks on the
//! disk.

use std::path::{Path, PathBuf};

use paxos_env::fs;

const FSTAB: &str = "/etc/fstab";
const UNITS: &str = "/etc/systemd/system";

/// A configured mount point, and the file that names it.
type Listed = (PathBuf, PathBuf);

/// Fails if a volume that should hold `dir` is not mounted.
pub(crate) fn check_mounted(dir: &Path) -> Result<(), String> {
    Mounts::read(dir).map_or(Ok(()), |mounts| mounts.check_mounted())
}

/// Fails if files in `dir` would not be where others look for them.
pub(crate) fn check_shared(dir: &Path) -> Result<(), String> {
    Mounts::read(dir).map_or(Ok(()), |mounts| mounts.check_public().and(mounts.check_mounted()))
}

/// What the system says about one directory.
struct Mounts {
    dir: PathBuf,
    /// The text of `/proc/self/mountinfo`.
    mounted: String,
    listed: Vec<Listed>,
}

impl Mounts {
    /// Returns `None` on other systems.
    fn read(dir: &Path) -> Option<Self> {
        let mounted = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let dir = std::path::absolute(dir).ok()?;
        let dir = dir.ancestors().find_map(|existing| {
            Some(fs::canonicalize(existing).ok()?.join(dir.strip_prefix(existing).ok()?))
        })?;

        let mut listed = in_fstab(&fs::read_to_string(FSTAB).unwrap_or_default());
        let files = fs::read_dir(UNITS).into_iter().flatten().flatten().map(|entry| entry.path());
        let units = files.filter(|file| file.extension().is_some_and(|kind| kind == "mount"));
        listed.extend(units.filter_map(|unit| in_unit(&fs::read_to_string(&unit).ok()?, unit)));
        Some(Self { dir, mounted, listed })
    }

    /// Returns the innermost mount point above the directory, and its line.
    fn innermost(&self) -> Option<(PathBuf, &str)> {
        let above = points(&self.mounted, 4).filter(|(point, _)| self.dir.starts_with(point));
        above.max_by_key(|(point, _)| point.components().count())
    }

    fn check_mounted(&self) -> Result<(), String> {
        let Some((mounted, _)) = self.innermost() else { return Ok(()) };
        let is_missing = |point: &Path| self.dir.starts_with(point) && !mounted.starts_with(point);
        let Some((point, file)) = self.listed.iter().find(|(point, _)| is_missing(point)) else {
            return Ok(());
        };
        Err(format!(
            "{} is in {}, but is not mounted: mount it, or remove it there if it is obsolete",
            point.display(),
            file.display()
        ))
    }

    fn check_public(&self) -> Result<(), String> {
        match self.innermost() {
            Some((mounted, line)) if line.contains("/systemd-private-") => Err(format!(
                "{} is private to the service, and is deleted when that stops: choose another \
                 directory",
                mounted.display()
            )),
            Some(_) | None => Ok(()),
        }
    }
}

fn in_fstab(text: &str) -> Vec<Listed> {
    points(text, 1).map(|(point, _)| (point, FSTAB.into())).collect()
}

fn in_unit(text: &str, unit: PathBuf) -> Option<Listed> {
    let mut settings = text.lines().filter_map(|line| line.split_once('='));
    let (_, point) = settings.rfind(|(key, _)| key.trim() == "Where")?;
    Some((point.trim().into(), unit))
}

/// Returns the mount points in a column of a table, each with its line.
fn points(table: &str, column: usize) -> impl Iterator<Item = (PathBuf, &str)> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.filter_map(move |line| {
        Some((line.split_whitespace().nth(column)?.replace("\\040", " ").into(), line))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn unmounted_volumes_and_private_directories_are_refused() {
        let mounted = "1 0 8:1 / / rw - ext4 /dev/a rw\n\
                       2 1 8:2 / /mnt/up rw - ext4 /dev/b rw\n\
                       3 1 8:1 /tmp/systemd-private-1-kv.service-x/tmp /tmp rw - ext4 /dev/a rw";
        let fstab = "/dev/a / ext4\n/dev/b /mnt/up/ ext4\nnas:/b /mnt/my\\040nas nfs\n#c /old xfs";
        let mut listed = in_fstab(fstab);
        listed.extend(in_unit("[Mount]\n#Where=/old\nWhere = /data\n", "data.mount".into()));
        let of =
            |dir: &str| Mounts { dir: dir.into(), mounted: mounted.into(), listed: listed.clone() };

        for dir in ["/srv/bank", "/mnt/up/bank", "/old/bank", "/tmpfiles", "/database"] {
            assert_eq!((of(dir).check_mounted(), of(dir).check_public()), (Ok(()), Ok(())));
        }
        assert!(of("/mnt/my nas/bank").check_mounted().unwrap_err().contains("/etc/fstab"));
        assert!(of("/data").check_mounted().unwrap_err().contains("data.mount"));
        assert!(of("/tmp/bank").check_public().unwrap_err().contains("private"));
    }
}
