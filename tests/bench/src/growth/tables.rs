//! Benchmarks an installation with many tenants, and the undo of many rows.

use std::fs;

use kingbus_harness::cdc::{create_accounts, set_query_server};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::prelude::Queryable;

use super::files::wait_archived;
use super::{Arguments, Installation, Results, sizes};

const TENANT_TABLES: u64 = 50;

/// MySQL 5.7 logs no column names, and opens every table in a search for foreign keys.
pub(crate) fn tenants(arguments: &Arguments, figures: &mut Results) {
    for tables in sizes(arguments, 5_000) {
        let scratch = Scratch::new("growth-tables");
        let mut wide = install(&scratch, Version::V5_7, format!("tables_{tables}"), figures);
        let tenants = tables / TENANT_TABLES;
        add_tenants(&wide, tenants);
        wide.measure_command("snapshot", 1, &["schema", "snapshot"]);
        measure_ddl(&mut wide);
        let mut file = 0;
        wide.measure("rotation", 20, |wide| {
            wide.source.run(&["FLUSH BINARY LOGS"]);
            file += 1;
            wait_archived(&scratch.path().join("archive"), file);
        });
        wide.measure_command("history", 5, &["history", "tenant_0.work_1", "1"]);
        wide.measure_command("schema", 5, &["schema", "show"]);
        wide.measure_command("top", 5, &["top", "--since=earliest"]);
        wide.measure("doctor", 1, |wide| {
            drop(wide.cluster.nodes[0].command(&["doctor"], None))
        });
        create_accounts(&wide.source);
        set_query_server(&wide.cluster.nodes[0], &["--source"]);
        let one_table = [
            "changes",
            "--snapshot",
            "--tables=tenant_0.orders",
            "--until=latest",
        ];
        wide.measure_command("table_snapshot", 5, &one_table);
        measure_tenants_undo(&mut wide, tenants);

        // The same data under another UUID is what a promoted replica has.
        wide.source.stop();
        fs::remove_file(wide.source.directory().join("data/auto.cnf")).expect("removed");
        wide.source.resume();
        wide.measure("source", 1, |wide| {
            wide.cluster.follow(wide.source.port(), "earliest");
            let node = &wide.cluster.nodes[0];
            let reads = || node.log().matches("Read table definitions").count();
            let before = reads();
            wait::until("the tables are read again", || {
                (reads() > before).then_some(())
            });
            node.wait_output(&["status"], "unknown: 0");
        });
        wide.measure_node_memory();
    }
}

/// MariaDB takes even longer to search for foreign keys.
pub(crate) fn mariadb_tenants(arguments: &Arguments, figures: &mut Results) {
    for tables in sizes(arguments, 5_000) {
        let scratch = Scratch::new("growth-mariadb");
        let name = format!("mariadb_{tables}");
        let mut wide = install(&scratch, Version::Maria11_8, name, figures);
        wide.source.run(&["INSTALL SONAME 'ha_blackhole'"]);
        add_tenants(&wide, tables / TENANT_TABLES);
        wide.measure_command("snapshot", 1, &["schema", "snapshot"]);
        measure_tenants_undo(&mut wide, tables / TENANT_TABLES);
    }
}

pub(crate) fn rows(arguments: &Arguments, figures: &mut Results) {
    for rows in sizes(arguments, 20_000) {
        let scratch = Scratch::new("growth-rows");
        let mut long = install(&scratch, Version::V8_4, format!("rows_{rows}"), figures);
        long.source.run(&[
            "CREATE DATABASE d",
            "CREATE TABLE d.t (id BIGINT PRIMARY KEY, name VARCHAR(40), price DECIMAL(9, 2), at DATETIME)",
            "SET cte_max_recursion_depth = 1000000",
            &format!(
                "INSERT INTO d.t WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < \
                 {rows}) SELECT 3 * n, MD5(n), n / 7, NOW() FROM s"
            ),
        ]);
        let ratio = measure_undo(&mut long, "UPDATE d.t SET price = price * 2");
        figures.add(&format!("growth_rows_{rows}_undo_ratio"), "x", ratio);
    }
}

fn install<'a>(
    scratch: &'a Scratch,
    version: Version,
    name: String,
    figures: &'a mut Results,
) -> Installation<'a> {
    let flags = [
        "--innodb-file-per-table=0",
        "--loose-sync-frm=0",
        "--innodb-buffer-pool-size=256M",
    ];
    let source = Versions::all(version).start_source(scratch, &flags);
    source.run(&["GRANT REFERENCES ON *.* TO repl"]);
    let mut cluster = Cluster::prepare(scratch, 1, false);
    let directory = scratch.directory("archive");
    cluster.nodes[0].archive(&format!("url = \"{}\"\n", directory.display()));
    cluster.bootstrap();
    cluster.follow(source.port(), "earliest");
    cluster.nodes[0].wait_output(&["status"], "unknown: 0");
    Installation {
        scratch,
        cluster,
        source,
        name,
        figures,
    }
}

fn add_tenants(wide: &Installation<'_>, tenants: u64) {
    let mut session = wide.source.connect();
    session.query_drop("SET sql_log_bin = 0").expect("set");
    for tenant in 0..tenants {
        session.query_drop(tenant_ddl(tenant)).expect("created");
    }
}

/// The tables have 20 columns on average. All but one are `BLACKHOLE` tables, which are quick to create.
fn tenant_ddl(tenant: u64) -> String {
    let mut sql = format!(
        "CREATE DATABASE tenant_{tenant}; USE tenant_{tenant}; \
         CREATE TABLE orders (id INT PRIMARY KEY, state INT); INSERT INTO orders VALUES (1, 1)"
    );
    for table in 1..TENANT_TABLES {
        let columns =
            (0..table * 4 / 5).map(|column| format!(", field_{table}_{column} VARCHAR(20)"));
        let columns = String::from_iter(columns);
        sql += &format!("; CREATE TABLE t{table} (id INT PRIMARY KEY{columns}) ENGINE = BLACKHOLE");
    }
    sql
}

/// Each statement is followed by a row that an open stream has to name.
fn measure_ddl(wide: &mut Installation<'_>) {
    let output = wide.scratch.path().join("changes");
    let mut stream = wide.cluster.nodes[0].spawn(&["changes", "--after=earliest"], &output);
    let mut nth = 0;
    wide.measure("ddl", 50, |wide| {
        nth += 1;
        wide.source.run(&[
            &format!("CREATE TABLE tenant_0.work_{nth} (column_{nth} INT PRIMARY KEY)"),
            &format!("INSERT INTO tenant_0.work_{nth} VALUES (1)"),
        ]);
        let row = format!("\"column_{nth}\":1");
        wait::until("the row is named", || {
            fs::read_to_string(&output).ok()?.find(&row)
        });
    });
    stream.kill();
}

fn measure_tenants_undo(wide: &mut Installation<'_>, tenants: u64) {
    let updates =
        (0..tenants).map(|tenant| format!("UPDATE tenant_{tenant}.orders SET state = 2;"));
    measure_undo(
        wide,
        &format!("BEGIN; {} COMMIT", String::from_iter(updates)),
    );
}

/// Returns the server's CPU time for the undo, as a multiple of that for the mistake.
fn measure_undo(installation: &mut Installation<'_>, mistake: &str) -> f64 {
    let cpu = installation.measure("mistake", 1, |this| {
        this.source.run(&[mistake]);
        this.catch_up();
    });
    let node = &installation.cluster.nodes[0];
    let scn = format!("scn:{}", node.status().expect("a status")["scn"]);
    let host = format!("--host=127.0.0.1:{}", installation.source.port());
    let state = format!(
        "--state-file={}/undo",
        installation.scratch.path().display()
    );
    let arguments = [
        "undo",
        &scn,
        "--apply",
        "--yes",
        "--user=root",
        &host,
        &state,
    ];
    let undo_cpu = installation.measure_command("undo", 1, &arguments);
    undo_cpu.div_duration_f64(cpu)
}
