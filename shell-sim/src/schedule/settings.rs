//! Defines the named numeric settings of a schedule: sizes, speeds and rates.

use std::collections::BTreeMap;

use kingbus_base::version::Version;

use super::workload::Setting;

macro_rules! settings {
    ($($(#[$doc:meta])* $name:ident = $default:expr,)*) => {
        /// Sizes, speeds and rates. Rates are in parts per million.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            $($(#[$doc])* pub $name: u64,)*
            /// The workloads' own settings that differ from their defaults.
            pub of_workloads: BTreeMap<&'static str, u64>,
        }

        impl Default for Settings {
            fn default() -> Settings {
                Settings { $($name: $default,)* of_workloads: BTreeMap::new() }
            }
        }

        impl Settings {
            /// Returns every setting with its name.
            pub fn list(&self) -> Vec<(&'static str, u64)> {
                let others = Setting::all().map(|setting| (setting.name, setting.get(self)));
                [$((stringify!($name), self.$name),)*].into_iter().chain(others).collect()
            }

            /// Changes a setting by name. Returns false if there is no such setting.
            pub fn set(&mut self, name: &str, value: u64) -> bool {
                match name {
                    $(stringify!($name) => self.$name = value,)*
                    _ => match Setting::all().find(|setting| setting.name == name) {
                        Some(setting) => setting.set(self, value),
                        None => return false,
                    },
                }
                true
            }
        }
    };
}

settings! {
    /// The number of nodes that start as learners, numbered after the voters.
    learners = 0,
    /// The number of nodes that start outside the cluster, numbered after the learners.
    spares = 0,
    /// The catch-up rate limit for lagging learners, in KiB per second.
    learner_kib_s = 100 << 10,
    /// The number of nodes, counting from the first, that start with the previous binary.
    older = 0,
    /// 1: a node whose disk was wiped rejoins with a new node ID.
    rejoins = 0,
    /// The only node that is near the source, or 0 if all are.
    near = 0,
    /// 1: the operator stops a node as soon as it has been removed or has transferred leadership.
    stops_nodes = 0,
    /// 1: the leader holds a lease on the source.
    lease = 0,
    /// 1: the voters keep spare connections to the source.
    spare_connections = 0,
    /// The share of replies that the operator never gets, and so repeats a request that has succeeded.
    lost_reply_ppm = 0,
    /// 1: nodes serve replicas without a leader.
    serves_alone = 0,

    /// The length of the fault phase, in milliseconds.
    faults_ms = 10_000,
    /// The time allowed for convergence after healing, in milliseconds.
    heal_ms_max = 60_000,
    /// 1: the run continues after convergence, to check that the nodes become idle.
    rests = 0,
    /// 1: there are no faults and at most one slow disk, so nothing may change or stall. With
    /// `link_kib_s`, commits may take the time that their bytes need.
    steady = 0,
    /// 1: source and replica connections carry the full protocol, byte by byte. 0: they carry only
    /// events.
    wire = 0,
    /// Length of a segment file.
    segment_bytes = 256 << 10,
    /// Bodies of at least this size are block-aligned.
    long_body_bytes = 512 << 10,
    /// Bytes of log between two checkpoints of the index.
    checkpoint_bytes = 64 << 10,
    /// Applied entries that a node keeps in memory.
    recent_rows_max = 64,

    /// The minimum message latency between nodes, in microseconds.
    delay_us_min = 100,
    /// The maximum message latency, except for slow messages.
    delay_us_max = 2_000,
    /// The share of messages that take up to 100 times as long.
    slow_ppm = 0,
    /// The probability that a delay is doubled, applied repeatedly.
    tail_ppm = 0,
    /// The share of messages that are lost.
    loss_ppm = 0,
    /// The share of messages that arrive twice.
    duplicate_ppm = 0,
    /// The share of messages that may be reordered.
    reorder_ppm = 0,
    /// Each connection's bandwidth in KiB per second, or 0 for unlimited.
    link_kib_s = 0,
    /// The maximum number of bytes in flight on one link.
    link_bytes_max = 16 << 20,

    /// The maximum clock drift.
    drift_ppm = 0,

    /// The minimum `fdatasync` latency, in microseconds.
    sync_us_min = 100,
    /// The maximum `fdatasync` latency, in microseconds.
    sync_us_max = 3_000,
    /// The maximum latency of an index or log read, in microseconds.
    read_us_max = 1_000,
    /// How many of the most recent bytes written since startup are read from memory.
    hot_bytes = 32 << 20,
    /// The scrub period in seconds, in schedules with corruption or failing reads.
    scrub_s = 6,
    /// 1: an archive has all binlog and can supply repair copies.
    archive = 0,
    /// The upload interval of the nodes' archivers in milliseconds, or 0 for no archiver.
    archiver_ms = 0,
    /// The share of requests in which the archiver's object store fails in each of its ways.
    archive_fault_ppm = 0,
    /// `archive.keep_for` in seconds, or 0 for forever.
    archive_keep_s = 0,
    /// The maximum number of index rows that one read returns.
    read_rows_max = 256,
    /// The share of unsynced writes that survive a crash.
    survive_ppm = 500_000,
    /// The share of crashes in which the first unsynced write is lost and all others survive.
    keep_later_ppm = 0,
    /// The share of index writes after which all earlier ones are durable.
    index_flush_ppm = 50_000,

    /// The minimum number of log bytes to retain, or 0 to retain everything.
    retain_bytes = 0,
    /// Additional log bytes retained for a lagging node or replica.
    retain_slack_bytes = 1 << 40,
    /// The retention period that an operator sets, in seconds. With 0, binlog is kept forever and
    /// nodes get no wall-clock time.
    retain_s = 0,
    /// How much longer a lagging reader or node pins binlog, in seconds.
    grace_s = 2,
    /// The free space that retention maintains, or 0 for no such limit.
    retain_free_bytes = 0,
    /// 1: binlog is retained until it is archived.
    requires_archive = 0,
    /// The node whose wall clock is a year ahead, or 0 for none.
    wrong_clock = 0,

    /// The number of transactions in the source's binlog at the start of the run.
    history = 20,
    /// The store starts after this many of those transactions.
    begin_after = 0,
    /// 1: the store instead starts at the source's current position.
    begin_now = 0,
    /// Mean time between two transactions of the source, in microseconds.
    commit_us = 20_000,
    /// The number of transactions that may wait for an acknowledgement at once. 0 disables
    /// semi-sync.
    clients = 8,
    /// The semi-sync timeout in milliseconds, after which the source replicates asynchronously
    /// until the store has caught up. 0 means no timeout.
    ack_timeout_ms = 0,
    /// 1: AFTER_COMMIT, where a waiting transaction is already executed. 0: AFTER_SYNC.
    after_commit = 0,
    /// The maximum size of an ordinary transaction.
    transaction_bytes_max = 2_000,
    /// 1: all ordinary transactions have that size, so that positions repeat from file to file.
    uniform = 0,
    /// The maximum size of a row event's body in the transaction of a `transaction` fault.
    event_bytes_max = 300_000,
    /// The share of transactions that are larger than a chunk.
    huge_ppm = 0,
    /// The share of transactions without BEGIN (DDL).
    ddl_ppm = 50_000,
    /// The share of rare transaction types: XA, compressed, empty, with unknown events and so on.
    rare_ppm = 0,
    /// The share of transactions with a tagged GTID.
    tagged_ppm = 0,
    /// The share of transactions that commit before one with a lower GTID number.
    overtake_ppm = 0,
    /// The share of transactions before which the binlog file grows to just under the next multiple
    /// of 4 GiB.
    gap_ppm = 0,
    /// The share of transactions after which the source rotates its binlog.
    rotate_ppm = 10_000,
    /// The maximum network latency between source, nodes and replicas, in microseconds.
    client_us_max = 1_000,
    /// The maximum age of the source's answer to a status query when it arrives, in microseconds.
    stale_us_max = 0,

    /// The number of simulated replicas.
    replicas = 2,
    /// 1: replicas also resume by file and position, and request non-blocking dumps.
    varied_dumps = 0,
    /// 1: a consumer reads row changes.
    consumer = 0,
    /// 1: a DBA logs in to nodes, inspects the binlog and changes accounts.
    dba = 0,
    /// 1: an operator exercises all other admin requests, and inputs from closed connections arrive
    /// late.
    admin = 0,
    /// The heartbeat period that replicas request, in milliseconds, or 0 for none.
    heartbeat_ms = 1_000,
    /// The read timeout after which a replica switches to another node, in milliseconds.
    silence_ms_max = 3_000,
    /// Replicas start with a random subset of this many of the source's first transactions, which
    /// leaves GTID gaps.
    replica_holes = 0,
    /// The maximum time that a replica takes to read what it was sent, in microseconds.
    drain_us_max = 1_000,
}

impl Settings {
    /// Returns the highest version supported by the binary that node `number` starts with.
    pub fn initial_version(&self, number: u64) -> Version {
        match number <= self.older {
            true => Version::MINIMUM,
            false => Version::LAST,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_found_by_name() {
        let mut settings = Settings::default();
        assert!(settings.set("clients", 3));
        assert!(!settings.set("customers", 3));
        assert!(settings.list().contains(&("clients", 3)));
    }
}
