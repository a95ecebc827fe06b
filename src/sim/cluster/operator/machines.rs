//! Starts and stops nodes, and changes their addresses and directories.

use core::time::Duration;
use std::sync::{Arc, OnceLock};

use paxos_storage::sim::SimFs;
use tokio::time::timeout;

use super::settings::{PORT, SHARED_NAME};
use crate::sim::cluster::app::FILE_LABEL;
use crate::sim::cluster::checks::copies::format_of;
use crate::sim::cluster::checks::lineage::Attempt;
use crate::sim::cluster::monitor::observe;
use crate::sim::cluster::node::{Config, DIR, DISK_BYTES, Data, LOG, Node, Role, Run};
use crate::sim::cluster::plan::{Builds, Naming};
use crate::sim::cluster::site::Site;

/// The time after which a node that was asked to stop is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

impl Site {
    /// Puts an unused machine into service, if one is left.
    pub(crate) fn provision(&self, role: Role) -> Option<&Node> {
        let node = self.nodes.iter().find(|node| node.role.get() == Role::Unused)?;
        node.machine.disk().set_total_bytes(DISK_BYTES);
        // Files that are replaced all the time hold no writes.
        node.machine.disk().watch_deletions(|path| {
            path.starts_with(DIR)
                && !path.iter().any(|part| part == "audit")
                && path
                    .extension()
                    .is_none_or(|kind| kind != "json" && kind != "tmp" && kind != "state")
        });

        self.publish_address(node, node.machine.name());
        self.set_role(node, role);
        Some(node)
    }

    pub(crate) fn set_role(&self, node: &Node, role: Role) {
        let previous = node.role.replace(role);
        if self.setup.naming == Naming::SharedName && [previous, role].contains(&Role::Listed) {
            let addresses: Vec<_> =
                self.listed().iter().map(|node| node.machine.address()).collect();
            self.world.set_name(SHARED_NAME, &addresses);
            self.note_readdressing(Duration::ZERO);
        }
    }

    /// Tells the checks that addresses change, from now on and for `duration`.
    pub(crate) fn note_readdressing(&self, duration: Duration) {
        let mut lineage = self.lineage.borrow_mut();
        lineage.readdressed_at = lineage.readdressed_at.max(self.now() + duration);
        drop(self.disturb());
    }

    fn publish_address(&self, node: &Node, name: &str) {
        let ip = node.machine.address();
        self.world.set_name(name, &[ip]);
        let host =
            if self.setup.naming == Naming::HostNames { name.to_owned() } else { ip.to_string() };
        node.address.replace(format!("{host}:{PORT}"));
    }

    /// Points the node's host name to its machine.
    pub(crate) fn correct_name(&self, node: &Node) {
        let address = node.address();
        let (name, _) = address.split_once(':').expect("an address has a port");
        self.publish_address(node, name);
    }

    /// Stops a node, and gives it a new address and name.
    pub(crate) fn relocate(&self, node: &Node) {
        self.kill(node);
        node.machine.set_address(self.world.new_address());
        self.publish_address(node, &format!("{node}-{}", self.now().as_millis()));
        self.set_role(node, node.role.get());
        self.note_readdressing(Duration::ZERO);
        self.note(format_args!("  move {node} to {}", node.address()));
    }

    /// Switches a machine off for good, unless it is the last listed one.
    pub(crate) fn retire(&self, node: &Node) {
        if self.listed() != [node] {
            self.kill(node);
            self.note(format_args!("  switch {node} off for good"));
            self.set_role(node, Role::Retired);
        }
    }

    pub(crate) fn start(&self, node: &Node) {
        if node.is_wanted() && !node.is_absent.get() {
            self.start_with(node, self.config());
        }
    }

    /// The program reads its release and its build from this name.
    fn process_name(&self, node: &Node, config: &Config) -> String {
        let release = config.release;
        match self.setup.correct {
            None => format!("{}{release}", config.build.prefix().unwrap_or_default()),
            Some(Builds::One) => format!("{FILE_LABEL}{release}"),
            Some(Builds::OnePerMachine) => format!("{FILE_LABEL}{release}-on-{node}"),
        }
    }

    /// Starts a node, unless it runs or a command is using its directory.
    pub(crate) fn start_with(&self, node: &Node, config: Config) {
        observe(self, node);
        if node.is_busy() || node.role.get() == Role::Retired {
            return;
        }
        let unusual =
            if config == self.config() { String::new() } else { format!(" with {config:?}") };
        self.note(format_args!("  start {node}{unusual}"));
        let process = node.machine.start(self.process_name(node, &config));

        let stored = format_of(&node.machine.disk(), LOG).map(|format| format.cluster);
        let attempt = Attempt {
            at: self.now(),
            peers: config.peers.iter().cloned().chain([node.address()]).collect(),
        };
        match stored {
            Some(cluster) => self.lineage.borrow_mut().note_attempt(cluster, attempt),
            None => node.data.borrow_mut().empty_starts.push(attempt),
        }

        let settings = self.settings(node, &config);
        let layout = self.setup.layout;
        let program = Arc::clone(&self.program);
        let host = Arc::new(OnceLock::new());
        let published = Arc::clone(&host);
        let started = Arc::new(OnceLock::new());
        let announced = Arc::clone(&started);
        let task = process.spawn(async move {
            match program.open(settings, layout).await.map(Arc::new) {
                Ok(host) => {
                    published.get_or_init(|| Arc::downgrade(&host));
                    if let Ok(replica) = host.parts.state.started().await {
                        announced.get_or_init(|| (replica.identity.cluster, replica.membership()));
                    }
                    host.stopped().await
                }
                Err(error) => error,
            }
        });

        node.config.replace(config);
        node.started_at.set(self.now());
        node.exit.take();
        node.run.replace(Some(Run { task, host, started, stored, seen: None }));
    }

    pub(crate) fn kill(&self, node: &Node) {
        observe(self, node);
        if let Some(run) = node.run.take() {
            self.note(format_args!("  kill {node}"));
            run.task.process().kill();
        }
    }

    pub(crate) async fn stop(&self, node: &Node) {
        let stopping = node.call(|host| async move { host.shutdown().await });
        let _stopped = timeout(STOP_TIMEOUT, stopping).await;
        self.kill(node);
    }

    pub(crate) fn cut_power(&self, node: &Node) {
        observe(self, node);
        node.machine.cut_power();
        observe(self, node);
    }

    /// Kills a node, and gives it the directory on `source` or none. Returns a disk with the old one.
    pub(crate) fn exchange_directory(&self, node: &Node, source: Option<&SimFs>) -> SimFs {
        self.kill(node);
        if let Some(tool) = node.tool.take() {
            tool.kill();
        }
        node.machine.cancel_power_cut();

        let disk = node.machine.disk();
        let old = disk.snapshot();
        self.copies.borrow_mut().excuse_removal(&old);
        disk.remove_tree(DIR);
        if let Some(source) = source {
            // It fails if that disk has no directory either.
            let _copied = source.copy_tree(DIR, &disk, DIR);
            self.history.borrow_mut().end_forks_at(Duration::MAX);
        }
        let generation = node.data.borrow().generation + 1;
        node.data.replace(Data { since: self.now(), generation, ..Data::default() });
        node.exit.take();
        old
    }

    pub(crate) fn move_directory_away(&self, node: &Node) {
        let old = self.exchange_directory(node, None);
        self.note(format_args!("  move the directory of {node} away"));
        if format_of(&old, LOG).is_some() {
            node.moved_away.replace(Some(old));
        }
    }

    pub(crate) fn start_empty(&self, node: &Node) {
        self.move_directory_away(node);
        self.start(node);
    }
}
