//! Plans the membership changes that take several steps, and that an operator can resume by repeating the
//! command.

use kingbus_api::refusal::Refusal;
use kingbus_api::states::MemberRole;
use kingbus_api::status::MemberStatus;

/// Whether a node still has to be added. A member with its ID is an earlier attempt only if it has the same
/// address.
pub fn needs_adding(members: &[MemberStatus], id: u64, address: &str) -> Result<bool, Refusal> {
    match find(members, id) {
        None => Ok(true),
        Some(member) if member.address.eq_ignore_ascii_case(address) => Ok(false),
        Some(member) => Err(Refusal::rejected(format!(
            "Node {id} is already a member at {}. Give the new node an unused ID. If node {id} has moved \
             with its data, run `kingbus members update {id} {address}`.",
            member.address
        ))),
    }
}

/// The remaining steps before the old node is removed.
#[derive(Debug, PartialEq, Eq)]
pub struct Replacement {
    /// Whether the new node must be added as a learner.
    pub adds: bool,
    /// Whether it must be promoted, which happens together with the removal.
    pub promotes: bool,
}

impl Replacement {
    pub fn plan(
        members: &[MemberStatus],
        old: u64,
        new: u64,
        address: &str,
    ) -> Result<Replacement, Refusal> {
        let Some(leaving) = find(members, old) else {
            return Err(Refusal::rejected(format!(
                "node {old} is not a member, so it cannot be replaced"
            )));
        };
        if old == new {
            return Err(Refusal::rejected(format!(
                "Node {old} cannot replace itself. Give the new node an unused cluster.id. If it has the \
                 old node's data, run `kingbus members update {old} {address}` instead."
            )));
        }
        let adds = needs_adding(members, new, address)?;
        let is_voter = |member: &MemberStatus| member.role == MemberRole::Voter;
        let new_votes = find(members, new).is_some_and(is_voter);
        let voters = members.iter().filter(|member| is_voter(member)).count();
        // With an even number, the new voter was added beforehand, and no fault tolerance is lost.
        if is_voter(leaving) && new_votes && voters % 2 == 1 {
            return Err(Refusal::rejected(format!(
                "Node {new} is already a voter, so this would leave only {} voters. Name a new node, or run \
                 `kingbus members remove {old}`.",
                voters - 1
            )));
        }
        let promotes = (is_voter(leaving) || leaving.becomes_voter) && !new_votes;
        Ok(Replacement { adds, promotes })
    }
}

fn find(members: &[MemberStatus], id: u64) -> Option<&MemberStatus> {
    members.iter().find(|member| member.node == id)
}

#[test]
fn replacement_never_costs_fault_tolerance() {
    let member = |(node, role)| MemberStatus {
        node,
        address: format!("n{node}"),
        role: if role == 'v' {
            MemberRole::Voter
        } else {
            MemberRole::Learner
        },
        outgoing: false,
        becomes_voter: false,
        lacks: None,
        supported_version: None,
    };
    let steps = |adds, promotes| Some(Replacement { adds, promotes });
    for (roles, new, address, expected) in [
        ("vvv", 4, "n4", steps(true, true)),
        ("vvl", 4, "n4", steps(true, false)),
        ("vvvl", 4, "n4", steps(false, true)),
        ("vvvv", 4, "n4", steps(false, false)),
        ("vvvl", 4, "other", None),
        ("vvv", 3, "other", None),
        ("vvl", 3, "n3", None),
        ("vvv", 2, "n2", None),
        ("vv", 4, "n4", None),
    ] {
        let members = Vec::from_iter((1..).zip(roles.chars()).map(member));
        let plan = Replacement::plan(&members, 3, new, address);
        assert_eq!(plan.ok(), expected, "{roles}: node {new} at {address}");
    }
}
