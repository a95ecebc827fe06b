//! Tells an operator how to choose between clusters, and what each choice gives up.

use std::path::{Path, absolute};

use paxos_core::ids::ClusterId;

use crate::service::lineage::first_start::Wait;
use crate::service::protocol::orders::{Lineage, Order};

/// Words commands for one node.
pub(crate) struct Advice {
    /// The argument by which `paxosctl` finds the node, as a word of a shell.
    node: String,
}

impl Advice {
    pub(crate) fn for_path(path: &Path) -> Self {
        let text = absolute(path).as_deref().unwrap_or(path).display().to_string();
        let is_plain =
            text.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter));
        Self { node: if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) } }
    }

    pub(crate) fn supersede(&self, clusters: &[ClusterId]) -> String {
        let ids: Vec<_> = clusters.iter().map(ToString::to_string).collect();
        format!("`paxosctl supersede {} {}`", self.node, ids.join(" "))
    }

    /// Explains how to choose between two clusters. `lineage` is that of `own`, and `is_named` says
    /// that `other` has an order against `own`.
    pub(crate) fn choose(
        &self,
        own: ClusterId,
        other: ClusterId,
        lineage: &Lineage,
        is_named: bool,
    ) -> String {
        if !is_named && lineage.order_for(other).and_then(Order::open_contest).is_some() {
            return self.choose_after_recovery(other);
        }

        let choice = if lineage.supersedes(other) {
            "An order replaces the other. If this lasts, stop the nodes of the obsolete one".into()
        } else if is_named {
            format!(
                "To keep only this one, stop the other's nodes. To keep only the other, and give \
                 up the writes that it lacks, run `paxosctl supersede DIR {own}` on one of its nodes"
            )
        } else {
            format!(
                "To keep only the other, move this cluster's directories away, and start its nodes \
                 empty. To keep only this one, and give up the writes that it lacks, run {}",
                self.supersede(&[other])
            )
        };
        format!("if both clusters are wanted, give each its own peers or `cluster_name`. {choice}")
    }

    /// Explains how to end the lasting refusal of a cluster that was recovered from `old`.
    fn choose_after_recovery(&self, old: ClusterId) -> String {
        format!(
            "the other cluster kept serving after this one was recovered. If the recovered node is \
             down, start it: the old nodes then stop, and this ends unless they may have taken a \
             write. Otherwise choose. To keep only this one, and give up the writes that it lacks, \
             run {}. To keep only the other, move this cluster's directories away, and start its \
             nodes empty. A drill needs a new copy and peers of its own",
            self.supersede(&[old])
        )
    }

    /// Explains why a restored or recovered node has not started.
    pub(crate) fn explain(&self, wait: &Wait) -> String {
        const JOIN: &str = "move this node's directory away, with any writes that only it has, and \
                            start it empty";

        match wait {
            Wait::Sibling { address } => format!(
                "{} was restored from the same backup, and starts first; see its health",
                address.escape_debug()
            ),
            Wait::Superseded { cluster } => {
                format!(
                    "an operator has replaced this node's data with cluster {cluster}. To join it, {JOIN}"
                )
            }
            Wait::OtherData { sighting, is_silent, clusters } => {
                let address = sighting.address.escape_debug();
                let state = if *is_silent { "does not answer and has" } else { "has" };
                format!(
                    "this node was restored or recovered, but {address} {state} other data, of \
                     cluster {}. To keep that data and join it, {JOIN}. A drill needs a new \
                     directory and peers of its own. To give up every write that this node lacks, \
                     start the other nodes with empty directories, or stop them for good with {}",
                    sighting.cluster,
                    self.supersede(clusters)
                )
            }
            Wait::Majority { agreeing, listed, replaced } => format!(
                "this node was restored, but only {agreeing} of {listed} peers answer as empty \
                 or restored from the same backup, and the others may have newer writes. Start a \
                 majority of them; for a drill, list only its own nodes as peers. To start without \
                 them, and give up every write since the backup, run {}. That stops the named \
                 cluster on any contact. The others must then return with empty directories",
                self.supersede(&[*replaced])
            ),
            Wait::OldVoters { silent, replaced } => format!(
                "this node was restored, but most voters of cluster {replaced} do not answer, and \
                 may be serving newer writes. To keep those, {JOIN}. If those voters are lost, \
                 start them with empty directories, or list as many other nodes in `peers` instead. \
                 A drill needs addresses of its own. To start without them, and give up every write \
                 since the backup, run {}. The silent voters are {}",
                self.supersede(&[*replaced]),
                silent.join(", ").escape_debug()
            ),
        }
    }
}
