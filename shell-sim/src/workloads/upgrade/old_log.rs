//! Writes the logs that a cluster of an old version left behind when it was stopped.

use bytes::Bytes;
use kingbus_base::types::{DiskId, Epoch, Index, SegmentId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::{Command, Identity};
use kingbus_log::{HardState, Layout, Recovered, SegmentStart, Writer};
use kingbus_protocol::encryption::Encryption;
use raft::eraftpb::{Entry, EntryType};

use crate::engine::{Env, node_index, shell};
use crate::models::operator;
use crate::models::source::Link;
use crate::oracles::{Verdict, Violation, the_source_is_understood};
use crate::rng::Rng;

const HARD_STATE: HardState = HardState { term: 1, vote: 1 };

/// Gives each founder a prefix of the same log. Some of it is committed, and a node may not know how much.
pub(super) fn write(env: &mut Env<'_>, version: Version) -> Verdict {
    let rng = &mut Rng::new(env.seed, "old log", 0);
    let opening = |node: usize| 1_000 + node as u32;
    let founders = env.schedule.members();
    let members = founders.with_disks(|id| Some(DiskId::of_random(opening(node_index(id)))));
    let mut entries = Vec::new();
    push(&mut entries, EntryType::EntryNormal, Bytes::new());
    let found = members.found().encode();
    push(&mut entries, EntryType::EntryConfChangeV2, found.into());
    let founded = entries.len() as u64;
    for body in bodies(env, version)? {
        push(&mut entries, EntryType::EntryNormal, body);
    }
    let committed = rng.range(founded, entries.len() as u64);
    let quorum = founders.voters().count() / 2 + 1;
    let mut logs = Vec::new();
    for (nth, id) in founders.voters().enumerate() {
        let least = if nth < quorum { committed } else { founded };
        let last = rng.range(least, entries.len() as u64);
        let commit = Index(rng.range(0, last.min(committed)));
        logs.push((node_index(id), &entries[..last as usize], commit));
    }
    for (node, entries, commit) in logs {
        write_log(env, node, opening(node), entries, commit)?;
    }
    env.oracles.was_committed(Index(committed));
    Ok(())
}

fn push(entries: &mut Vec<Entry>, entry_type: EntryType, data: Bytes) {
    entries.push(Entry {
        entry_type,
        term: HARD_STATE.term,
        index: entries.len() as u64 + 1,
        data,
        ..Entry::default()
    });
}

/// Returns the commands with which that version started to replicate, and the source's chunks.
fn bodies(env: &mut Env<'_>, Version(version): Version) -> Result<Vec<Bytes>, Violation> {
    let mut definition = operator::definition(env.settings, env.sources, &mut env.oracles.history);
    definition.encryption = Encryption::v1_default();
    let source = env.sources.primary();
    let facts = source.facts();
    env.oracles.history.may_begin_after(facts.purged.clone());
    let commands = [
        Command::SetSource {
            by: 0,
            number: 0,
            definition: Some(definition),
        },
        Command::Begin {
            purged: facts.purged.clone(),
        },
        Command::Identify(Identity {
            version: facts.version,
            binlog_checksum: facts.binlog_checksum,
            server_uuid: facts.server_uuid,
            variables: Default::default(),
        }),
    ];
    // `SetClusterVersion` in that version's own format, which is no longer written.
    let rise = (version > 1).then(|| vec![2, version, 1, version]);
    let encoded = rise.into_iter().chain(commands.iter().map(Command::encode));
    let mut bodies: Vec<Bytes> = encoded.map(Bytes::from).collect();
    let mut link = Link::new(Epoch(1), source.number);
    link.dump(source, (facts.purged, GtidSet::new()), None);
    loop {
        let pumped = link.pump(source, 8);
        let pumped = pumped.map_err(|failure| the_source_is_understood(failure.text))?;
        let before = bodies.len();
        while let Some((seq, body)) = link.chunk() {
            env.oracles.history.given(&body, 0);
            link.committed(seq);
            bodies.push(body);
        }
        if !pumped.more && bodies.len() == before {
            return Ok(bodies);
        }
    }
}

fn write_log(
    env: &mut Env<'_>,
    node: usize,
    opening: u32,
    entries: &[Entry],
    commit: Index,
) -> Verdict {
    let config = shell::process::config(env, node);
    let layout = Layout {
        cluster: config.cluster,
        segment_bytes: config.segment_bytes,
        long_body_bytes: config.long_body_bytes,
    };
    let lens = entries
        .iter()
        .map(|entry| layout.entry_len_max(entry.data.len()));
    let start = SegmentStart {
        hard: HardState::default(),
        commit: Index(0),
        first_index: Index(1),
        // The two hard states take less than two more entries.
        entries_len: lens.sum::<u64>() + 2 * layout.entry_len_max(64),
    };
    let mut writer = Writer::new(layout, opening, &Recovered::default());
    let mut effects = Vec::new();
    writer.begin_segment(start, SegmentId(1), None, &mut effects);
    writer.append(Some(HARD_STATE), entries, Index(0), true, &mut effects);
    writer.append(Some(HARD_STATE), &[], commit, true, &mut effects);
    for effect in effects {
        shell::disk::execute(env, env.process(node), effect)?;
        let member = &mut env.nodes[node];
        member.process.last_seq = 0;
        member.disk.stop();
        member.disk.sync_all();
        env.oracles.logs.synced(node, u64::MAX);
    }
    Ok(())
}
