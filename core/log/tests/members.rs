//! Tests membership changes: validation, the result of each step, and quorums during a joint
//! configuration.

use kingbus_base::types::{DiskId, NodeId};
use kingbus_base::version::Version;
use kingbus_log::members::{
    MEMBERS_MAX, Member, MemberChange, Members, MembersError, Reconfiguration, Role, VOTERS_MAX,
};

fn member(id: u64, role: Role) -> Member {
    Member {
        id: NodeId(id),
        address: format!("n{id}"),
        role,
        outgoing: false,
        disk: None,
        becomes_voter: false,
        has_moved: false,
    }
}

/// Voters 1, 2 and 3, learner 4.
fn four() -> Members {
    let voters = [3, 1, 2].map(|id| member(id, Role::Voter));
    let mut members = voters.to_vec();
    members.push(member(4, Role::Learner));
    Members::new(members)
}

fn add(id: u64) -> MemberChange {
    let address = format!("n{id}");
    let id = NodeId(id);
    MemberChange::Add { id, address }
}

fn promote(id: u64) -> MemberChange {
    MemberChange::Promote(NodeId(id))
}

fn demote(id: u64) -> MemberChange {
    MemberChange::Demote(NodeId(id))
}

fn remove(id: u64) -> MemberChange {
    MemberChange::Remove(NodeId(id))
}

fn step(members: &Members, changes: &[MemberChange]) -> Members {
    members.change(changes).expect("it is possible").members
}

fn ids(ids: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

#[test]
fn what_cannot_be_is_refused_with_the_reason() {
    let refused = |changes: &[MemberChange]| four().change(changes).expect_err("refused");
    assert_eq!(refused(&[]), MembersError::Nothing);
    assert_eq!(refused(&[promote(9)]), MembersError::Unknown(NodeId(9)));
    assert_eq!(refused(&[remove(9)]), MembersError::Unknown(NodeId(9)));
    assert_eq!(refused(&[add(2)]), MembersError::AlreadyMember(NodeId(2)));
    assert_eq!(refused(&[add(0)]), MembersError::Zero);
    assert_eq!(refused(&[promote(1)]), MembersError::Voter(NodeId(1)));
    assert_eq!(refused(&[demote(4)]), MembersError::Learner(NodeId(4)));
    let twice = [promote(4), remove(4)];
    assert_eq!(refused(&twice), MembersError::DuplicateNodeId(NodeId(4)));
    let all = [remove(1), remove(2), demote(3)];
    assert_eq!(refused(&all), MembersError::NoVoter);
    for address in ["", &"x".repeat(256)] {
        let (id, address) = (NodeId(5), address.to_owned());
        let change = MemberChange::Add {
            id,
            address: address.clone(),
        };
        assert_eq!(refused(&[change]), MembersError::Address(address));
    }
    let (id, address) = (NodeId(5), "n1".to_owned());
    let in_use = refused(&[MemberChange::Add { id, address }]);
    assert_eq!(in_use.to_string(), "n1 is already used by node 1");
    let many: Vec<_> = (5..6 + MEMBERS_MAX as u64).map(add).collect();
    assert_eq!(refused(&many), MembersError::TooMany);
    let running = step(&four(), &[remove(1)]);
    assert_eq!(running.change(&[add(5)]), Err(MembersError::Running));
}

#[test]
fn there_are_never_more_voters_than_can_be() {
    let members = (1..=VOTERS_MAX as u64).map(|id| member(id, Role::Voter));
    let mut members: Vec<_> = members.collect();
    members.push(member(8, Role::Learner));
    let members = Members::new(members);
    assert_eq!(members.change(&[promote(8)]), Err(MembersError::TooMany));
    let swapped = step(&members, &[promote(8), remove(1)]).after_change();
    assert!(swapped.is_voter(NodeId(8)) && swapped.get(NodeId(1)).is_none());
}

#[test]
fn learners_come_and_go_in_one_entry() {
    let five = step(&four(), &[add(5)]);
    assert!(!five.is_joint());
    assert_eq!(five.get(NodeId(5)), Some(&member(5, Role::Learner)));
    assert_eq!(step(&five, &[remove(5)]), four());
}

#[test]
fn voters_change_by_a_joint_configuration() {
    let joint = step(&four(), &[promote(4), remove(1), demote(2)]);
    assert!(joint.is_joint());
    assert!(joint.outgoing().eq(ids([1, 2, 3])));
    assert!(joint.voters().eq(ids([3, 4])));
    assert_eq!(
        joint.get(NodeId(1)).map(|member| member.role),
        Some(Role::Leaving)
    );
    let conf = joint.conf_state();
    assert_eq!(
        (conf.voters, conf.learners, conf.learners_next),
        (vec![3, 4], vec![], vec![2])
    );
    let end = joint.leave().members;
    assert!(!end.is_joint() && end.get(NodeId(1)).is_none());
    assert_eq!(end, joint.after_change());
    assert_eq!(end.get(NodeId(2)), Some(&member(2, Role::Learner)));
}

#[test]
fn quorum_is_one_of_the_voters_and_while_they_change_of_both() {
    let quorum = |members: &Members, nodes: &[u64]| members.is_quorum(&ids(nodes.to_vec()));
    assert!(quorum(&four(), &[1, 3]));
    assert!(!quorum(&four(), &[1, 4]), "a learner counts for nothing");
    let joint = step(&four(), &[promote(4), remove(1), remove(2)]);
    assert!(quorum(&joint, &[1, 3, 4]));
    assert!(!quorum(&joint, &[3, 4]), "only of the new ones");
    assert!(!quorum(&joint, &[1, 2, 3]), "only of the old ones");
}

#[test]
fn a_log_keeps_its_founder_whoever_leaves() {
    let disk = |id: NodeId| DiskId::new(id.0 as u32 + 10);
    let founded = four().with_disks(disk);
    assert_eq!(
        (four().founder(), founded.founder()),
        (None, DiskId::new(11))
    );
    let after = step(&founded, &[remove(1)]).after_change();
    assert_eq!(after.with_disks(disk).founder(), DiskId::new(11));
}

#[test]
fn entries_read_back() {
    let disk = DiskId::new(5);
    let entries = [
        four().found(),
        four().with_disks(|_| disk).found(),
        four().change(&[promote(4), remove(1)]).expect("possible"),
        step(&four(), &[remove(1)]).leave(),
    ];
    for entry in entries {
        let read = Reconfiguration::decode(&entry.encode(), Version(1)).expect("read");
        assert_eq!(
            (read.members, read.change.changes),
            (entry.members, entry.change.changes)
        );
    }
    assert!(Reconfiguration::decode(b"", Version::LAST).is_err());
    assert!(Reconfiguration::decode(b"\x1a\x01\x09", Version::LAST).is_err_and(|e| e.is_later()));
}

fn add_voter(id: u64) -> MemberChange {
    let (id, address) = (NodeId(id), format!("n{id}"));
    MemberChange::AddVoter { id, address }
}

#[test]
fn future_voter_is_a_learner_until_it_is_promoted_or_that_is_called_off() {
    let added = step(&four(), &[add_voter(5)]);
    assert_eq!(added.conf_state(), step(&four(), &[add(5)]).conf_state());
    assert_eq!(added.future_voters().collect::<Vec<_>>(), ids([5]));
    assert_eq!(step(&added, &[demote(5)]), step(&four(), &[add(5)]));
    let promoted = step(&added, &[promote(5)]);
    assert!(promoted.is_voter(NodeId(5)) && promoted.future_voters().next().is_none());
}

#[test]
fn future_voters_keep_their_places_among_the_voters() {
    let seven = (5..9).fold(four(), |members, id| step(&members, &[add_voter(id)]));
    assert_eq!(seven.change(&[add_voter(9)]), Err(MembersError::TooMany));
    assert_eq!(seven.change(&[promote(4)]), Err(MembersError::TooMany));
    assert!(seven.change(&[promote(8)]).is_ok());
}

#[test]
fn only_a_change_with_a_future_voter_needs_the_second_version() {
    let entry = four().change(&[add_voter(5)]).expect("it is possible");
    let read = |supported_version| Reconfiguration::decode(&entry.encode(), supported_version);
    assert_eq!(read(Version(2)), Ok(entry.clone()));
    assert!(read(Version(1)).is_err_and(|error| error.is_later()));
}
