//! Decides, at the moment when a fault strikes, whether kingbus promises to survive it.
//!
//! What is durable on a quorum must survive on one of its nodes. Beyond that, losing data is expected.

use kingbus_base::types::{NodeId, StreamId};

use super::env::Env;
use super::node::{SimulatedNode, node_id, node_index};
use super::per_node::PerNode;
use crate::oracles::Oracles;
use crate::schedule::{Hardware, What};

pub(super) fn is_admissible(env: &Env<'_>, what: &What) -> bool {
    let is_default = env.stream.id == StreamId::DEFAULT;
    match what {
        What::Hardware(Hardware::Corrupt { target, .. } | Hardware::LoseWrite { target, .. }) => {
            // Unlike a wipe, corruption is repaired, so one of two voters may have it.
            let voters = env.oracles.members.last().voters().count();
            let harmed = env.nodes.iter().filter(|(node, member)| {
                *node == env.resolve(*target)
                    || !member.is_absent && (member.wiped || member.disk.segments.is_harmed())
            });
            2 * harmed.count() <= voters
        }
        // A cluster that is not bootstrapped has nothing to lose, and would be bootstrapped again.
        What::Hardware(Hardware::Wipe { target }) => {
            is_default
                && env.oracles.members.have_begun()
                && !env.stream.is_changing_members
                && may_lose_data(env.nodes, env.oracles, env.resolve(*target))
        }
        // Only the registry changes the members of a named stream.
        What::Members { .. } => is_default && !env.nodes.values().any(|member| member.wiped),
        What::Recover { .. } => {
            is_default
                && !env
                    .nodes
                    .values()
                    .any(|member| member.wiped || member.disk.segments.is_harmed())
        }
        What::Program { .. } => is_default && !env.nodes.values().any(|member| member.wiped),
        _ => true,
    }
}

/// Whether the voters that have all their data would still be a quorum without this node.
pub fn may_lose_data(nodes: &PerNode<SimulatedNode>, oracles: &Oracles, node: usize) -> bool {
    let members = oracles.members.last();
    let is_intact = |id: &NodeId| {
        let member = &nodes[node_index(*id)];
        *id != node_id(node)
            && !member.wiped
            && !member.corrupt
            && !member.is_absent
            && !member.disk.segments.is_harmed()
    };
    members.is_quorum(&Vec::from_iter(
        members.iter().map(|member| member.id).filter(is_intact),
    ))
}
