//! Predicts which binlog files a purge or new retention limits would delete, and who still needs them.

use kingbus_binlog::gtid::GtidSet;

use crate::retention::Limits;
use crate::status::Status;

/// A stored binlog file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredFile {
    pub name: String,
    pub bytes: u64,
    pub gtids: GtidSet,
    /// Commit time of its last transaction, in Unix microseconds.
    pub last_commit_us: Option<u64>,
}

/// Returns how many of the oldest files exceed the limits at `unix_s`. The newest file is never
/// deleted.
///
/// The leader may delete fewer: it measures a file's age from when it was closed, which is after its
/// last commit, and waits until a purge frees a whole segment.
pub fn expired(files: &[StoredFile], limits: &Limits, status: &Status, unix_s: u64) -> usize {
    let closed = &files[..files.len().saturating_sub(1)];
    let reports = || status.nodes.iter().filter_map(|node| node.report.as_ref());
    // The limits count bytes of the Raft log, which also has record headers and transaction tables.
    let binlog_bytes: u128 = files.iter().map(|file| u128::from(file.bytes)).sum();
    let own = status.nodes.iter().find(|node| node.node == status.node);
    let log_bytes = own.and_then(|node| Some(u128::from(node.report.as_ref()?.kept_bytes)));
    let log_bytes = log_bytes.unwrap_or(0).max(binlog_bytes);
    let free = reports().filter_map(|report| report.free_bytes).min();
    let shortfall = limits
        .free_bytes
        .zip(free)
        .map_or(0, |(wanted, free)| wanted.saturating_sub(free));

    let (mut freed, mut last_commit_us) = (0, None);
    let is_expired = |file: &&StoredFile| {
        let lacks_space = freed < u128::from(shortfall);
        freed += u128::from(file.bytes) * log_bytes / binlog_bytes.max(1);
        last_commit_us = file.last_commit_us.or(last_commit_us);
        let age = unix_s.saturating_sub(last_commit_us.unwrap_or(0) / 1_000_000);
        lacks_space
            || limits
                .bytes
                .is_some_and(|bytes| log_bytes - freed >= u128::from(bytes))
            || limits.seconds.is_some_and(|seconds| age >= seconds)
    };
    let count = closed.iter().take_while(is_expired).count();
    // Files without transactions have no age of their own, and go only together with a later file.
    match closed[..count].iter().any(|file| !file.gtids.is_empty()) {
        true => count,
        false => 0,
    }
}

/// Names the replicas and the consumers that have not read all of the `oldest` files.
pub fn readers_of(oldest: &[StoredFile], status: &Status) -> Vec<String> {
    let mut readers = Vec::new();
    for node in &status.nodes {
        for replica in node.report.iter().flat_map(|report| &report.replicas) {
            let reads = |file: &StoredFile| match (&replica.lacks, &replica.sent) {
                (Some(missing), _) => missing.intersects(&file.gtids),
                (None, Some(sent)) => sent.file == file.name,
                (None, None) => false,
            };
            if oldest.iter().any(reads) {
                readers.push(format!("replica {} on node {}", replica.client, node.node));
            }
        }
    }
    let number = |name: &str| name.rsplit('.').next()?.parse::<u64>().ok();
    for replica in &status.disconnected_replicas {
        let pinned = replica.pinned_file.as_deref().and_then(number);
        if oldest.iter().any(|file| pinned <= number(&file.name)) {
            readers.push(format!("disconnected replica {}", replica.client));
        }
    }
    let counts = oldest.iter().map(|file| file.gtids.count());
    let last = counts.fold(
        status.first_scn.number().saturating_sub(1),
        u64::saturating_add,
    );
    let lagging = status
        .consumers
        .iter()
        .filter(|consumer| consumer.scn.number() < last);
    readers.extend(lagging.map(|consumer| format!("consumer {}", consumer.name)));
    readers
}
