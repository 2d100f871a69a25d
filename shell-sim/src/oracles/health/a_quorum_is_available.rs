//! Checks availability during faults: a healthy, connected quorum elects a leader, and each of its
//! nodes that has the log serves replicas (docs/internals/raft.md).

use crate::oracles::{Violation, number};

/// Allows for several elections with split votes, on clocks that may run slow.
const OUTAGE_US_MAX: u64 = 9_000_000;

/// A period during which the same quorum was healthy.
#[derive(Debug, Default)]
pub struct QuorumAvailability {
    /// The healthy nodes, each with its incarnation.
    nodes: Vec<(usize, u64)>,
    /// When one of them was last leader, or when the period started.
    led_us: u64,
    /// When each of them last served or had a valid reason not to.
    served_us: Vec<u64>,
}

impl QuorumAvailability {
    /// Checks the nodes that are healthy now. `nodes` is empty if they are not a quorum.
    pub fn watch(
        &mut self,
        now_us: u64,
        nodes: Vec<(usize, u64)>,
        leads: impl Fn(usize) -> bool,
        refuses: impl Fn(usize) -> bool,
    ) -> Result<(), Violation> {
        if nodes != self.nodes || nodes.is_empty() {
            *self = QuorumAvailability {
                served_us: vec![now_us; nodes.len()],
                nodes,
                led_us: now_us,
            };
        }
        let wrong = |text| Err(Violation::new("a_quorum_is_available", text));
        if self.nodes.iter().any(|(node, _)| leads(*node)) {
            self.led_us = now_us;
        } else if self.led_us + OUTAGE_US_MAX < now_us {
            return wrong(format!("no leader since {} ms", self.led_us / 1_000));
        }
        for ((node, _), served_us) in self.nodes.iter().zip(&mut self.served_us) {
            if !refuses(*node) {
                *served_us = now_us;
            } else if *served_us + OUTAGE_US_MAX < now_us {
                return wrong(format!(
                    "node {} has not been serving since {} ms",
                    number(*node),
                    *served_us / 1_000
                ));
            }
        }
        Ok(())
    }
}
