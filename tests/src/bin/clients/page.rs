//! Generates docs/reference/clients.md.

use crate::Client;

const HEAD: &str = "\
# Clients

What can read from kingbus, with which settings. `ci/clients` writes this page: it runs each client against
a MySQL source and against a kingbus node that replicates from it. The source is 9.7, except that the replicas
and programs of 8.4, 8.0 and 5.7 have one of their own version. A feature works when the client gets the same
from both: the same rows, and with MySQL's own programs the same text and files.

A client can go on at another node, or at the source, where it stopped: GTIDs, names of binlog files and
positions in them are those of the source.

| client | version | settings | works | does not work |
|---|---|---|---|---|
";

const TAIL: &str = "
Readers that ask the server for the columns of a table, as zongji for JavaScript does, cannot read from
kingbus: it has no tables. Others take the names of columns from the binlog, where the source writes them
with `binlog_row_metadata=FULL`.

## Debezium

kingbus has no tables, so a new connector takes its snapshot at the source. Then move it:

1. Stop the connector.
2. Set `database.hostname`, `database.port`, `database.user` and `database.password` to those of kingbus.
   Leave its name, its offsets and its schema history as they are.
3. Start it. It goes on with the first change that it has not seen.

The same way leads back to the source, or to another node.
";

/// Returns the whole page.
pub fn write(lines: &[String]) -> String {
    let lines = lines.iter().map(|line| format!("{line}\n"));
    HEAD.to_owned() + &lines.collect::<String>() + TAIL
}

/// Formats one row of the table.
pub fn line(client: &Client, works: &[bool]) -> String {
    let with = |wanted: bool| {
        let checks = client.checks.iter().zip(works);
        checks
            .filter(move |(_, works)| **works == wanted)
            .map(|(check, _)| check.name.as_str())
    };
    let never = Some(client.never).filter(|never| !never.is_empty());
    let [works, not] = [
        with(true).collect::<Vec<_>>(),
        with(false).chain(never).collect(),
    ]
    .map(|names| names.join("; "));
    let Client {
        name,
        version,
        settings,
        ..
    } = client;
    format!("| {name} | {version} | {settings} | {works} | {not} |")
}
