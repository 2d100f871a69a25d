//! Simulates a node that loses its disk and restarts with an empty one under its old node ID.

use kingbus_api::states::DiskState;
use kingbus_api::status::Status;
use raft::eraftpb::{Message, MessageType};

use super::{Event, World};
use crate::engine::trace::Note;

impl World {
    /// Crashes a node and wipes its disk. Does nothing before the cluster is bootstrapped: it
    /// either starts with all its voters, or has nothing to lose and is bootstrapped again.
    pub(super) fn wipe(&mut self, node: usize, down_us: u64) {
        if !self.oracles.members.have_begun() {
            return;
        }
        let leads = self.is_leader(node);
        self.probes.hit("disk_emptied");
        self.probes.hit_if(leads, "leaders_disk_emptied");
        let runs = self.hosts[node].node.is_some();
        if runs {
            self.probe_crash(node);
            self.take_down(node);
            self.end_replicas_of(node);
        }
        self.empty(node);
        // The node ID under which it rejoined was stored on that disk.
        let machine = self.machine_of(node);
        if machine != node {
            self.hosts[node].is_absent = true;
            self.hosts[machine].is_absent = false;
        }
        if runs || machine != node {
            self.after(down_us, Event::Start { node: machine });
        }
    }

    /// Wipes the disk of a stopped node.
    pub(super) fn empty(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        host.disk.lose_all(self.schedule.seed, node as u64 + 1);
        host.wiped = true;
        host.maintenance.noted = None;
        self.oracles.wiped(node);
        let node = node as u64 + 1;
        let text = "its disk is empty".to_owned();
        self.note(Note::Corrupt { node, text });
    }

    /// Records whether a wiped node reports its data loss. It then stays out of the cluster until
    /// an operator replaces it.
    pub(super) fn notices_wipe(&mut self, node: usize, status: &Status) {
        let host = &mut self.hosts[node];
        host.given_up = host.wiped && status.disk.state == DiskState::Corrupt;
        let given_up = host.given_up;
        self.probes.hit_if(given_up, "emptied_node_noticed");
    }

    /// Hits the probe for a wiped node that grants a vote before it has learned of the wipe.
    pub(super) fn probe_emptied(&mut self, node: usize, message: &Message) {
        let says = |kind| self.hosts[node].wiped && message.msg_type == kind && !message.reject;
        let votes = says(MessageType::MsgRequestVoteResponse)
            || says(MessageType::MsgRequestPreVoteResponse);
        self.probes.hit_if(votes, "emptied_node_votes");
    }
}
