//! Adapts the recommended action of an alert to a cluster with several streams.

use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::configured;
use kingbus_log::state::streams::Stream;

use crate::view::View;

const REBUILD_DEFAULT: &str = "Check the disk and the kernel log. If the other nodes have quorum, stop the \
    node, move only log/ and index/ out of its data directory, start it, and run `kingbus members rejoin` \
    on it. Keep streams/, which may hold the last copies of other streams. For a copy that has \
    diverged, follow the disaster recovery guide instead.";

const KEEP_STREAMS: &str = " Before you empty a data directory, see \"Several streams\" in the disaster \
    recovery guide: streams/ may hold the last copies of other streams.";

const RECOVER_ALL: &str = "Start the voters that are down. If they are running, the server log says why they \
    cannot connect. Only if a quorum is permanently lost, follow \"Several streams\" in the disaster \
    recovery guide, which recovers all streams in one run. If another node has already been recovered, \
    run `kingbus members add` there instead, to add this node with its data.";

const RECOVER_STREAM: &str = "Too few of the stream's nodes are still members. Add those that have survived \
    with `kingbus members add`. If the others are permanently lost, stop the node with the newest copy, run \
    `kingbus recover --config FILE --stream NAME --force-new-cluster` on it, and start it.";

const ADD_SURVIVOR: &str = "Keep that node's data directory: streams/ may hold the last copies of streams. \
    If a recovery has left the node out, add it with `kingbus members add`. If the alert stays, see \"The \
    survivors have different histories\" in the disaster recovery guide. If the node belongs to an \
    unrelated cluster, correct the peer address that points to the wrong node.";

impl View {
    /// Replaces advice that assumes one stream for each data directory, or only members in a stream.
    pub fn adapt_advice(&self, id: StreamId, alert: &mut AlertStatus) {
        if !self.has_streams() {
            return;
        }
        let is = |kind: Kind| alert.name == kind.name();
        let node = alert.node.map(|node| configured(NodeId(node)));
        match (self.registry().streams.get(&id), node) {
            (Some(stream), Some(node)) if is(Kind::DiskCorrupt) => {
                alert.means = "This copy neither votes nor serves replicas.".to_owned();
                alert.todo = format!(
                    "If the stream has a leader, run `kingbus streams rebuild {} --node {node}`. Keep the \
                     data directory, which may hold the last copies of streams. Unless the copy has \
                     diverged, check the disk and the kernel log.",
                    stream.name
                );
            }
            (Some(stream), _) if is(Kind::VotersMissing) => {
                alert.todo = format!(
                    "Replace the lost nodes with `kingbus members`, and the stream gets new copies. To keep \
                     fewer, run `kingbus streams move {} --copies COUNT`.",
                    stream.name
                );
            }
            (None, _) if is(Kind::DiskCorrupt) => alert.todo = REBUILD_DEFAULT.to_owned(),
            (Some(_), Some(node))
                if (is(Kind::NodeUnreachable) || is(Kind::NotServing))
                    && !self.nodes().contains_key(&node) =>
            {
                alert.todo = format!(
                    "Node {node} is no longer a member of the cluster. If it has survived, add it with its \
                     data: `kingbus members add {node} ADDRESS`. Otherwise add other nodes, and those of \
                     its streams that have quorum get new copies there."
                );
            }
            (Some(stream), _) if is(Kind::NoLeader) && self.has_lost_its_voters(stream) => {
                alert.todo = RECOVER_STREAM.to_owned();
            }
            (_, Some(node)) if is(Kind::NodeUnreachable) && self.has_leaderless_stream(node) => {
                alert.todo = RECOVER_ALL.to_owned();
            }
            _ if is(Kind::NoLeader) => alert.todo = RECOVER_ALL.to_owned(),
            _ if is(Kind::ClusterMismatch) => alert.todo = ADD_SURVIVOR.to_owned(),
            _ if is(Kind::StoodDown) => alert.todo += KEEP_STREAMS,
            _ if is(Kind::NotAMember) => {
                alert.means += " What it shows about other nodes and streams may be stale.";
                alert.todo += KEEP_STREAMS;
            }
            _ => {}
        }
    }

    /// Whether a node stores a stream that has no leader, so that the node cannot be replaced.
    fn has_leaderless_stream(&self, node: NodeId) -> bool {
        let default = self.best_copy(StreamId::DEFAULT);
        let mut streams = self.registry().streams.iter();
        default.is_some_and(|(_, copy)| !copy.is_leader)
            || streams.any(|(id, stream)| {
                stream.is_founded && stream.has_copy_on(node) && self.leader(*id).is_none()
            })
    }

    /// Whether too few of a stream's nodes are still members for a quorum.
    fn has_lost_its_voters(&self, stream: &Stream) -> bool {
        let members = self.nodes();
        let nodes = stream.nodes();
        let left = nodes.iter().filter(|node| members.contains_key(node));
        stream.is_founded && 2 * left.count() <= nodes.len()
    }
}
