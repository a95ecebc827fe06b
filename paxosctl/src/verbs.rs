//! The verbs and their options. The doc comments are the `--help` text.

use std::time::Duration;

use clap::{Arg, ArgAction, ArgGroup, Parser, Subcommand};
use paxos::operations::admin::RuleRequest;
use paxos::types::cluster::{GroupId, ReplicaId, Slot};

use crate::args::{self, AnyHost, AnyNode, Directory, ManyNodes, NewMember, OneHost, OneNode};
use crate::groups::Filter;

/// Inspect and administer the nodes of a cluster
///
/// A NODE is an admin socket, a directory that contains admin.sock, or a directory of such
/// directories. A node's data directory contains its socket by default.
///
/// From another machine, set `PAXOS_PEERS` and the credentials as for a node, and leave NODE out.
/// To ask one particular node from there, give its HOST:PORT.
///
/// Any node takes a change of the membership or the leader, and forwards it to the leader. Only
/// nodes of the low-level API, such as `kv serve`, do not: for those, include the leader's socket.
///
/// On hosts of many groups, --group N selects a group. Without it, the members are the hosts.
///
/// Exit codes:
///   0  success
///   1  refused or failed; the reason is on standard error
///   2  invalid command line
///   3  no node answered
#[derive(Debug, Eq, Parser, PartialEq)]
#[command(name = "paxosctl", version, propagate_version = true, verbatim_doc_comment)]
#[command(args_override_self = true, arg_required_else_help = false)]
#[command(subcommand_value_name = "VERB", subcommand_help_heading = "Verbs")]
pub(crate) enum Verb {
    /// Show whether each node is ready and can be stopped, with causes and remedies
    ///
    /// The exit code is 0 if all are ready, even with warnings, 1 if not, and 3 if none answers.
    /// On a host, it covers all groups unless --group is given.
    #[command(verbatim_doc_comment)]
    Health {
        /// Exit with 0 only if the others vote and answer without this one node, ready or not
        #[arg(long, conflicts_with = "group")]
        can_stop: bool,
        /// Have the node ask all members [default without NODE]
        #[arg(long, conflicts_with_all = ["group", "can_stop"])]
        cluster: bool,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Show each member's version, role, progress, resources and problems
    ///
    /// Given one node, it shows all members, as that node finds them.
    /// `behind` counts the slots that another node has committed and this one has not applied.
    /// The exit code is 1 if some of the given nodes do not answer, and 3 if none does.
    #[command(verbatim_doc_comment)]
    Status {
        /// Cover all members in --json and the exit code too [default without NODE]
        #[arg(long, conflicts_with = "group")]
        cluster: bool,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Show the voters and observers, and how many failures they tolerate
    ///
    /// Shows the newest membership that any of the given nodes knows.
    #[command(verbatim_doc_comment)]
    Members(ManyNodes),

    /// Add a voter; it is an observer until it has caught up
    ///
    /// Returns once the replica is an observer. Create the replica's directory first; for kv, `kv
    /// join` does that and prints this command.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    Add {
        #[command(flatten)]
        member: NewMember,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Add a permanent observer, which replicates the log but does not vote
    ///
    /// Use `promote` to make the observer a voter later.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    Observe {
        #[command(flatten)]
        member: NewMember,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Make an observer a voter once it has caught up
    ///
    /// Returns once the promotion is scheduled; `members` shows its progress.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    Promote {
        /// The observer's id
        #[arg(long, value_name = "N", value_parser = args::replica)]
        replica: ReplicaId,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Remove a member, which may be the leader
    ///
    /// Returns once the replica is no longer needed. The replica stops automatically, and its id
    /// cannot be reused.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    Remove {
        /// The member's id
        #[arg(long, value_name = "N", value_parser = args::replica)]
        replica: ReplicaId,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Replace a running or failed voter with a new replica
    ///
    /// Returns once the new replica is an observer. When it has caught up, a single change promotes
    /// it and removes the old voter. `kv join` prints this command.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    Replace {
        /// The id of the voter to remove
        #[arg(long, value_name = "N", value_parser = args::replica)]
        old: ReplicaId,
        #[command(flatten)]
        member: NewMember,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Change a member's addresses or keys
    ///
    /// An omitted option keeps its current value. To rotate a key, pin both the old and the new
    /// key, restart the member with the new key, then pin only the new key. The change is refused
    /// if the voters with valid keys would not be a quorum.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    #[command(group = ArgGroup::new("update").required(true).multiple(true))]
    Move {
        /// The member's id
        #[arg(long, value_name = "N", value_parser = args::replica)]
        replica: ReplicaId,
        /// Its address for peers (repeatable)
        #[arg(long = "address", value_name = "HOST:PORT", group = "update")]
        addresses: Vec<String>,
        /// The SHA-256 of its public key (repeatable)
        #[arg(long = "key", value_name = "HEX", group = "update")]
        keys: Vec<String>,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Set all voters and observers in one change
    ///
    /// To move a cluster to other machines, add the new replicas with `observe`, wait until they
    /// have caught up, then `set` them. Members that are not listed are removed: they stop
    /// automatically, and their ids cannot be reused. A majority rule carries over. Pass --quorums
    /// if the current rule is specific to the old voters.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    Set {
        /// The new voters
        #[arg(long, value_name = "N,N,...", value_parser = args::replica, required = true)]
        #[arg(value_delimiter = ',', action = ArgAction::Set)]
        voters: Vec<ReplicaId>,
        /// The new observers [default: none]
        #[arg(long, value_name = "N,N,...", value_parser = args::replica)]
        #[arg(value_delimiter = ',', action = ArgAction::Set)]
        observers: Vec<ReplicaId>,
        /// The new quorum rule; see `paxosctl quorums --help`
        #[arg(long, value_name = "RULE")]
        quorums: Option<RuleRequest>,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Change the quorum rule and keep the voters
    ///
    /// RULE is one of:
    ///   majority               A majority elects a leader, and a majority commits.
    ///   accepting:N            N voters commit. Elections use the smallest safe quorum.
    ///   grid:ROWSxCOLUMNS      Voters fill the rows in id order. A row elects, a column commits.
    ///   weights:ID=WEIGHT,...  More than half of the total weight elects and commits. Append
    ///                          ,elect=WEIGHT and ,store=WEIGHT for other thresholds.
    ///
    /// Quorums that might not intersect are refused. `members` shows how many failures the rule
    /// tolerates.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    #[allow(clippy::doc_markdown, reason = "help text is not Markdown")]
    Quorums {
        /// The new quorum rule
        #[arg(long, value_name = "RULE")]
        quorums: RuleRequest,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// List the rows at which a new release's migrations would fail
    ///
    /// Ask a node that runs the new release, before `raise` or while a migration is blocked. It
    /// works on a temporary copy of its rows, and changes nothing. Exits with 1 if a row would
    /// fail, or if the migrations would refuse the raise.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("15")))]
    TryMigrations(OneNode),

    /// Enable a new release's commands after upgrading every member
    ///
    /// Works on any node. Refused if a member does not support the level, or has not reported its
    /// level since this node started. This cannot be undone: older releases can no longer start
    /// from the log. `status` shows when the level can be raised.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("15")))]
    Raise {
        /// The level of state machine commands to enable
        #[arg(long, value_name = "N")]
        level: u32,
        #[command(flatten)]
        target: AnyNode,
    },

    /// Transfer leadership to another voter, and wait until it leads
    ///
    /// Commands are delayed during the transfer, not rejected. Returns immediately if --to names
    /// the current leader.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("15")))]
    TransferLeader {
        /// The new leader's id [default: the best candidate]
        #[arg(long, value_name = "N", value_parser = args::replica)]
        to: Option<ReplicaId>,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Print the current leader and every change, as seen by one node
    ///
    /// --timeout applies only to the first line.
    #[command(verbatim_doc_comment)]
    Watch {
        /// Exit after N lines [default: run until interrupted]
        #[arg(long, value_name = "N", value_parser = args::positive)]
        changes: Option<u64>,
        #[command(flatten)]
        target: AnyNode,
    },

    /// Print a node's metrics as Prometheus text
    ///
    /// Equivalent to `curl --unix-socket c/1/admin.sock http://node/metrics`.
    #[command(verbatim_doc_comment)]
    Metrics {
        /// An admin socket, or the directory that contains it
        node: String,
        /// Print the metrics of one of a host's groups, instead of the sums over all
        #[arg(long, value_name = "N", value_parser = args::group)]
        group: Option<GroupId>,
        /// How long to wait for an answer
        #[arg(long, value_name = "SECONDS", value_parser = args::timeout, default_value = "5")]
        timeout: Duration,
    },

    /// Show the groups of a cluster of hosts: their states, leaders and voters
    ///
    /// Groups with problems are listed first. A group is `unreported` if none of its hosts was named
    /// here and answered.
    /// To change a group's voters, use `add`, `remove` or `replace` with --group and --replica; they
    /// need no address or key then. The exit code is 1 if some hosts do not answer, and 3 if none does.
    #[command(verbatim_doc_comment, mut_arg("group", |group| group.help("List only this group")))]
    Groups {
        #[command(flatten)]
        filter: Filter,
        #[command(flatten)]
        target: ManyNodes,
    },

    /// Move all replicas off some hosts, remove those from the cluster, and show the progress
    ///
    /// The hosts may be up or down. The cluster goes on if you interrupt this command; run it again
    /// to follow. It is refused if too few hosts would remain for a group's replicas.
    #[command(verbatim_doc_comment)]
    Decommission {
        /// The ids of the hosts
        #[arg(long = "replica", value_name = "N,N", value_parser = args::replica)]
        #[arg(required = true, value_delimiter = ',')]
        hosts: Vec<ReplicaId>,
        /// Keep those that have not been removed yet
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        target: AnyHost,
    },

    /// Move every leader off a host before a planned stop, and wait for that
    ///
    /// The host keeps voting and serving. Until `undrain` or a restart, it leads a group only while
    /// no other voter can. The exit code is 1 if it still leads a group.
    #[command(verbatim_doc_comment)]
    Drain(OneHost),

    /// End a drain, so that the host gets its share of the leaders again
    #[command(mut_arg("timeout", default("5")))]
    Undrain(OneHost),

    /// Delete a group and its data on every host, for good
    ///
    /// Use this for a group that has lost its quorum permanently, and so blocks the removal or
    /// replacement of a host. Its id can never be used again.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("30")))]
    Retire {
        /// The group
        #[arg(long, value_name = "N", value_parser = args::group)]
        group: GroupId,
        /// Confirm the deletion
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        target: OneHost,
    },

    /// Take a snapshot on a node, and wait until it is durable
    ///
    /// Nodes also take snapshots automatically as their logs grow. If nothing was applied since the
    /// last snapshot, that one is reported. The digest covers the snapshot's bytes, so equal states can
    /// have different digests, as with a hash map. `paxosctl health` reports states that differ.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("600")))]
    Snapshot(OneNode),

    /// Clear the alarm that a repaired divergence has left on a node
    ///
    /// On a host, this clears the alarms of all groups unless --group names one. The next
    /// divergence overwrites the state that was saved for diagnosis.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("15")))]
    ClearAlarm(OneNode),

    /// Keep this node's state, and rebuild the replicas that differ from it
    ///
    /// Use it when replicas differ, and the voters that could decide between them cannot be
    /// started. Each node has saved its state under audit/GROUP in its directory.
    ///
    /// On tables that are stuck at a panic, it skips that command, although a member may have
    /// answered it.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("60")))]
    KeepState(OneNode),

    /// Let lagging replicas overwrite their old states with this node's
    ///
    /// Use it when health advises it, the other replicas cannot be started, and the
    /// disks have no room for a second copy. On a host, it applies to all groups unless --group
    /// names one. If this node is lost during the copy, so is the old state.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("15")))]
    AllowCopy(OneNode),

    /// Delete the part of a node's log that its snapshot covers
    ///
    /// Nodes also trim automatically, but keep a tail of the log for peers that lag slightly.
    /// Without that tail, such peers need a snapshot to catch up.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("15")))]
    Trim {
        /// The last slot to delete [default: the slot of the newest snapshot]
        #[arg(long, value_name = "N", value_parser = args::slot)]
        slot: Option<Slot>,
        #[command(flatten)]
        target: OneNode,
    },

    /// Back up a whole running cluster, and print the backup's URL
    ///
    /// The node collects all groups and writes the files itself, with its own `backup.*` settings.
    /// The backup has every write that was acknowledged before this command.
    #[command(verbatim_doc_comment)]
    Backup {
        #[command(flatten)]
        target: AnyHost,
        /// A directory, or an S3 bucket's URL [default: the node's `backup.url`]
        url: Option<String>,
    },

    /// Write one group of a running or stopped node to a file
    ///
    /// The file has every write that was acknowledged before the command. So the node must be
    /// running and have a quorum, unless it is the only voter. Only the file's owner can read it.
    /// To restore it, run `paxosctl restore`, or `kv init NEW --replicas 3 --from FILE`.
    #[command(verbatim_doc_comment, mut_arg("timeout", default("600")))]
    Export {
        #[command(flatten)]
        target: OneNode,
        /// The backup file, which must not exist, or - for standard output
        file: String,
        /// Take this replica's state as it is, although it may lack acknowledged writes
        #[arg(long)]
        as_is: bool,
    },

    /// Print the state of a stopped node or a backup as JSON
    ///
    /// It reads an App or tables without their program, and changes no file. For a running node,
    /// first write a file with `export`. Tables need a paxosctl that is built with that feature.
    /// A storage adapter is opened as for a start, which it records.
    #[command(verbatim_doc_comment)]
    Dump {
        /// A node's directory, a file of `export`, or the directory or URL of backups
        source: String,
        /// The group, of a cluster of many [default: 0]
        #[arg(long, value_name = "N", value_parser = args::group)]
        group: Option<GroupId>,
    },

    /// Examine a stopped replica's log
    #[command(subcommand, arg_required_else_help = false)]
    Log(LogVerb),

    /// Turn a survivor into a new cluster after a majority is permanently lost
    ///
    /// Stop all survivors, and name the others with --with. First run it without the flag, to see
    /// what would be kept and what may be lost. Replicas of the low-level API cannot be combined:
    /// choose the one that accepted values at the highest ballot (the line `kept too`), and break
    /// ties by the highest committed slot.
    ///
    /// With the flag, the directory becomes a new cluster with a new id and this replica as its only
    /// voter. The old directory is kept. If the command is interrupted, run it again. Never start
    /// the other replicas' directories again. A node of `paxos::open` or `kv run` then starts as
    /// usual. For `kv serve`, run `kv adopt DIR/I` first.
    #[command(verbatim_doc_comment)]
    Recover(crate::recover::Arguments),

    /// Replace the groups of a running cluster that have permanently lost their majority
    ///
    /// Without the flag, it only lists them. With it, each gets a successor with a new id and the
    /// data of its most advanced survivor. If group 0 has no quorum either, use `recover`.
    #[command(verbatim_doc_comment)]
    RecoverGroups(crate::recover_groups::Arguments),

    /// List the complete backups in a directory or a bucket, oldest first
    ///
    /// Contacts no node. A bucket's endpoint and key come from the same variables as a node's:
    /// PAXOS_BACKUP_ENDPOINT, PAXOS_BACKUP_ACCESS_KEY_ID and PAXOS_BACKUP_SECRET_ACCESS_KEY, or
    /// PAXOS_CONFIG. The exit code is 1 if there is no backup.
    #[command(verbatim_doc_comment)]
    #[allow(clippy::doc_markdown, reason = "help text is not Markdown")]
    Backups {
        /// s3://BUCKET/PREFIX, file:///DIRECTORY or a path [default: PAXOS_BACKUP_URL]
        url: Option<String>,
        /// Print one JSON object per backup
        #[arg(long)]
        json: bool,
    },

    /// Read a backup, and check the size and digest of each file
    ///
    /// Takes the URL of one backup, a URL under which to find the newest, or a file from `export`.
    /// Contacts no node; see `paxosctl backups --help` for a bucket's key.
    #[command(verbatim_doc_comment)]
    #[allow(clippy::doc_markdown, reason = "help text is not Markdown")]
    Verify {
        /// s3://BUCKET/PREFIX, file:///DIRECTORY or a path [default: PAXOS_BACKUP_URL]
        url: Option<String>,
        /// Check every backup under the URL
        #[arg(long)]
        all: bool,
    },

    /// Print a new random secret for a cluster
    ///
    /// Give the same secret to every node, in PAXOS_SECRET or in the file that
    /// PAXOS_SECRET_FILE names. Anyone who has it can join the cluster.
    #[command(verbatim_doc_comment)]
    #[allow(clippy::doc_markdown, reason = "this is help text")]
    Secret {
        /// Print the secret for remote clients, derived from the cluster's in the environment
        #[arg(long)]
        client: bool,
        /// Print the secret of the remote client with this name, derived likewise
        #[arg(long)]
        name: Option<String>,
        /// Let that client only query, and follow feeds and watches
        #[arg(long, requires = "name")]
        read_only: bool,
    },
    /// Create the first node of a new cluster from a backup
    ///
    /// Stop the old cluster first. The other nodes join the restored one when they start with
    /// empty directories. A bucket's endpoint and keys come from the environment, as for a node.
    /// It waits out an outage of the bucket. If it is interrupted, run it again, and it continues.
    #[command(verbatim_doc_comment)]
    Restore {
        /// The URL of a backup, a destination for its newest one, or a file of `paxosctl export`
        backup: String,
        /// The node's directory, which must not hold a replica
        dir: String,
        /// The address at which its peers reach the node
        #[arg(long, value_name = "HOST:PORT")]
        address: String,
        /// Take the newest backup from before this time, such as 2027-01-08T17:00 (UTC by default)
        #[arg(long, value_name = "TIME", value_parser = paxos::operations::backup_store::parse_time)]
        before: Option<std::time::SystemTime>,
    },
    /// Order a node's cluster to replace another, and give up the other's writes
    ///
    /// Use it when `paxosctl health` prints it. The node may be running, waiting or stopped. The
    /// other cluster's nodes stop when they hear of the order, and keep their directories.
    #[command(verbatim_doc_comment)]
    Supersede {
        #[command(flatten)]
        target: OneHost,
        /// The ids of the clusters to give up
        #[arg(required = true, value_name = "CLUSTER")]
        clusters: Vec<paxos::types::cluster::ClusterId>,
    },
}

#[derive(Debug, Eq, PartialEq, Subcommand)]
pub(crate) enum LogVerb {
    /// Show a stopped replica's segments, slots, promise, membership and snapshots
    ///
    /// The directory is locked while it is read, and is not modified. If a replica could not start
    /// from it, this prints the same error as the replica would.
    #[command(verbatim_doc_comment)]
    Inspect(Directory),

    /// Print the commands in one slot of a stopped replica's log, as JSON
    ///
    /// Use it when a replica stops with "the state machine failed in slot N". Commands of another
    /// codec than CBOR are shown as bytes. The directory is not modified, except that a storage
    /// adapter is opened as for a start, which it records.
    #[command(verbatim_doc_comment)]
    Show(crate::slot::Target),
}

/// Overrides the default value of a shared option.
fn default(value: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |option| option.default_value(value)
}
