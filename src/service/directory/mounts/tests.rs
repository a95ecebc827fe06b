//! Mount tables, as the files of a made-up system.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::Path;

use paxos_env::fs;
use scratch_space::Scratch;

use super::Mounts;

const ROOT: &str = "1 0 8:1 / / rw - ext4 /dev/a rw\n";
const FSTAB: &str = "etc/fstab";
const VOLUME: &[(&str, &[u8])] = &[(FSTAB, b"/dev/a / ext4\n/dev/b /vol/data/ ext4 nofail 0 0")];

/// Reads a system with these files, and these mounts beside its root.
fn mounts(files: &[(&str, &[u8])], mounted: &str, dir: impl AsRef<Path>) -> Mounts {
    let system = Scratch::new();
    let mountinfo = format!("{ROOT}{mounted}");
    for (name, bytes) in files.iter().chain(&[("proc/self/mountinfo", mountinfo.as_bytes())]) {
        let file = system.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, bytes).unwrap();
    }
    Mounts::read(system.path(), dir.as_ref())
}

fn is_refused(files: &[(&str, &[u8])], mounted: &str, dir: impl AsRef<Path>) -> bool {
    mounts(files, mounted, dir).check_mounted().is_err()
}

#[test]
fn line_of_fstab_counts_if_it_is_mounted_at_boot() {
    for (line, counts) in [
        ("/dev/b /vol/my\\040data ext4", true),
        ("\tnas:/b\t/vol//\\155y\\040data/ nfs nofail 0 0\r", true),
        ("/dev/b /vol ext4 noauto,auto", true),
        ("/dev/b /vol ext4 noauto,x-systemd.automount", true),
        ("/dev/b /vol ext4 x-systemd.wanted-by=shop.service,noauto", true),
        ("/dev/b /vol ext4 user,noauto 0 0", false),
        (" #/dev/b /vol ext4", false),
        ("/dev/b /vol swap", false),
        ("/dev/b /vol/my ext4", false),
        ("/vol /vol none bind,noexec", false),
    ] {
        let fstab = [&b"# B\xfcro\n"[..], line.as_bytes()].concat();
        assert_eq!(is_refused(&[(FSTAB, &fstab)], "", "/vol/my data/node"), counts, "{line}");
    }
}

#[test]
fn unit_counts_if_the_operator_has_enabled_it() {
    let own = "etc/systemd/system/vol-my\\x2ddata.mount";
    let packaged = "usr/lib/systemd/system/vol-my\\x2ddata.mount";
    let enabled = "etc/systemd/system/local-fs.target.wants/vol-my\\x2ddata.mount";
    let on_demand = "etc/systemd/system/shop.service.requires/vol-my\\x2ddata.automount";
    let preset = "usr/lib/systemd/system/local-fs.target.wants/vol-my\\x2ddata.mount";
    let unit = "[Mount]\nWhat=/dev/b\n#Where=/old\nWhere = /vol/my-data\n";
    let conditional = format!("[Unit]\nConditionPathExists=/dev/b\n{unit}");

    for (files, counts) in [
        ([(own, unit), (enabled, "")], true),
        ([(packaged, unit), (on_demand, "")], true),
        ([(own, "[Mount]\nWhat=/dev/b"), (enabled, "")], true),
        ([(own, unit), (FSTAB, "")], false),
        ([(packaged, unit), (preset, "")], false),
        ([(own, &conditional), (enabled, "")], false),
        ([(own, ""), (FSTAB, "/dev/b /vol/my-data ext4")], false),
    ] {
        let bytes = files.map(|(name, text)| (name, text.as_bytes()));
        assert_eq!(is_refused(&bytes, "", "/vol/my-data/node"), counts, "{files:?}");
    }
}

#[test]
fn directory_is_refused_only_if_it_lies_in_the_bare_mount_point() {
    let node = "/vol/data/node";
    for (mounted, dir, is_bare) in [
        ("", node, true),
        ("", "/vol/database", false),
        ("2 1 8:2 / /vol/data rw", node, false),
        ("2 1 8:1 /disk /vol/data rw", node, false),
        ("2 1 8:3 / /vol/data/node rw", node, false),
        // A sandbox binds the mount point, the directory or a parent onto itself, or elsewhere.
        ("2 1 8:1 /vol/data /vol/data rw", node, true),
        ("2 1 8:1 /vol/data/node /vol/data/node rw", node, true),
        ("2 1 8:3 /@ /vol rw\n3 2 8:3 /@/data /vol/data rw", node, true),
        ("2 1 8:1 /vol/data/node /state rw", "/state", true),
        ("3 2 8:2 / /vol/data rw\n2 1 8:2 / /vol/data ro", node, false),
        ("2 1 8:2 / /vol/data rw\n3 1 8:1 /vol /vol rw\n4 3 8:2 / /vol/data rw", node, false),
        // A subvolume of Btrfs is a volume, but a directory in one is not.
        ("2 1 8:1 /vol/data /vol/data rw - btrfs /dev/a rw,subvol=/vol/data", node, false),
        ("2 1 8:1 /vol/data /vol/data rw - btrfs /dev/a rw,subvol=/vol", node, true),
        // The volume is hidden.
        ("2 1 8:2 / /vol/data rw\n3 1 8:1 /vol /vol rw", node, true),
    ] {
        assert_eq!(is_refused(VOLUME, mounted, dir), is_bare, "{mounted}");
    }
}

#[test]
fn mount_point_may_be_listed_through_a_link() {
    let scratch = Scratch::new();
    let base = fs::canonicalize(scratch.path()).unwrap();
    let [real, link] = ["real", "link"].map(|name| base.join(name));
    fs::create_dir(&real).unwrap();
    std::os::unix::fs::symlink(&real, &link).unwrap();

    let fstab = format!("/dev/b {} ext4", link.display());
    let mounted = format!("2 1 8:2 / {} rw", real.display());
    for dir in [real.join("node"), link.join("node")] {
        assert!(is_refused(&[(FSTAB, fstab.as_bytes())], "", &dir));
        assert!(!is_refused(&[(FSTAB, fstab.as_bytes())], &mounted, &dir));
    }
}

#[test]
fn private_directory_of_a_service_is_not_shared() {
    let mounted = "2 1 8:1 /scratch/systemd-private-1-kv.service-x/tmp /scratch rw";
    assert!(mounts(&[], mounted, "/scratch/bank").check_public().unwrap_err().contains("private"));
    assert_eq!(mounts(&[], mounted, "/scratched").check_public(), Ok(()));
}
