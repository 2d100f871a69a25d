//! Keeps failover working during a rolling upgrade. Cluster version 2 can store only a `Switch`, so
//! the leader holds the intents in memory and stores as much of them as that allows.

use kingbus_base::version::Version;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::failover_state::FailoverChange;
use kingbus_log::state::intents::Intents;
use serde::Serialize;

use crate::state::NodeState;

/// The intents of this leader, as long as they are not in the log.
#[derive(Debug, Default, Serialize)]
pub(super) struct VolatileIntents {
    current: Option<Intents>,
    /// The intents that replace `current` once their switch is committed.
    next: Option<Intents>,
    /// The source that they refer to.
    source: Option<SourceDefinition>,
}

impl VolatileIntents {
    pub(super) fn or_applied<'a>(&'a self, node: &'a NodeState) -> &'a Intents {
        self.current
            .as_ref()
            .unwrap_or(&node.applied.catalog.failover_state.intents)
    }

    /// Returns the command that makes `intents` the current ones, if one is needed.
    pub(super) fn replace(&mut self, node: &NodeState, intents: Box<Intents>) -> Option<Command> {
        if self.current.is_none() {
            return Some(Command::SetIntents(intents));
        }
        self.next = Some(*intents);
        self.synchronize(node)
    }

    /// Returns the command that brings the log in line with these intents, if one is needed.
    pub(super) fn synchronize(&mut self, node: &NodeState) -> Option<Command> {
        let catalog = &node.applied.catalog;
        let switch = catalog.failover_state.switch.as_ref();
        let can_store = node.applied.cluster_version >= Version::THIRD;
        if can_store
            && switch.is_none()
            && self
                .current
                .as_ref()
                .is_none_or(|is| *is == Intents::default())
        {
            *self = VolatileIntents::default();
            return None;
        }
        let source = catalog.source.as_ref().map(SourceDefinition::server);
        let current = self.current.get_or_insert_with(|| {
            self.source.clone_from(&catalog.source);
            let inherited = switch.zip(source.as_ref());
            inherited.map_or_else(Intents::default, |(switch, source)| {
                Intents::from_switch(switch, source)
            })
        });
        let wanted = self.next.as_ref().unwrap_or(current);
        if can_store {
            return Some(Command::SetIntents(Box::new(wanted.clone())));
        }
        let wanted = source.and_then(|source| wanted.to_switch(&source));
        if wanted.as_ref() != switch {
            let change = FailoverChange::Switch(wanted);
            return Some(Command::ChangeFailover {
                by: 0,
                number: 0,
                change,
            });
        }
        if let Some(next) = self.next.take() {
            *current = next;
        }
        None
    }

    /// Returns the command that must directly follow the change to a new source, which erases the
    /// switch. Without it, the next leader would not know to promote that source.
    pub(super) fn after_new_source(&self, source: &SourceDefinition) -> Option<Command> {
        let (mut intents, source) = (self.current.clone()?, source.server());
        intents.source_changed(self.source.as_ref(), Some(&source));
        let change = FailoverChange::Switch(Some(intents.to_switch(&source)?));
        Some(Command::ChangeFailover {
            by: 0,
            number: 0,
            change,
        })
    }

    /// Changes the intents as the command would if they were in the log.
    pub(super) fn command_applied(&mut self, command: &Command) {
        let Some(current) = &mut self.current else {
            return;
        };
        if let Command::SetSource { definition, .. } = command {
            let before = std::mem::replace(&mut self.source, definition.clone());
            current.source_changed(
                before.as_ref(),
                definition.as_ref().map(SourceDefinition::server).as_ref(),
            );
            self.next = None;
        } else if let Command::ChangeFailover {
            change: FailoverChange::Remove(server),
            ..
        } = command
        {
            current.forget(server);
            self.next.iter_mut().for_each(|next| next.forget(server));
        } else if let Command::SetIntents(_) = command {
            *self = VolatileIntents::default();
        }
    }
}
