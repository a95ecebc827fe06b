//! Finds out whether a directory is on the volume that Linux has configured for it. Blocks on the
//! disk.
//!
//! A volume is *expected* if the system mounts it at boot: `/etc/fstab` has it without `noauto`, or
//! its unit is enabled. A table that cannot be read expects nothing.

use std::path::{Path, PathBuf};

use paxos_env::fs;

/// Fails if a volume that should hold `dir` is not mounted.
pub(crate) fn check_mounted(dir: &Path) -> Result<(), String> {
    Mounts::read(Path::new("/"), dir).check_mounted()
}

/// Fails if files in `dir` would not be where others look for them.
pub(crate) fn check_shared(dir: &Path) -> Result<(), String> {
    let mounts = Mounts::read(Path::new("/"), dir);
    mounts.check_public().and_then(|()| mounts.check_mounted())
}

/// A line of `/proc/self/mountinfo`.
struct Mount {
    id: String,
    parent: String,
    device: String,
    /// The directory of the device's file system that appears at `point`.
    root: PathBuf,
    point: PathBuf,
    /// Whether `root` is a subvolume of Btrfs, which may be mounted where it lies anyway.
    is_subvolume: bool,
}

impl Mount {
    fn parse(line: &str) -> Option<Self> {
        let [id, parent, device, root, point, ..] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let [id, parent, device] = [id, parent, device].map(str::to_owned);
        let is_subvolume =
            line.split([' ', ',']).any(|option| option.strip_prefix("subvol=") == Some(root));
        let [root, point] = [root, point].map(table_path);
        Some(Self { id, parent, device, root, point, is_subvolume })
    }

    /// Returns the device of a path in this mount, and the path in that device's file system.
    fn locate(&self, path: &Path) -> Option<(&str, PathBuf)> {
        Some((&self.device, self.root.join(path.strip_prefix(&self.point).ok()?)))
    }
}

/// An expected volume.
struct Volume {
    source: PathBuf,
    point: PathBuf,
    listed_in: PathBuf,
}

/// What the system says about one directory. The tables are empty on other systems.
struct Mounts {
    dir: PathBuf,
    mounted: Vec<Mount>,
    expected: Vec<Volume>,
}

impl Mounts {
    /// Reads the tables of the system whose `etc` and `proc` are in `system`.
    fn read(system: &Path, dir: &Path) -> Self {
        // This comes first, because it triggers an automount.
        let dir = resolve(dir);
        let mountinfo = read_text(&system.join("proc/self/mountinfo"));
        let mounted = mountinfo.lines().filter_map(Mount::parse).collect();

        let fstab = system.join("etc/fstab");
        let mut expected = enabled_units(system);
        expected.extend(read_text(&fstab).lines().filter_map(|line| in_fstab(line, &fstab)));
        let masked = masked_points(system);
        expected.retain(|volume| volume.point.has_root() && !masked.contains(&volume.point));
        Self { dir, mounted, expected }
    }

    /// Returns the mounts that a lookup of `path` enters, outermost first. The table also has mounts
    /// that a later one hides.
    fn entered(&self, path: &Path) -> Vec<&Mount> {
        let mut above: Vec<_> =
            self.mounted.iter().filter(|mount| path.starts_with(&mount.point)).collect();
        above.sort_by_key(|mount| mount.point.components().count());

        let is_top = |mount: &&Mount| {
            mount.parent == mount.id || above.iter().all(|other| other.id != mount.parent)
        };
        let inner = |outer: &&Mount| {
            above.iter().copied().find(|mount| mount.parent == outer.id && mount.id != outer.id)
        };
        let top = above.iter().copied().find(is_top);
        core::iter::successors(top, inner).take(above.len()).collect()
    }

    fn locate(&self, path: &Path) -> Option<(&str, PathBuf)> {
        self.entered(path).last()?.locate(path)
    }

    /// A directory that is bound onto itself does not count: systemd does that for `ReadWritePaths=`
    /// if nothing is mounted there.
    fn has_volume_at(&self, point: &Path) -> bool {
        let mut beneath = None;
        self.entered(point).into_iter().any(|mount| {
            let covered = core::mem::replace(&mut beneath, mount.locate(point));
            mount.point == point && (covered != beneath || mount.is_subvolume)
        })
    }

    /// Returns whether the directory lies in the bare mount point of `volume`, also by a bind mount.
    fn lacks(&self, volume: &Volume) -> bool {
        // Resolving the path of a mounted volume would hang if its server is down.
        if self.has_volume_at(&volume.point) {
            return false;
        }

        let point = resolve(&volume.point);
        let is_below = self.locate(&self.dir).zip(self.locate(&point)).is_some_and(
            |((device, dir), (bare_device, bare))| device == bare_device && dir.starts_with(bare),
        );
        // An entry may bind a directory onto itself, to change its options.
        is_below && !self.has_volume_at(&point) && resolve(&volume.source) != point
    }

    fn check_mounted(&self) -> Result<(), String> {
        let Some(Volume { point, listed_in, .. }) =
            self.expected.iter().find(|volume| self.lacks(volume))
        else {
            return Ok(());
        };
        Err(format!(
            "{} is in {}, but is not mounted: mount it, or remove it there if it is obsolete",
            point.display(),
            listed_in.display()
        ))
    }

    fn check_public(&self) -> Result<(), String> {
        match self.entered(&self.dir).last() {
            Some(mount) if mount.root.to_string_lossy().contains("/systemd-private-") => {
                Err(format!(
                    "{} is private to the service, and is deleted when that stops: choose another \
                     directory",
                    mount.point.display()
                ))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the volume of a line of `fstab`, if it is mounted at boot.
fn in_fstab(line: &str, fstab: &Path) -> Option<Volume> {
    let mut fields = line.split_ascii_whitespace();
    let source = fields.next().filter(|source| !source.starts_with('#'))?;
    let point = fields.next()?;
    let is_file_system = !matches!(fields.next(), Some("swap" | "ignore"));

    let options = fields.next().unwrap_or_default().split(',');
    let last_choice = options.clone().rfind(|option| matches!(*option, "auto" | "noauto"));
    let overrides = ["x-systemd.automount", "x-systemd.wanted-by=", "x-systemd.required-by="];
    let is_wanted = options.clone().any(|option| overrides.iter().any(|by| option.starts_with(by)));
    (is_file_system && (is_wanted || last_choice != Some("noauto"))).then(|| Volume {
        source: table_path(source),
        point: table_path(point),
        listed_in: fstab.to_owned(),
    })
}

/// Where systemd looks for a unit. The first file of a name counts.
const UNIT_DIRS: [&str; 4] = [
    "etc/systemd/system",
    "run/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
];

/// Returns the files in which an operator has enabled or masked units. What a distribution enables is
/// left out, because container images have those files too, and run no systemd.
fn operators_files(system: &Path) -> impl Iterator<Item = PathBuf> {
    UNIT_DIRS[..2].iter().flat_map(move |dir| files_in(&system.join(dir)))
}

fn enabled_units(system: &Path) -> Vec<Volume> {
    let links = operators_files(system)
        .filter(|dir| has_extension(dir, &["wants", "requires", "upholds"]))
        .flat_map(|dir| files_in(&dir))
        .filter(|link| has_extension(link, &["mount", "automount"]));

    let volume = |link: PathBuf| {
        let name = Path::new(link.file_name()?).with_extension("mount");
        let places = UNIT_DIRS.iter().map(|dir| system.join(dir).join(&name));
        in_unit(places.chain([link]).find(|unit| fs::is_present(unit))?)
    };
    links.filter_map(volume).collect()
}

/// Returns the volume of a mount unit, unless it has a condition, which may rightly be false.
fn in_unit(unit: PathBuf) -> Option<Volume> {
    let text = read_text(&unit);
    let settings = text.lines().filter_map(|line| line.trim_start().split_once('='));
    let value = |wanted| {
        let (_, value) = settings.clone().rfind(|(key, _)| key.trim_end() == wanted)?;
        Some(PathBuf::from(value.trim().replace("%%", "%")))
    };

    let source = value("What")?;
    let point = value("Where").or_else(|| named_point(&unit))?;
    let has_condition = settings.clone().any(|(key, _)| key.starts_with("Condition"));
    (!has_condition).then_some(Volume { source, point, listed_in: unit })
}

/// Returns the points whose unit is masked. systemd then ignores their lines in `fstab` too.
fn masked_points(system: &Path) -> Vec<PathBuf> {
    let units = operators_files(system).filter(|unit| has_extension(unit, &["mount"]));
    let masked = units.filter(|unit| fs::read(unit).is_ok_and(|bytes| bytes.is_empty()));
    masked.filter_map(|unit| named_point(&unit)).collect()
}

/// Returns the path that a unit is named after: `/mnt/my-disk` for `mnt-my\x2ddisk.mount`.
fn named_point(unit: &Path) -> Option<PathBuf> {
    let name = unit.file_stem()?.to_str()?.replace('-', "/");
    Some(Path::new("/").join(unescape(&name, "\\x", 2, 16)))
}

/// Reads a path of `fstab` or `mountinfo`, in which `\040` is a space.
fn table_path(field: &str) -> PathBuf {
    unescape(field, "\\", 3, 8)
}

/// Replaces each `mark` and the `digits` after it by the byte of that number.
fn unescape(text: &str, mark: &str, digits: usize, radix: u32) -> PathBuf {
    let mut parts = text.split(mark);
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        if let Some((number, rest)) = part.split_at_checked(digits)
            && let Ok(byte) = u8::from_str_radix(number, radix)
        {
            bytes.push(byte);
            bytes.extend(rest.bytes());
        } else {
            bytes.extend(mark.bytes().chain(part.bytes()));
        }
    }
    String::from_utf8_lossy(&bytes).into_owned().into()
}

/// Follows the links in the part of a path that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_default();
    let resolved = path.ancestors().find_map(|existing| {
        Some(fs::canonicalize(existing).ok()?.join(path.strip_prefix(existing).ok()?))
    });
    resolved.unwrap_or(path)
}

/// These files have no encoding, so a comment in Latin-1 must not hide their other lines.
fn read_text(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    file.extension().is_some_and(|own| extensions.iter().any(|extension| own == *extension))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
