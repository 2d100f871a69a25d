//! Forces a new cluster from one node's data after quorum is permanently lost.
//!
//! While the node is stopped, an entry is appended to its log that makes it the only voter, with a
//! new founder. That entry's record marks it and everything before it as committed. After a crash,
//! the log has either that record or its old membership. The lost nodes still have the old founder,
//! so they stay separate if they come back.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{DiskId, Index, SegmentId};
use kingbus_base::version::Version;
use kingbus_log::members::{Member, Members, Role};
use kingbus_log::state::catalog::Command;
use kingbus_log::{HardState, NewCluster, Recovered, SegmentStart, Writer};
use raft::eraftpb::{Entry, EntryType};

use super::Consensus;
use super::envelope::Envelope;
use crate::config::Config;
use crate::io::DiskEffect;
use crate::members::expected;
use crate::peers::Rejection;

/// The other nodes may keep running and reach later terms. The gap ensures that none of their
/// entries shares a term with one of this node's.
const TERM_GAP: u64 = 1 << 20;

/// Returns the disk effects that make a stopped node the only voter of a new cluster. Each write
/// must be durable before the next effect is executed. `founder` must be random.
pub fn force_new_cluster(
    config: &Config,
    recovered: &Recovered,
    founder: DiskId,
    new: &NewCluster,
) -> Vec<DiskEffect> {
    let applied = &recovered.applied;
    let last = match injected(Bug::RecoveryDropsTail) {
        true => applied.index.0,
        false => applied.index.0 + recovered.metas.len() as u64,
    };
    let hard = HardState {
        term: recovered.hard.term + TERM_GAP,
        vote: config.id.0,
    };
    let entry = |offset: u64, entry_type, data: Vec<u8>| Entry {
        entry_type,
        term: hard.term,
        index: last + offset,
        data: data.into(),
        ..Entry::default()
    };
    let expected_voters = expected::after_recovery(applied);
    // An older log could not store the rest. A pending upgrade stays pending.
    let version = Command::SetClusterVersion(Version::MINIMUM);
    let commands = (1..).zip(
        [&version]
            .into_iter()
            .chain(&new.commands)
            .chain(&expected_voters),
    );
    let mut entries = Vec::from_iter(
        commands.map(|(offset, command)| entry(offset, EntryType::EntryNormal, command.encode())),
    );
    let count = entries.len() as u64 + 1;
    let members = new_members(config, recovered, founder, &new.learners);
    entries.push(entry(
        count,
        EntryType::EntryConfChangeV2,
        members.found().encode(),
    ));
    let layout = config.layout();
    let lens = entries
        .iter()
        .map(|entry| layout.entry_len_max(entry.data.len()));
    let start = SegmentStart {
        hard: recovered.hard,
        commit: applied.index,
        first_index: Index(last + 1),
        entries_len: lens.sum(),
    };
    let mut writer = Writer::new(layout, config.opening, recovered);
    let mut effects = Vec::new();
    if !writer.make_room(start.entries_len, &mut effects) {
        writer.written(writer.last_seq());
    }
    let first = writer.first_segment().max(SegmentId(1));
    writer.begin_segment(start, first, applied.base.as_deref().cloned(), &mut effects);
    let (commands, membership) = entries.split_at(entries.len() - 1);
    writer.append(Some(hard), commands, applied.index, true, &mut effects);
    writer.append(None, membership, Index(last + count), true, &mut effects);
    effects
}

fn new_members(
    config: &Config,
    recovered: &Recovered,
    founder: DiskId,
    learners: &[Member],
) -> Members {
    let before = &recovered.applied.members;
    let own = before.get(config.id).or(config.members.get(config.id));
    let own = Member {
        role: Role::Voter,
        outgoing: false,
        disk: recovered.disk,
        becomes_voter: false,
        ..own.cloned().unwrap_or_else(|| Member::voter(config.id, ""))
    };
    let kept = before
        .founder()
        .filter(|_| injected(Bug::RecoveryKeepsFounder));
    let mut all = [&[own], learners].concat();
    all.sort_by_key(|member| member.id);
    Members::with_founder(kept.or(Some(founder)), all)
}

impl Consensus {
    /// Checks that the leader of a forced cluster has the entries that this node committed in the old one.
    /// Raft takes that for granted, and would acknowledge the leader's entries without comparing them.
    pub(crate) fn check_same_history(&self, envelope: &Envelope) -> Result<(), Rejection> {
        let message = &envelope.message;
        if message.term < self.term().max(TERM_GAP) || !envelope.is_append() {
            return Ok(());
        }
        let log = &self.raft.raft.raft_log;
        let entries = message
            .entries
            .iter()
            .map(|entry| (entry.index, entry.term));
        let conflict = std::iter::once((message.index, message.log_term))
            .chain(entries)
            .take_while(|(index, _)| *index <= log.committed)
            // A purged entry has term 0.
            .find(|(index, term)| {
                log.term(*index)
                    .is_ok_and(|own| own != 0 && *term != 0 && own != *term)
            });
        match conflict {
            None => Ok(()),
            Some((index, _)) => Err(Rejection::Corrupt(format!(
                "this copy has diverged from the recovered cluster: it has committed \
                 a different entry {index}. Its data is unchanged. See \"A survivor has diverged\" in the \
                 disaster recovery guide"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_base::types::NodeId;
    use kingbus_log::state::applied::Applied;

    use super::*;

    #[test]
    fn recovery_of_an_older_cluster_records_the_lost_voters() {
        let records_loss = |count| {
            let voters = (1..=count).map(|id| Member::voter(NodeId(id), format!("kb{id}:7307")));
            let applied = Applied {
                members: Members::new(voters.collect()),
                ..Applied::default()
            };
            expected::after_recovery(&applied).is_some()
        };
        assert!(records_loss(3));
        assert!(!records_loss(1));
    }
}
