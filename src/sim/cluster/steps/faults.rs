//! Faults of machines, disks, the network, clocks and the object store.

use core::time::Duration;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use paxos_storage::sim::SimOp;
use tokio::time::sleep;

use super::{Done, PATIENCE, linger};
use crate::sim::Rng;
use crate::sim::cluster::app::{corrupt_next_apply, is_state_file};
use crate::sim::cluster::checks::quorums::{check_election, check_votes};
use crate::sim::cluster::node::{DIR, DISK_BYTES, Node};
use crate::sim::cluster::site::{Disturbance, Site};
use crate::sim::cluster::world::{FrozenClock, Lookups, Process};

#[derive(Clone, Copy, Debug)]
enum Cause {
    PowerLoss,
    Kill,
    Freeze(FrozenClock),
    /// Of the links between the nodes and the others, this share per thousand is cut in each direction.
    Partition {
        outgoing: u32,
        incoming: u32,
    },
}

/// A time during which some nodes do not answer the others.
pub(super) struct Outage<'a> {
    site: &'a Site,
    stopped: Vec<&'a Node>,
    frozen: Vec<Process>,
    cut: Vec<(&'a Node, &'a Node)>,
    _disturbance: Option<Disturbance<'a>>,
}

impl<'a> Outage<'a> {
    pub(super) fn any(site: &'a Site, nodes: &[&'a Node], rng: &mut Rng) -> Self {
        let freeze = Cause::Freeze(any_clock(rng));
        let partition = Cause::Partition { outgoing: 1000, incoming: 1000 };
        Self::begin(
            site,
            nodes,
            *rng.pick(&[Cause::PowerLoss, Cause::Kill, freeze, partition]),
            rng,
        )
    }

    pub(super) fn crash(site: &'a Site, nodes: &[&'a Node], rng: &mut Rng) -> Self {
        Self::begin(site, nodes, *rng.pick(&[Cause::PowerLoss, Cause::Kill]), rng)
    }

    fn begin(site: &'a Site, nodes: &[&'a Node], cause: Cause, rng: &mut Rng) -> Self {
        let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
        site.note(format_args!("  {cause:?} of {}", names.join(", ")));

        let mut frozen = Vec::new();
        let mut cut = Vec::new();
        for &node in nodes {
            match cause {
                Cause::PowerLoss => site.cut_power(node),
                Cause::Kill => site.kill(node),
                Cause::Freeze(clock) => {
                    frozen.extend(node.process().inspect(|process| process.freeze(clock)));
                }
                Cause::Partition { outgoing, incoming } => {
                    for other in site.nodes.iter().filter(|other| !nodes.contains(other)) {
                        cut.extend(rng.chance(outgoing).then_some((node, other)));
                        cut.extend(rng.chance(incoming).then_some((other, node)));
                    }
                }
            }
        }
        for (from, to) in &cut {
            site.world.block(&from.machine, &to.machine);
        }

        let stops = matches!(cause, Cause::PowerLoss | Cause::Kill);
        let stopped = if stops { nodes.to_vec() } else { Vec::new() };
        Self { site, stopped, frozen, cut, _disturbance: (!stops).then(|| site.disturb()) }
    }

    pub(super) fn end(self) {
        for node in &self.stopped {
            self.site.start(node);
        }
        for process in self.frozen.iter().filter(|process| process.is_running()) {
            self.site.note(format_args!("  {} resumes", process.machine()));
            process.thaw();
        }
        for (from, to) in &self.cut {
            self.site.world.unblock(&from.machine, &to.machine);
        }
        if !self.cut.is_empty() {
            self.site.note("  a partition ends");
        }
    }
}

fn any_clock(rng: &mut Rng) -> FrozenClock {
    *rng.pick(&[FrozenClock::Running, FrozenClock::Stopped])
}

async fn outage(site: &Site, cause: Cause, rng: &mut Rng) -> Done {
    let outage = Outage::begin(site, &site.some(rng), cause, rng);
    linger(rng).await;
    outage.end();
    check_after_outage(site).await
}

async fn check_after_outage(site: &Site) -> Done {
    site.check(check_election(site).await);
    site.check(check_votes(site).await);
    Some(true)
}

pub(super) async fn kill(site: &Site, rng: &mut Rng) -> Done {
    outage(site, Cause::Kill, rng).await
}

pub(super) async fn freeze(site: &Site, rng: &mut Rng) -> Done {
    outage(site, Cause::Freeze(any_clock(rng)), rng).await
}

pub(super) async fn partition(site: &Site, rng: &mut Rng) -> Done {
    let (outgoing, incoming) =
        *rng.pick(&[(1000, 1000), (1000, 1000), (1000, 0), (0, 1000), (500, 500)]);
    outage(site, Cause::Partition { outgoing, incoming }, rng).await
}

pub(super) fn plan_power_cut(node: &Node, rng: &mut Rng) {
    let most = *rng.pick(&[10, 40, 120]);
    node.machine.cut_power_after(rng.below(most));
}

pub(super) async fn power_loss(site: &Site, rng: &mut Rng) -> Done {
    let nodes = site.some(rng);
    for node in &nodes {
        plan_power_cut(node, rng);
    }
    site.wait(PATIENCE / 2, || nodes.iter().any(|node| !node.machine.is_on())).await;

    let reboot = async |node: &Node, mut rng: Rng| {
        site.cut_power(node);
        linger(&mut rng).await;
        site.start(node);
    };
    join_all(nodes.iter().map(|node| reboot(node, rng.fork()))).await;
    check_after_outage(site).await
}

/// Leaves a minority down until another step starts it. Nodes that were down before return.
pub(super) async fn down(site: &Site, rng: &mut Rng) -> Done {
    let (running, stopped): (Vec<_>, Vec<_>) =
        site.shuffled(rng).into_iter().partition(|node| node.process().is_some());
    let minority = (site.wanted().len() - 1) / 2;
    for node in running.iter().take(*rng.pick(&[1, minority])) {
        site.cut_power(node);
    }
    for node in stopped {
        site.start(node);
    }
    linger(rng).await;
    check_after_outage(site).await
}

pub(super) async fn lose_disk(site: &Site, rng: &mut Rng) -> Done {
    let nodes = site.some(rng);
    let outage = Outage::begin(site, &nodes, Cause::PowerLoss, rng);
    for node in nodes {
        site.exchange_directory(node, None);
    }
    linger(rng).await;
    outage.end();
    Some(true)
}

pub(super) async fn full_disk(site: &Site, rng: &mut Rng) -> Done {
    let _disturbance = site.disturb();
    let nodes = site.some(rng);
    for node in &nodes {
        site.note(format_args!("  the disk of {node} is full"));
        let disk = node.machine.disk();
        disk.set_capacity(Some(disk.used() + rng.pick(&[0, 1000, 70_000])));
    }

    linger(rng).await;
    for node in nodes {
        site.note(format_args!("  the disk of {node} has space"));
        node.machine.disk().set_capacity(Some(DISK_BYTES));
        site.start(node);
    }
    Some(true)
}

pub(super) async fn failing_disk(site: &Site, rng: &mut Rng) -> Done {
    let _disturbance = site.disturb();
    let node = site.shuffled(rng)[0];
    let operation = *rng.pick(&[
        SimOp::Read,
        SimOp::Write,
        SimOp::Sync,
        SimOp::Create,
        SimOp::Rename,
        SimOp::Remove,
        SimOp::SyncDir,
    ]);
    site.note(format_args!("  a {operation:?} will fail on {node}"));
    node.machine.disk().fail(operation, rng.below(6), ErrorKind::Other);

    linger(rng).await;
    node.machine.disk().clear_faults();
    site.start(node);
    Some(true)
}

pub(super) fn pick_file(node: &Node, rng: &mut Rng, matches: fn(&Path) -> bool) -> Option<PathBuf> {
    let mut files = node.machine.disk().files();
    files.retain(|path| path.starts_with(DIR) && matches(path));
    (!files.is_empty()).then(|| rng.pick(&files).clone())
}

/// Waits, and may restart the node, which makes it read its files.
async fn restart_later(site: &Site, node: &Node, rng: &mut Rng) -> Done {
    if rng.chance(500) {
        site.kill(node);
    }
    linger(rng).await;
    site.start(node);
    Some(true)
}

pub(super) async fn corrupt_disk(site: &Site, rng: &mut Rng) -> Done {
    let node = site.shuffled(rng)[0];
    let disk = node.machine.disk();
    let path = pick_file(node, rng, |_| true)?;
    let used = disk.contents(&path)?.iter().rposition(|byte| *byte != 0)?;
    let byte = rng.between(0, used as u64) as usize;
    // Text files have no checksum, so their damage is detected only if it leaves no valid text.
    let is_text = path.extension().is_some_and(|kind| kind == "json" || kind == "pem");

    site.note(format_args!("  byte {byte} of {} on {node} is damaged", path.display()));
    site.copies.borrow_mut().excuse_damage(&disk);
    disk.rot(&path, byte, if is_text { 7 } else { rng.below(8) as u8 });
    restart_later(site, node, rng).await
}

pub(super) async fn delete_state(site: &Site, rng: &mut Rng) -> Done {
    let node = site.shuffled(rng)[0];
    let path = pick_file(node, rng, is_state_file)?;
    let path = if rng.chance(500) { path.parent()? } else { &path };

    site.note(format_args!("  {} on {node} is deleted", path.display()));
    site.copies.borrow_mut().excuse_damage(&node.machine.disk());
    node.machine.disk().remove_tree(path);
    restart_later(site, node, rng).await
}

pub(super) async fn diverge(site: &Site, rng: &mut Rng) -> Done {
    site.note("  the next replica that applies a command gets a wrong state");
    corrupt_next_apply(true);
    linger(rng).await;
    Some(true)
}

pub(super) async fn bad_links(site: &Site, rng: &mut Rng) -> Done {
    let _disturbance = site.disturb();
    let mut others = site.shuffled(rng);
    let machine = &others.pop()?.machine;
    site.note(format_args!("  the links of {machine} fail"));
    for other in &others {
        match rng.below(3) {
            0 => site.world.reset_connections(machine, &other.machine),
            1 => site.world.silence_connections(machine, &other.machine),
            _ => site.world.set_link_delay(
                machine,
                &other.machine,
                Duration::from_millis(rng.below(900)),
            ),
        }
    }

    linger(rng).await;
    for other in others {
        site.world.set_link_delay(machine, &other.machine, Duration::ZERO);
    }
    Some(true)
}

pub(super) async fn clock_jump(site: &Site, rng: &mut Rng) -> Done {
    let seconds = rng.pick(&[2, 30, 7200, 2 * 86_400, 365 * 86_400_i64]) * rng.pick(&[1, -1]);
    for node in site.some(rng) {
        site.note(format_args!("  the clock of {node} jumps by {seconds} s"));
        node.machine.jump_clock(seconds * 1000);
        node.clock_error.update(|error| error + seconds * 1000);
    }
    linger(rng).await;
    Some(true)
}

pub(super) async fn stale_names(site: &Site, rng: &mut Rng) -> Done {
    let [node, other, ..] = site.shuffled(rng)[..] else { return None };
    let duration = rng.duration(Duration::ZERO, PATIENCE);
    let _disturbance = site.disturb();
    site.note_readdressing(duration);

    let outage = Outage::begin(site, &[node, other], Cause::Kill, rng);
    let address = node.machine.address();
    node.machine.set_address(other.machine.address());
    other.machine.set_address(address);
    outage.end();

    sleep(duration).await;
    site.note(format_args!("  the names of {node} and {other} are corrected"));
    site.correct_name(node);
    site.correct_name(other);
    Some(true)
}

pub(super) async fn store_fault(site: &Site, rng: &mut Rng) -> Done {
    let fault = site.bucket.inject_random(rng);
    site.note(format_args!("  {fault}"));
    linger(rng).await;
    Some(true)
}

/// Gives bad name servers to all machines or to some, and restarts a node meanwhile.
pub(super) async fn bad_lookups(site: &Site, rng: &mut Rng) -> Done {
    let delay = Duration::from_millis(*rng.pick(&[0, 700, 5000, 5000, 10_000]));
    let lookups = Lookups { delay, fails: delay.is_zero() || rng.chance(300) };
    let share = *rng.pick(&[500, 1000]);
    site.note(format_args!("  {} % of the machines get {lookups:?}", share / 10));

    let _disturbance = site.disturb();
    for node in site.nodes.iter().filter(|_| rng.chance(share)) {
        node.machine.set_lookups(lookups);
    }
    Outage::crash(site, &site.shuffled(rng)[..1], rng).end();
    sleep(delay * 2).await;
    linger(rng).await;

    site.nodes.iter().for_each(|node| node.machine.set_lookups(Lookups::default()));
    // The last lookups end, and those of the meantime may have given outdated answers.
    site.note_readdressing(delay);
    sleep(delay).await;
    Some(true)
}
