//! Checks what keeps a late statement harmless: a deposed leader grants no permit, and the result of
//! an earlier task cannot be mistaken for that of a later one.

use super::World;

const ORACLE: &str = "tasks_are_current";

impl World {
    pub(in crate::failover) fn judge_task(&mut self, node: usize, number: u64, is_new: bool) {
        if !is_new {
            self.fail(
                ORACLE,
                format!("node {} runs two tasks with the number {number}", node + 1),
            );
        }
    }

    /// `latest_term` is the latest term that had a leader when the task asked for its permit.
    pub(in crate::failover) fn judge_permit(
        &mut self,
        node: usize,
        leads: Option<u64>,
        latest_term: u64,
    ) {
        if leads < Some(latest_term) {
            self.fail(
                ORACLE,
                format!(
                    "node {} grants a permit after the election of term {latest_term}",
                    node + 1
                ),
            );
        }
    }
}
