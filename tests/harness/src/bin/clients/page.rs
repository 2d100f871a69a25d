//! Generates docs/reference/clients.md.

use crate::Client;

const HEAD: &str = "\
# Clients

`ci/clients` generates this page. It runs each client against a MySQL source and against a node that
replicates from it, and a feature works if the results are the same. MySQL 5.7, 8.0 and 8.4 clients are tested
with a source of their own version, and all others with 9.7.

| client | version | settings | works | does not work |
|---|---|---|---|---|
";

const CDC_TOOLS: &str = "
The libraries get column names from the binlog if the source has `binlog_row_metadata=FULL`.

## Tools that read tables

These need [SQL pass-through](../guides/pass-through.md). The end-to-end tests run Debezium with its initial
snapshot, and zongji, from scratch against a node under write load.

The tools below run with [their default settings](../guides/cdc-tools.md) against a node, beside a control
against the source. **Works** means that each row arrived once, in order, and with the right column names.
**Control fails** means that the tool cannot do this on the server itself. The second table has only the
rows that differ from the first.
";

const TAIL: &str = "
Without GTIDs, canal goes back 60 s whenever its server's address changes.

canal runs as its parser library, with the TSDB in memory, and Flink CDC as a DataStream job on Flink 1.20.
canal's server and adapters, Flink SQL, parallel readers and the tools' TLS options are untested. `ci/soak`
also runs canal through an automatic failover under load.

## Debezium

Point `database.hostname`, `database.port`, `database.user` and `database.password` at kingbus. A new
connector needs the `query` privilege for its snapshot. An existing one keeps its name, offsets and schema
history, and can move to another node or back to the source in the same way.
";

/// The results of one client.
pub(crate) struct Row {
    name: &'static str,
    versions: String,
    settings: &'static str,
    works: String,
    fails: String,
}

/// Returns the whole page.
pub(crate) fn write(rows: Vec<Row>, cdc_tables: &str) -> String {
    HEAD.to_owned() + &table(rows) + CDC_TOOLS + cdc_tables + TAIL
}

/// Formats the rows. Versions of a client that have the same settings and results share a row.
pub(crate) fn table(rows: Vec<Row>) -> String {
    let mut merged: Vec<Row> = Vec::new();
    for row in rows {
        let same = merged.iter_mut().find(|other| {
            (other.name, other.settings, &other.works, &other.fails)
                == (row.name, row.settings, &row.works, &row.fails)
        });
        match same {
            Some(same) => same.versions += &format!(", {}", row.versions),
            None => merged.push(row),
        }
    }
    let line = |row: &Row| {
        let cells = [
            row.name,
            &row.versions,
            row.settings,
            &row.works,
            &row.fails,
        ];
        format!("| {} |\n", cells.join(" | "))
    };
    merged.iter().map(line).collect()
}

/// Sorts a client's checks by their results.
pub(crate) fn row(client: &Client, works: &[bool]) -> Row {
    let with = |wanted: bool| {
        let checks = client.checks.iter().zip(works);
        checks
            .filter(move |(_, works)| **works == wanted)
            .map(|(check, _)| check.name.as_str())
    };
    let never = Some(client.never).filter(|never| !never.is_empty());
    Row {
        name: client.name,
        versions: client.version.clone(),
        settings: client.settings,
        works: with(true).collect::<Vec<_>>().join("; "),
        fails: with(false).chain(never).collect::<Vec<_>>().join("; "),
    }
}
