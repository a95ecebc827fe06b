//! Fills 70 % of three small file systems, replaces a node under load, takes a backup to another
//! file system, and restores it. It needs `unshare`, and the right to create a user namespace.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use paxos::operations::backup::Progress;
use paxos::service::RestoreOrder;

use super::large_state::{Load, MIB, audit, ensure, replace, settle, start_cluster};
use super::node_process::NodeProcess;
use crate::{Kind, Outcome};

const STATE_PERCENT: u64 = 70;
/// With more, a slow machine answers so late that the client keeps sending its deposits again.
const FILLING_CLIENTS: usize = 4;
/// Passes the directory to the process that has its own mounts.
const DIR_VARIABLE: &str = "DURABLE_APP_DISKS";

pub(crate) fn run(kind: Kind, mebibytes: u32) -> Outcome<()> {
    ensure(mebibytes >= 128, "the disks need at least 128 MiB")?;
    if let Some(dir) = env::var_os(DIR_VARIABLE) {
        return check(kind, &PathBuf::from(dir), u64::from(mebibytes) * MIB);
    }

    // The mounts end with the namespace, however the check ends.
    super::in_temporary_directory(|dir| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--map-root-user"]).arg(env::current_exe()?);
        command.args(env::args_os().skip(1)).env(DIR_VARIABLE, dir);
        ensure(command.status()?.success(), "the check failed")
    })
}

fn check(kind: Kind, dir: &Path, disk_bytes: u64) -> Outcome<()> {
    for index in 0..3 {
        mount(&dir.join(index.to_string()), disk_bytes)?;
    }

    let bytes = disk_bytes * STATE_PERCENT / 100;
    // This check measures no failover, and a debug build under load misses heartbeats.
    let variables = vec![("PAXOS_ELECTION_TIMEOUT", "3s".to_owned())];
    let (mut nodes, settings) = start_cluster(kind, dir, bytes, variables)?;
    let load = Load::connect(kind, &settings)?;
    load.run_until(FILLING_CLIENTS, Duration::ZERO, || load.bytes() >= bytes)?;
    settle(&mut nodes)?;
    print_use(&nodes, &load, disk_bytes)?;

    replace(&mut nodes, &load, bytes)?;
    print_use(&nodes, &load, disk_bytes)?;

    let began = Instant::now();
    let backups = dir.join("backups");
    fs::create_dir(&backups)?;
    let url = nodes[0].back_up(&backups)?;
    println!("took a backup in {:.1?}", began.elapsed());
    let digest = audit(&mut nodes, &load)?;

    nodes.iter().try_for_each(NodeProcess::wipe)?;
    let order = RestoreOrder::record(&nodes[0].dir, &settings.peers[0])?;
    load.runtime.block_on(order.restore_url(&url, &settings.backup, None, &Progress::default()))?;
    nodes.iter_mut().try_for_each(|node| node.start(&[]))?;
    nodes.iter_mut().try_for_each(|node| node.wait_until("restored", NodeProcess::is_ready))?;
    println!("restored it on the same disks");

    let mut restored = Load::connect(kind, &settings)?;
    restored.next = load.count().into();
    ensure(audit(&mut nodes, &restored)? == digest, "the restored state differs")
}

fn mount(dir: &Path, bytes: u64) -> Outcome<()> {
    fs::create_dir(dir)?;
    let mut command = Command::new("mount");
    command.args(["-t", "tmpfs", "-o", &format!("size={bytes},mode=700"), "tmpfs"]).arg(dir);
    ensure(command.status()?.success(), "cannot mount a file system")
}

fn print_use(nodes: &[NodeProcess], load: &Load, disk_bytes: u64) -> Outcome<()> {
    let mut shares = Vec::new();
    for node in nodes {
        let files = fs::read_dir(node.state_dir()?)?.flatten();
        let blocks: u64 = files.flat_map(|file| file.metadata()).map(|file| file.blocks()).sum();
        shares.push(blocks * 512 * 100 / disk_bytes);
    }

    let data = load.bytes() * 100 / disk_bytes;
    println!("the data is {data} % of a disk, and the databases take {shares:?} %");
    Ok(())
}
