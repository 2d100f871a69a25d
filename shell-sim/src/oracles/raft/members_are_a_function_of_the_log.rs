//! Checks that cluster membership is determined by the log (Raft, section 6, and Ongaro's
//! dissertation, chapter 4).

use kingbus_api::states::MemberRole;
use kingbus_api::status::Status;
use kingbus_base::types::{DiskId, Index};
use kingbus_base::version::Version;
use kingbus_log::members::{Members, Reconfiguration};

use crate::oracles::Violation;
use crate::oracles::configurations::Configurations;

/// Decodes the members from a membership entry. The founder, which identifies the log, must not
/// change unless an operator chose one of `new_founders`.
pub(crate) fn members_of(
    index: Index,
    body: &[u8],
    before: Option<&Members>,
    new_founders: &[DiskId],
) -> Result<Members, Violation> {
    let Ok(Reconfiguration { members, .. }) = Reconfiguration::decode(body, Version::LAST) else {
        return wrong(format!(
            "entry {index} changes the members and cannot be read"
        ));
    };
    let founder = members.founder();
    let is_chosen = founder.is_some_and(|founder| new_founders.contains(&founder));
    if founder.is_none() || !is_chosen && before.is_some_and(|before| before.founder() != founder) {
        return wrong(format!("entry {index} changes the cluster ID"));
    }
    Ok(members)
}

/// Checks that the members in a node's status match the log at its applied index.
pub(crate) fn members_are_a_function_of_the_log(
    node: usize,
    status: &Status,
    members: &Configurations,
) -> Result<(), Violation> {
    let said: Vec<_> = status
        .members
        .iter()
        .map(|m| (m.node, m.role, m.outgoing, m.becomes_voter))
        .collect();
    let due = members.after(node, status.applied);
    let due: Vec<_> = due
        .iter()
        .map(|m| {
            (
                m.id.0,
                MemberRole::from(m.role),
                m.outgoing,
                m.becomes_voter,
            )
        })
        .collect();
    if said == due {
        return Ok(());
    }
    wrong(format!(
        "node {} reports {said:?} after entry {}, expected {due:?}",
        status.node, status.applied
    ))
}

fn wrong<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new("members_are_a_function_of_the_log", text))
}
