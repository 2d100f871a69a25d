//! Compares `--format maxwell` with the output of the real Maxwell.

use std::collections::BTreeSet;

use kingbus_harness::cdc::lines;
use kingbus_harness::cdc_tools::{self, Job, Start, Tool};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use serde_json::Value;

use super::types::all_types;

/// Maxwell 1.22 cannot parse the table maps of `binlog_row_metadata=FULL`.
const FLAGS: &[&str] = &["--sql-mode=", "--default-time-zone=+00:00"];

/// docs/reference/change-formats.md summarizes these.
const DIFFERENCES: &str = include_str!("maxwell.txt");

#[test]
fn slow_format_differs_from_maxwell_only_as_documented() {
    let scratch = Scratch::new("maxwell");
    let source = Server::start_version(&scratch, "source", Version::V8_0, FLAGS);
    cdc_tools::create_account(&source);
    let types = all_types(Version::V8_0);
    let columns = types
        .iter()
        .enumerate()
        .map(|(at, (kind, _))| format!(", c{at} {kind}"));
    source.run(&[
        "CREATE DATABASE shop CHARSET utf8mb4",
        &format!(
            "CREATE TABLE shop.types (id INT PRIMARY KEY{})",
            columns.collect::<String>()
        ),
        "CREATE TABLE shop.items (id INT PRIMARY KEY)",
    ]);
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    let node = &cluster.nodes[0];
    cdc_tools::enable_pass_through(node);
    let mut maxwell = Job::new(&scratch, Tool::Maxwell, Start::Gtid(String::new()), &source);
    // It cannot decode its own tables in this server's binlog, because it does not know `utf8mb3`.
    let store = Server::start_version(&scratch, "store", Version::V8_0, &[]);
    cdc_tools::create_account(&store);
    maxwell.store_port = store.port();
    maxwell.options = &[
        "--output_gtid_position=true",
        "--output_server_id=true",
        "--output_primary_keys=true",
        "--output_primary_key_columns=true",
    ];
    maxwell.spawn();
    maxwell.wait_streaming();

    let assign = |row: usize| {
        let values = types
            .iter()
            .enumerate()
            .map(|(at, (_, values))| format!(", c{at} = {}", values[row]));
        format!("id = {row}{}", values.collect::<String>())
    };
    source.run(&[
        &format!("INSERT INTO shop.types SET {}", assign(0)),
        "BEGIN",
        &format!("UPDATE shop.types SET {}", assign(1)),
        &format!("UPDATE shop.types SET {}", assign(2)),
        "DELETE FROM shop.types",
        "COMMIT",
        "INSERT INTO shop.items VALUES (1), (2)",
    ]);
    wait_output(&mut maxwell, r#""data":{"id":2}"#);
    maxwell.bootstrap(&store);
    let theirs = wait_output(&mut maxwell, "bootstrap-complete");
    let changes = |options: &str| {
        let line = format!("changes --format maxwell --keys {options}");
        node.succeeds(&line.split(' ').collect::<Vec<_>>())
    };
    drop(maxwell);
    cluster.wait_executed(&source.executed());
    let ours = changes("--tables shop.* --after earliest --until latest")
        + &changes("--tables shop.items --snapshot --until latest");

    let kinds: Vec<&str> = types.iter().map(|(kind, _)| *kind).collect();
    let found: String = differences(&ours, &theirs, &kinds).into_iter().collect();
    assert!(found == DIFFERENCES, "maxwell.txt should be:\n{found}");
}

fn wait_output(maxwell: &mut Job, part: &str) -> String {
    wait::until(&format!("Maxwell writes {part}"), || {
        assert!(maxwell.is_running(), "Maxwell has exited");
        Some(maxwell.output()).filter(|output| output.contains(part))
    })
}

fn differences(ours: &str, theirs: &str, kinds: &[&str]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut ours = lines(&quote_numbers(ours)).into_iter().peekable();
    for theirs in lines(&quote_numbers(theirs))
        .iter()
        .filter(|line| line["database"] == "shop")
    {
        let Some(ours) = ours.next_if(|line| line["type"] == theirs["type"]) else {
            found.insert(format!("line {}: only Maxwell\n", theirs["type"]));
            continue;
        };
        let line = if ours["type"] == "bootstrap-insert" {
            "snapshot"
        } else {
            "change"
        };
        for field in differing(&ours, theirs) {
            let difference = match (field.as_str(), ours.get(field), theirs.get(field)) {
                (_, None, _) => "only Maxwell",
                (_, _, None) => "only kingbus",
                // The time of the read.
                ("ts", ..) if line == "snapshot" => continue,
                // kingbus has the time of the commit, and Maxwell that of the statement.
                ("ts", Some(ours), Some(theirs)) if is_shortly_after(ours, theirs) => continue,
                ("data" | "old", Some(ours), Some(theirs)) => {
                    found.extend(differing(ours, theirs).map(|column| {
                        let kind = kinds[column[1..].parse::<usize>().expect("a numbered column")];
                        let [ours, theirs] = [ours, theirs].map(|row| spelling(row.get(column)));
                        format!("value {kind}: kingbus {ours}, Maxwell {theirs}\n")
                    }));
                    continue;
                }
                _ => "differs",
            };
            found.insert(format!("{line} field {field}: {difference}\n"));
        }
    }
    assert_eq!(ours.next(), None, "Maxwell has no such line");
    found
}

fn is_shortly_after(later: &Value, earlier: &Value) -> bool {
    let seconds = |time| spelling(Some(time)).parse::<i64>().expect("seconds");
    (0..=wait::timeout().as_secs() as i64).contains(&(seconds(later) - seconds(earlier)))
}

fn differing<'a>(ours: &'a Value, theirs: &'a Value) -> impl Iterator<Item = &'a String> {
    [ours, theirs]
        .into_iter()
        .flat_map(|value| value.as_object().expect("an object").keys())
        .filter(|key| ours.get(key) != theirs.get(key))
}

/// Turns each number into a string like `"<1.50>"`, so that parsing keeps its digits.
fn quote_numbers(json: &str) -> String {
    let mut quoted = String::new();
    let mut in_string = false;
    let mut characters = json.chars().peekable();
    while let Some(character) = characters.next() {
        if !in_string && (character == '-' || character.is_ascii_digit()) {
            let rest =
                std::iter::from_fn(|| characters.next_if(|next| "0123456789.eE+-".contains(*next)));
            quoted += &format!("\"<{character}{}>\"", rest.collect::<String>());
            continue;
        }
        quoted.push(character);
        match character {
            '"' => in_string = !in_string,
            '\\' => quoted.extend(characters.next()),
            _ => {}
        }
    }
    quoted
}

fn spelling(value: Option<&Value>) -> String {
    value.map_or("absent".to_owned(), |value| {
        value.to_string().replace("\"<", "").replace(">\"", "")
    })
}
