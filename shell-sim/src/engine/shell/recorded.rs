//! Records each node's inputs as `kingbus serve --record` does.

use std::collections::BTreeMap;

use kingbus_log::Recovered;
use kingbus_node::io::{Effect, Input};
use kingbus_node::recording::Recorder;
use kingbus_node::{Config, Node};

use crate::engine::{PerNode, SimulatedNode};

/// The recordings of every incarnation of every node.
#[derive(Default)]
pub(crate) struct Recorded {
    running: BTreeMap<usize, (Recorder, Vec<u8>)>,
    /// The recordings of incarnations that have ended.
    ended: Vec<Vec<u8>>,
}

impl Recorded {
    /// Starts the recording of a new incarnation.
    pub(super) fn begin(&mut self, node: usize, config: &Config, recovered: &Recovered) {
        let (recorder, head) = Recorder::begin(config, recovered);
        let before = self.running.insert(node, (recorder, head.to_vec()));
        self.ended.extend(before.map(|(_, file)| file));
    }

    /// Records an input before the node processes it.
    pub(super) fn input(&mut self, node: usize, input: &Input) {
        let (recorder, file) = self.running.get_mut(&node).expect("it began");
        file.extend(recorder.input(input));
    }

    /// Records an effect, or the node's state if it has no more effects and that is due.
    pub(super) fn polled(&mut self, node: usize, core: &Node, effect: Option<&Effect>) {
        let (recorder, file) = self.running.get_mut(&node).expect("it began");
        match effect {
            Some(effect) => recorder.effect(effect),
            None if recorder.state_due() => file.extend(recorder.note(core)),
            None => {}
        }
    }

    /// Returns all recordings, finishing those of the nodes that still run.
    pub(crate) fn finish(mut self, nodes: &PerNode<SimulatedNode>) -> Vec<Vec<u8>> {
        for (node, (recorder, mut file)) in self.running {
            if let Some(core) = &nodes[node].core {
                file.extend(recorder.end(core));
            }
            self.ended.push(file);
        }
        self.ended
    }
}
