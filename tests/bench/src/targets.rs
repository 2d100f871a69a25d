//! Defines the performance targets, most of which are ratios of results from the same run.

use super::labels::label;
use super::results::{Measurement, Results};

/// A performance target and the measured value.
pub(crate) struct Target {
    pub name: String,
    /// The measured value.
    pub is: f64,
    /// The required bound.
    pub wanted: f64,
    /// Whether higher is better.
    pub at_least: bool,
}

impl Target {
    /// Whether the target is met.
    pub(crate) fn met(&self) -> bool {
        match self.at_least {
            true => self.is >= self.wanted,
            false => self.is <= self.wanted,
        }
    }
}

/// Collects the targets for which results exist.
struct Measured<'a> {
    figures: &'a Results,
    targets: Vec<Target>,
}

/// Returns all targets whose results were measured.
pub(crate) fn targets(figures: &Results) -> Vec<Target> {
    let mut all = Measured {
        figures,
        targets: Vec::new(),
    };
    all.drains();
    all.readers();
    all.latencies();
    all.application();
    all.times();
    all.changes();
    all.cdc();
    all.archive();
    all.backups();
    all.growth();
    all.memory();
    all.targets
}

impl Measured<'_> {
    fn median(&self, name: &str) -> Option<f64> {
        self.figures.find(name).map(Measurement::median)
    }

    fn ratio(&self, name: &str, to: &str) -> Option<f64> {
        Some(self.median(name)? / self.median(to)?)
    }

    fn archive(&mut self) {
        for (name, figure, beside, wanted) in [
            (
                "upload / a plain client",
                "archive_upload_mbs",
                "archive_plain_client_mbs",
                0.8,
            ),
            (
                "replica from a bucket / a cold disk",
                "archive_replica_bucket_mbs",
                "archive_replica_cold_disk_mbs",
                0.7,
            ),
            (
                "drain with an archive / without",
                "archiving: drain_mbs",
                "alone: drain_mbs",
                0.97,
            ),
            (
                "latency without an archive / with",
                "alone: latency_200_ms",
                "archiving: latency_200_ms",
                0.97,
            ),
            (
                "kingbus restore / mysqlbinlog | mysql",
                "restore_following_syncing",
                "restore_piped_syncing",
                3.0,
            ),
        ] {
            self.at_least(name, self.ratio(figure, beside), Some(wanted));
        }
    }

    fn growth(&mut self) {
        for (kind, size, job, wanted) in [
            ("files", 10_000, "rotation_node", 1.5),
            ("files", 10_000, "status_node", 1.5),
            ("files", 10_000, "start_node", 2.0),
            ("files", 10_000, "backups_command", 2.0),
            ("tables", 5_000, "ddl_node", 2.0),
            ("tables", 5_000, "snapshot_node", 12.0),
            ("tables", 5_000, "source_node", 12.0),
            ("rows", 20_000, "undo_server", 12.0),
        ] {
            let [small, large] =
                [size, 10 * size].map(|size| format!("growth_{kind}_{size}_{job}_ms"));
            let name = format!("{} / at a tenth", label(&large));
            self.at_most(&name, self.ratio(&large, &small), Some(wanted));
        }
        for (name, wanted) in [
            ("growth_files_100000_node_mib", 150.0),
            ("growth_tables_50000_node_mib", 300.0),
            ("growth_mariadb_50000_undo_server_ms", 120_000.0),
            ("growth_rows_200000_undo_ratio", 4.0),
        ] {
            self.at_most(name, self.median(name), Some(wanted));
        }
    }

    fn backups(&mut self) {
        for (size, speedup) in [("few", 7.0), ("many", 10.0)] {
            let time = |way| format!("copy_{way}_{size}_s");
            let cpu = |way| format!("backup_{way}_{size}_source_cpu_s");
            for (other, wanted) in [("dump", speedup), ("myloader", 4.0)] {
                let name = format!("{} / from a clone", label(&time(other)));
                self.at_least(
                    &name,
                    self.ratio(&time(other), &time("clone")),
                    Some(wanted),
                );
            }
            for (figure, other, text, wanted) in [
                (time("replica"), time("native"), "MySQL's own CLONE", 1.5),
                (cpu("clone"), cpu("piped"), "with mysqldump", 0.4),
            ] {
                let name = format!("{} / {text}", label(&figure));
                self.at_most(&name, self.ratio(&figure, &other), Some(wanted));
            }
            for name in [
                format!("backup_clone_{size}_peak_mib"),
                format!("copy_clone_{size}_peak_mib"),
                format!("backup_node_{size}_growth_mib"),
            ] {
                let peak = self.figures.find(&name).map(Measurement::max);
                self.at_most(&name, peak, Some(200.0));
            }
        }
    }

    fn changes(&mut self) {
        let is = self.ratio("changes_rows_per_cpu_s", "debezium_rows_per_cpu_s");
        self.at_least("rows per CPU-second / Debezium's", is, Some(20.0));
        let is = self.ratio("changes_16_tables_cpu_s_per_gb", "changes_cpu_s_per_gb");
        self.at_most(
            "16 single-table streams / one full stream, CPU",
            is,
            Some(4.0),
        );
        let is = self.ratio("changes_of_nothing_mbs", "changes_plain_dump_mbs");
        self.at_least("a filter that matches nothing / a dump", is, Some(0.5));
        let is = self.median("changes_behind_a_replica_ms");
        self.at_most("change stream delay after a replica, ms", is, Some(1.0));
        let is = self.ratio("fanout_mariadb_16_mbs", "mariadb_fanout_16_mbs");
        self.at_least("16 readers / the same on MariaDB", is, Some(3.0));
        let is = self.median("source_kill_to_commit_s");
        self.at_most("source killed, median, s", is, Some(10.0));
        let is = self.median("switchover_stall_ms");
        self.at_most("switchover write stall, median, ms", is, Some(1_000.0));
    }

    fn cdc(&mut self) {
        for (figure, other, wanted) in [
            ("snapshot_rows_per_s", "mysqldump_rows_per_s", 1.5),
            ("snapshot_rows_per_s", "debezium_snapshot_rows_per_s", 3.0),
            ("sink_rows_per_cpu_s", "sink_debezium_rows_per_cpu_s", 20.0),
            (
                "sink_avro_rows_per_cpu_s",
                "sink_debezium_rows_per_cpu_s",
                20.0,
            ),
            (
                "sink_compatible_rows_per_cpu_s",
                "sink_debezium_rows_per_cpu_s",
                10.0,
            ),
            ("sink_20_ms_rows_per_s", "sink_rows_per_s", 0.7),
            ("sink_exactly_once_rows_per_s", "sink_rows_per_s", 0.8),
            ("undo_mbs", "undo_mysqlbinlog_mbs", 10.0),
        ] {
            self.at_least(
                &format!("{} / {}", label(figure), label(other)),
                self.ratio(figure, other),
                Some(wanted),
            );
        }
        for (name, most) in [
            ("snapshot_added_mib", 100.0),
            ("snapshot_1000_tables_lagging_s", 60.0),
            ("snapshot_live_lag_ms", 1_000.0),
            ("sink_added_mib", 100.0),
            ("sink_latency_ms", 20.0),
            ("sink_repair_rows_sent", 10.0),
            ("sink_repair_added_mib", 100.0),
            ("sink_repair_delay_ms", 1_000.0),
            ("history_ms", 50.0),
            ("row_index_percent", 25.0),
            ("schema_read_s", 10.0),
        ] {
            self.at_most(
                name,
                self.figures.find(name).map(Measurement::max),
                Some(most),
            );
        }
    }

    fn at_least(&mut self, name: &str, is: Option<f64>, wanted: Option<f64>) {
        self.add(name, is, wanted, true);
    }

    fn at_most(&mut self, name: &str, is: Option<f64>, wanted: Option<f64>) {
        self.add(name, is, wanted, false);
    }

    fn add(&mut self, name: &str, is: Option<f64>, wanted: Option<f64>, at_least: bool) {
        if let (Some(is), Some(wanted)) = (is, wanted) {
            let name = match self.figures.find(name) {
                Some(figure) => format!("{}, {}", label(name), figure.unit),
                None => name.to_owned(),
            };
            self.targets.push(Target {
                name,
                is,
                wanted,
                at_least,
            });
        }
    }

    fn drains(&mut self) {
        let disk = self.median("plain_write_fdatasync_1mib");
        let three = self.median("drain_small_3_nodes");
        let wanted = disk.map(|disk| f64::min(0.8 * disk / 3.0, 100.0));
        self.at_least("drain small 3 nodes, MB/s", three, wanted);
        let one = self.ratio("drain_small_1_node", "mysqlbinlog_raw_small");
        self.at_least("drain small 1 node / mysqlbinlog --raw", one, Some(0.8));
        let one = self.ratio("drain_large_1_node", "plain_write_fdatasync_1mib");
        self.at_least("drain large 1 node / plain file", one, Some(0.8));
        for (size, most) in [("small", 6.0), ("large", 3.0)] {
            let cpu = self.median(&format!("drain_{size}_3_nodes_cpu_s_per_gb"));
            self.at_most(&format!("drain {size} 3 nodes, CPU-s/GB"), cpu, Some(most));
            let bytes = self.median(&format!("disk_bytes_per_binlog_byte_{size}"));
            self.at_most(
                &format!("bytes written / binlog, {size}"),
                bytes,
                Some(1.05),
            );
        }
    }

    fn readers(&mut self) {
        let rate = self.ratio("fanout_small_16_mbs", "mysql_fanout_small_16_mbs");
        self.at_least("small events, 16 readers / MySQL", rate, Some(4.0));
        let cpu = self.median("fanout_small_16_cpu_s_per_gb");
        self.at_most("small events, 16 readers, CPU-s/GB", cpu, Some(0.5));
        let rate = self.ratio("fanout_large_16_mbs", "mysql_fanout_large_16_mbs");
        self.at_least("large events, 16 readers / MySQL", rate, Some(1.0));
        let name = "fanout_large_16_cpu_s_per_gb";
        let cpu = self.ratio(name, &format!("mysql_{name}"));
        self.at_most("large events, CPU / MySQL's", cpu, Some(1.0));
        for (size, least) in [("small", 2.0), ("large", 1.0)] {
            let name = format!("fanout_{size}_tls_16_mbs");
            let rate = self.ratio(&name, &format!("mysql_{name}"));
            let name = format!("{size} events over TLS, 16 readers / MySQL");
            self.at_least(&name, rate, Some(least));
        }
        for (size, algorithm) in [
            ("small", "zlib"),
            ("small", "zstd"),
            ("large", "zlib"),
            ("large", "zstd"),
        ] {
            let name = format!("dump_{size}_{algorithm}_mbs");
            let rate = self.ratio(&name, &format!("mysql_{name}"));
            let name = format!("{size} events by {algorithm} / MySQL");
            self.at_least(&name, rate, Some(1.0));
        }
    }

    fn latencies(&mut self) {
        let sync = self.median("fdatasync_4k_p50_ms");
        for (load, at) in [
            ("200", "200/s"),
            ("2000", "2000/s"),
            ("200_backlog", "200/s with a backlog reader"),
            ("2000_backlog", "2000/s with a backlog reader"),
        ] {
            let of = |which: &str, percent: &str| {
                self.median(&format!("latency_{which}_{load}_{percent}_ms"))
            };
            let added = of("3_nodes", "p50").zip(of("direct", "p50"));
            let added = added.map(|(ours, direct)| ours - direct);
            let (p99, bound) = (of("3_nodes", "p99"), of("direct", "p99"));
            let bound = bound.map(|direct| 2.0 * direct + 2.0);
            let name = format!("latency added at {at}, median, ms");
            self.at_most(&name, added, sync.map(|sync| 2.0 * sync + 0.5));
            self.at_most(&format!("latency at {at}, 99 %, ms"), p99, bound);
        }
        let more = self.median("latency_more_200_tls_ms");
        self.at_most("latency added by TLS at 200/s, ms", more, Some(0.1));
        let ratio = self.ratio("semi_sync_kingbus_p50_ms", "semi_sync_mysql_p50_ms");
        self.at_most("semi-sync commit / MySQL replica's", ratio, Some(1.0));
    }

    fn application(&mut self) {
        for (threads, other, wanted) in [
            (16, "default_replica", 0.85),
            (128, "default_replica", 0.95),
            (16, "group", 1.5),
            (128, "group", 1.5),
        ] {
            let rate = |setup| format!("sysbench_local_{setup}_{threads}_tps");
            let name = format!("sysbench, {threads} threads / {}", label(other));
            self.at_least(
                &name,
                self.ratio(&rate("nodes"), &rate(other)),
                Some(wanted),
            );
        }
    }

    fn times(&mut self) {
        let kill = "leader_kill_to_streaming_elsewhere_s";
        self.at_most("leader killed, median, s", self.median(kill), Some(1.0));
        let worst = self.figures.find(kill).map(Measurement::max);
        self.at_most("leader killed, worst, s", worst, Some(1.5));
        for (name, most) in [
            ("leader_move_ms", 200.0),
            ("leader_move_commit_ms", 200.0),
            ("leader_stop_commit_ms", 200.0),
            ("watched_metrics_p99_ms", 20.0),
            ("watched_status_p99_ms", 20.0),
            ("dump_start_1tib_ms", 5.0),
            ("open_clean_1tib_ms", 1_000.0),
            ("open_killed_1tib_ms", 5_000.0),
            ("streams_rss_mib", 500.0),
            ("streams_idle_cpu_percent", 5.0),
            ("streams_start_s", 5.0),
            ("streams_kill_to_commit_s", 3.0),
            ("streams_commit_ratio", 3.0),
            ("streams_busiest_thread_percent", 35.0),
        ] {
            self.at_most(name, self.median(name), Some(most));
        }
        let kept = self.ratio("streams_backlogs_mb_s", "streams_backlogs_alone_mb_s");
        self.at_least(
            "eight backlogs beside a quiet stream / alone",
            kept,
            Some(0.5),
        );
        let elections = self.figures.find("hour_elections").map(Measurement::max);
        self.at_most("elections in an hour of full load", elections, Some(0.0));
        let name = "sim_1000_step_schedules_per_cpu_s";
        self.at_least(name, self.median(name), Some(300.0));
    }

    fn memory(&mut self) {
        for name in [
            "rss_256_readers_mib",
            "rss_huge_event_mib",
            "rss_catch_up_mib",
            "rss_1tib_mib",
            "rss_undo_mib",
        ] {
            let peak = self.figures.find(name).map(Measurement::max);
            self.at_most(name, peak, Some(200.0));
        }
    }
}
