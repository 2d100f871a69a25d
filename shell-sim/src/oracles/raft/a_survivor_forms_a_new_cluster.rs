//! Checks recovery from quorum loss (docs/internals/members.md): the surviving node applies its
//! whole log and becomes the only member of a new cluster.

use kingbus_log::Recovered;
use kingbus_log::members::Member;

use crate::oracles::Violation;
use crate::oracles::configurations::{id, text};

/// Compares a node's log before and after `kingbus recover`.
pub fn a_survivor_forms_a_new_cluster(
    node: usize,
    learners: &[Member],
    before: &Recovered,
    after: &Recovered,
) -> Result<(), Violation> {
    let had = before.applied.index.0 + before.metas.len() as u64;
    let kept = after.terms.last().map_or(0, |(first, _)| first.0 - 1);
    let members = &after.applied.members;
    let others = members.iter().filter(|member| member.id != id(node));
    let what = if kept != had || !after.metas.is_empty() {
        format!("keeps {kept} of the {had} entries that it had")
    } else if !members.voters().eq([id(node)]) || !others.eq(learners) {
        format!("continues with the members {}", text(members))
    } else if members.founder() == before.applied.members.founder() {
        "continues with the old cluster ID".to_owned()
    } else {
        return Ok(());
    };
    let text = format!("node {} {what}", id(node));
    Err(Violation::new("a_survivor_forms_a_new_cluster", text))
}
