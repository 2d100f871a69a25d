//! Injects the faults of machines and of single streams, and ends them.

use kingbus_base::types::StreamId;
use kingbus_log::state::streams::StreamChange;
use kingbus_node::io::{DiskInput, Input};

use super::World;
use super::machine::{Crashed, Machine};

impl World {
    pub(super) fn may_crash_at(&mut self, step: &'static str) -> Result<(), Crashed> {
        if self.tests_isolation
            || !self.has_faults()
            || !self.rng.chance(10_000 * (1 + self.seed % 5))
        {
            return Ok(());
        }
        self.record_fault(step, StreamId::DEFAULT);
        Err(Crashed)
    }

    pub(super) fn inject(&mut self, machines: &mut [Machine]) {
        let machine = &mut machines[self.rng.below(machines.len() as u64) as usize];
        let Some(view) = machine.host.as_ref().map(|host| host.view()) else {
            return;
        };
        let Some((id, stream)) = view.registry().named("a") else {
            return;
        };
        let may_lose_copy = stream.is_in_place()
            && machine.running.contains_key(&id)
            && self
                .truth
                .get(&id)
                .is_some_and(|truth| !truth.has_lost_copy);
        match (self.rng.below(40), self.tests_isolation) {
            (0, false) => {
                machine.isolated_until_ms = self.now_ms + self.rng.range(100, 5_000);
                self.record_fault("partition", id);
            }
            (1..=4, false) if may_lose_copy && self.seed % 2 == 1 => {
                machine.crash(self);
                machine.closed.retain(|copy, _| copy.stream != id);
                self.record_fault("lost directory", id);
                self.truth.entry(id).or_default().has_lost_copy = true;
            }
            (0, true) if may_lose_copy => {
                machine.tell(
                    id,
                    Input::Disk(DiskInput::Corrupt {
                        text: "injected".to_owned(),
                    }),
                );
                self.record_fault("corruption", id);
                self.truth.entry(id).or_default().has_lost_copy = true;
            }
            (1, true) if self.stuck.insert(id) => self.record_fault("stuck disk", id),
            (2, true) if self.cut.insert(id) => self.record_fault("no quorum", id),
            (3, true) => {
                let change = view.plan_change(
                    "a",
                    StreamChange::Set {
                        port: None,
                        quota_bytes: Some(Some(1)),
                    },
                );
                self.request(machine, change.expect("it exists"));
                self.record_fault("quota", id);
            }
            (5, _) if self.now_ms > 7_000 && self.cut.insert(StreamId::DEFAULT) => {
                self.record_fault("registry without quorum", StreamId::DEFAULT)
            }
            _ => {}
        }
    }

    /// Ends the faults, and does what the alerts advise.
    pub(super) fn heal(&mut self, machines: &mut [Machine]) {
        self.cut.clear();
        self.stuck.clear();
        let machine = &mut machines[0];
        let Some(view) = machine
            .host
            .as_ref()
            .map(|host| host.view())
            .filter(|_| self.now_ms.is_multiple_of(4_000))
        else {
            return;
        };
        let remedy = view
            .alerts()
            .into_iter()
            .find_map(|(stream, alert)| match &*alert.name {
                "over-quota" => view
                    .plan_change(
                        stream?,
                        StreamChange::Set {
                            port: None,
                            quota_bytes: Some(None),
                        },
                    )
                    .ok(),
                "disk-damaged" => view
                    .plan_rebuild(stream?, kingbus_base::types::NodeId(alert.node?))
                    .ok(),
                _ => None,
            });
        if let Some(change) = remedy.filter(|_| self.tests_isolation) {
            self.request(machine, change);
        }
    }

    fn record_fault(&mut self, fault: &'static str, id: StreamId) {
        self.truth.entry(id).or_default().is_disturbed = true;
        self.outcome.faults.insert(fault);
        self.note(format!("!! {fault} (stream {id})"));
    }
}
