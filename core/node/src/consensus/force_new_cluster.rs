//! Forces a new single-node cluster from one node's data after quorum is permanently lost.
//!
//! While the node is stopped, an entry is appended to its log that makes it the only member, with a
//! new founder. That entry's record marks it and everything before it as committed. After a crash,
//! the log has either that record or its old membership. The lost nodes still have the old founder,
//! so they stay separate if they come back.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{DiskId, Index, SegmentId};
use kingbus_base::version::Version;
use kingbus_log::members::{Member, Members, Role};
use kingbus_log::state::catalog::Command;
use kingbus_log::{HardState, Recovered, SegmentStart, Writer};
use raft::eraftpb::{Entry, EntryType};

use crate::config::Config;
use crate::io::DiskEffect;

/// The other nodes may keep running and reach later terms. The gap ensures that none of their
/// entries shares a term with one of this node's.
const TERM_GAP: u64 = 1 << 20;

/// Returns the disk effects that make a stopped node the only member of a new cluster. Each write
/// must be durable before the next effect is executed. `founder` must be random.
pub fn force_new_cluster(
    config: &Config,
    recovered: &Recovered,
    founder: DiskId,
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
    // The first cluster version cannot store previous founders.
    let version = Command::SetClusterVersion(Version::SECOND).encode();
    let members = only_member(config, recovered, founder).found().encode();
    let entries = [
        entry(1, EntryType::EntryNormal, version),
        entry(2, EntryType::EntryConfChangeV2, members),
    ];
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
    writer.append(Some(hard), &entries[..1], applied.index, true, &mut effects);
    writer.append(None, &entries[1..], Index(last + 2), true, &mut effects);
    effects
}

fn only_member(config: &Config, recovered: &Recovered, founder: DiskId) -> Members {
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
    Members::with_founder(kept.or(Some(founder)), vec![own])
}
