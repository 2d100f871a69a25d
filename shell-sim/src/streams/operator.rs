//! Creates, moves and deletes streams through random nodes, and remembers what was confirmed.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::sealed::Sealed;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_host::NodeChoice;
use kingbus_log::state::catalog::{SourceDefinition, Start};
use kingbus_log::state::streams::{RegistryChange, Stream, StreamChange};
use kingbus_node::io::{AdminInput, Input};

use super::World;
use super::machine::Machine;

/// Few, so that names are used again.
const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Default)]
pub(super) struct Operator {
    /// By token, each with whether it was confirmed.
    requests: BTreeMap<u64, (RegistryChange, bool)>,
}

impl Operator {
    /// Returns the requests for a stream, oldest first, each with whether it was confirmed.
    pub(super) fn requests_for(
        &self,
        stream: StreamId,
    ) -> impl Iterator<Item = (&StreamChange, bool)> {
        self.requests
            .values()
            .filter_map(move |(change, is_confirmed)| match change {
                RegistryChange::Stream(id, _, change) if *id == stream => {
                    Some((change, *is_confirmed))
                }
                _ => None,
            })
    }

    /// Counts the streams whose creation was confirmed.
    pub(super) fn created(&self) -> u64 {
        self.requests
            .values()
            .filter(|request| matches!(request, (RegistryChange::Create(_), true)))
            .count() as u64
    }
}

impl World {
    pub(super) fn operate(&mut self, machines: &mut [Machine]) {
        let count = machines.len() as u64;
        let machine = &mut machines[self.rng.below(count) as usize];
        let Some(view) = machine.host.as_ref().map(|host| host.view()) else {
            return;
        };
        let (name, node) = (*self.rng.pick(&NAMES), NodeId(self.rng.range(1, count)));
        let (copies, mut nodes) = (
            if self.tests_isolation {
                3
            } else {
                *self.rng.pick(&[1, 3, 3, 3, 3, 3, 5])
            },
            BTreeSet::new(),
        );
        // One of several copies may be lost in odd seeds.
        while nodes.len() < copies.max(3 * (self.seed % 2)).min(count) as usize {
            nodes.insert(NodeId(self.rng.range(1, count)));
        }
        let choice = NodeChoice {
            nodes: Some(nodes.into_iter().collect()),
            copies: None,
        };
        let planned = match self.rng.weighted(&[20, 8, 2, 1, 9]) {
            0 => view.plan_create(self.new_stream(name), &choice),
            _ if self.tests_isolation && name != NAMES[0] => return,
            1 => view.plan_move(name, &choice),
            2 => view.plan_change(name, StreamChange::Delete),
            3 if node == NodeId(1) && !self.tests_isolation => view.plan_drain(node, true),
            _ => return,
        };
        if let Ok(change) = planned {
            self.request(machine, change);
        }
    }

    pub(super) fn request(&mut self, machine: &mut Machine, change: RegistryChange) {
        let token = self.operator.requests.len() as u64 + 1;
        self.note(format!(
            "request {token} to node {}: {change:?}",
            machine.id
        ));
        if let RegistryChange::Stream(id, ..) = change {
            self.truth.entry(id).or_default().is_disturbed = true;
        }
        self.operator
            .requests
            .insert(token, (change.clone(), false));
        machine.tell(
            StreamId::DEFAULT,
            Input::Admin(AdminInput::ChangeRegistry {
                token,
                change: Box::new(change),
            }),
        );
    }

    pub(super) fn confirmed(&mut self, token: u64) {
        if let Some((_, is_confirmed)) = self.operator.requests.get_mut(&token) {
            *is_confirmed = true;
            self.note(format!("request {token} is confirmed"));
        }
    }

    fn new_stream(&self, name: &str) -> Stream {
        let source = SourceDefinition {
            host: name.to_owned(),
            port: self.operator.requests.len() as u16,
            user: String::new(),
            password: Sealed(Vec::new()),
            start: Start::Earliest,
            semi_sync: true,
            compression: Default::default(),
            encryption: Default::default(),
        };
        Stream {
            name: name.to_owned(),
            source: Some(Box::new(source)),
            ..Stream::default()
        }
    }
}
