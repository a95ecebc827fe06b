//! The actions that only a cluster of hosts has, and the waits for its groups.

use serde_json::Value;

use super::Abort;
use super::actions::{OPPORTUNITY, Operator};
use super::fleet::Fleet;
use super::machine::Machine;

impl Fleet<'_> {
    /// Returns a member's output of `paxosctl groups`.
    fn groups(&self, index: usize) -> Option<Value> {
        serde_json::from_str(&self.paxosctl(index, &["groups", "--json", "DIR"]).ok()?).ok()
    }

    /// Returns whether any group uses a host, according to a member.
    fn is_used(&self, index: usize, id: u64) -> Option<bool> {
        let groups = self.groups(index)?;
        let mut hosts = groups["members"].as_array()?.iter();
        Some(hosts.any(|host| host["replica"] == id && host["groups"] != 0))
    }

    /// Waits until every group has all its replicas, on hosts that are up and in different zones.
    pub(super) fn wait_until_replicated(&mut self) -> Result<(), Abort> {
        let is_fault = |line: &str| {
            line.starts_with("paxos_catalog_groups_") && !line.ends_with(" 0")
                || line.contains("groups_zone_dependent")
        };
        self.require("all groups to be fully replicated", |fleet| {
            (0..fleet.members.len()).all(|index| {
                let metrics = fleet.paxosctl(index, &["metrics", "DIR"]);
                metrics.is_ok_and(|text| !text.lines().any(is_fault))
            })
        })
    }

    /// Runs `paxosctl decommission` on a member, again if it fails.
    fn decommission(&mut self, index: usize, ids: &[u64]) -> Result<(), Abort> {
        let ids = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        let arguments = ["decommission", "--replica", &ids];

        let mut process = self.spawn_paxosctl(index, &arguments);
        self.require(&format!("the decommissioning of {ids}"), |fleet| {
            let Some(status) = process.exit_status() else { return false };
            if !status.success() {
                process = fleet.spawn_paxosctl(index, &arguments);
            }
            status.success()
        })
    }

    /// Returns the id of the host that runs in `dir`.
    fn id_in(&mut self, dir: &str) -> Result<u64, Abort> {
        let mut id = None;
        self.require("a host's id", |fleet| {
            let output = fleet.paxosctl(0, &["groups", "--json", dir]).unwrap_or_default();
            let groups: Value = serde_json::from_str(&output).unwrap_or_default();
            id = groups["hosts"][0]["replica"].as_u64();
            id.is_some()
        })?;
        Ok(id.expect("the wait has succeeded"))
    }

    fn id_of(&mut self, index: usize) -> Result<u64, Abort> {
        self.id_in(&self.members[index].dir.display().to_string())
    }

    /// Adds a host in a member's zone, and waits until it gets a shard. Returns it with its id.
    fn add_spare(&mut self, index: usize) -> Result<(Machine, u64), Abort> {
        let mut spare = self.provider.machine(&format!("spare-{}", index + 1))?;
        spare.zone = self.members[index].zone;
        self.provider.start(&mut spare, &self.peers())?;
        self.require("a new host to be ready", |_| spare.probe.readiness().is_ok())?;

        let id = self.id_in(&spare.dir.display().to_string())?;
        self.require("a new host's share", |fleet| fleet.is_used(index, id) == Some(true))?;
        Ok((spare, id))
    }
}

impl Operator<'_, '_> {
    /// Grows by two hosts, decommissions and replaces a member, and shrinks again. The operator works
    /// on the member `other`.
    pub(super) fn shrink(&mut self, index: usize, other: usize) -> Result<(), Abort> {
        let mut spares = [self.fleet.add_spare(index)?, self.fleet.add_spare(other)?];
        self.linger(OPPORTUNITY)?;

        let id = self.fleet.id_of(index)?;
        self.fleet.members[index].may_exit = true;
        self.fleet.decommission(other, &[id])?;
        self.fleet.members[index].wipe()?;
        self.fleet.start(index)?;
        self.fleet.wait_until_ready()?;

        self.fleet.decommission(other, &spares.each_ref().map(|(_, id)| *id))?;
        self.fleet.require("the decommissioned hosts to exit", |_| {
            spares.iter_mut().all(|(spare, _)| spare.has_exited())
        })
    }

    /// Destroys a member, and waits for the cluster to repair itself before a new machine comes.
    pub(super) fn kill_for_good(&mut self, index: usize, other: usize) -> Result<(), Abort> {
        let (_spare, spare_id) = self.fleet.add_spare(index)?;
        self.linger(OPPORTUNITY / 2)?;

        let id = self.fleet.id_of(index)?;
        self.fleet.members[index].wipe()?;
        self.fleet.require("the repair of a dead host's groups", |fleet| {
            let metrics = fleet.paxosctl(other, &["metrics", "DIR"]).unwrap_or_default();
            let mut lines = metrics.lines();
            let gauge =
                lines.find(|line| line.starts_with("paxos_catalog_groups_under_replicated"));
            gauge.is_some_and(|line| line.ends_with(" 0"))
                && fleet.is_used(other, id) == Some(false)
        })?;

        self.fleet.members[index].address = self.fleet.provider.peer_address();
        self.fleet.start(index)?;
        self.fleet.wait_until_ready()?;
        self.fleet.decommission(other, &[id, spare_id])
    }

    /// Kills all hosts in a member's zone, which a further host has joined, and later starts them.
    pub(super) fn lose_zone(&mut self, index: usize) -> Result<(), Abort> {
        let (mut spare, spare_id) = self.fleet.add_spare(index)?;
        self.fleet.wait_until_replicated()?;

        let members = &mut self.fleet.members;
        let (lost, others): (Vec<_>, Vec<_>) =
            (0..members.len()).partition(|member| members[*member].zone == spare.zone);
        spare.kill();
        for member in &lost {
            members[*member].kill();
        }
        self.fleet.require("the other zones to serve", |fleet| {
            let probe = &fleet.members[others[0]].probe;
            probe.has_markers() == Some(true) && probe.write_markers()
        })?;
        self.linger(OPPORTUNITY * 2)?;

        self.fleet.provider.start(&mut spare, &self.fleet.peers())?;
        lost.into_iter().try_for_each(|member| self.start_or_rejoin(member))?;
        self.fleet.wait_until_ready()?;
        self.fleet.decommission(others[0], &[spare_id])?;
        self.fleet.wait_until_replicated()
    }
}
