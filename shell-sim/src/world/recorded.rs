//! Records each node's inputs as `kingbus serve --record` does.

use std::collections::BTreeMap;

use kingbus_log::Recovered;
use kingbus_node::io::{Effect, Input};
use kingbus_node::recording::Recorder;
use kingbus_node::{Config, Node};

use super::World;

/// The recordings of every incarnation of every node.
#[derive(Default)]
pub(super) struct Recorded {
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

    /// Records an effect.
    pub(super) fn effect(&mut self, node: usize, effect: &Effect) {
        let (recorder, _) = self.running.get_mut(&node).expect("it began");
        recorder.effect(effect);
    }

    fn settled(&mut self, number: usize, node: &Node) {
        let (recorder, file) = self.running.get_mut(&number).expect("it began");
        if recorder.state_due() {
            file.extend(recorder.note(node));
        }
    }
}

impl World {
    /// Enables recording on all nodes. Call it before the first step.
    pub fn record(&mut self) {
        self.recorded = Some(Recorded::default());
    }

    /// Records a node's state, if due, once all effects of an input have been emitted.
    pub(super) fn record_state(&mut self, node: usize) {
        if let (Some(recorded), Some(running)) = (&mut self.recorded, &self.hosts[node].node) {
            recorded.settled(node, running);
        }
    }

    /// Returns one recording per incarnation, finishing those of nodes that are still running.
    pub fn into_recordings(mut self) -> Vec<Vec<u8>> {
        let Some(mut recorded) = self.recorded.take() else {
            return Vec::new();
        };
        for (number, (recorder, mut file)) in recorded.running {
            if let Some(node) = &self.hosts[number].node {
                file.extend(recorder.end(node));
            }
            recorded.ended.push(file);
        }
        recorded.ended
    }
}
