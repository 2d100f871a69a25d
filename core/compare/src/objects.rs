//! Compares triggers, routines, views and events. An event's status is left out, because replication
//! disables it on a replica.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_cdc::snapshot::reader::Query;
use kingbus_rows::sql;
use kingbus_schema::{Name, Selection, Statement, is_system_database};

use crate::error::{Error, Scope};
use crate::report::{DatabaseResult, Difference, Verdict};
use crate::servers::Servers;
use crate::world::Side;

/// Each row has the kind, the database, the name, the table that it belongs to, the body, and attributes.
const QUERIES: [&str; 4] = [
    "SELECT 'trigger', TRIGGER_SCHEMA, TRIGGER_NAME, EVENT_OBJECT_TABLE, ACTION_STATEMENT, \
     EVENT_OBJECT_TABLE, ACTION_TIMING, EVENT_MANIPULATION, ACTION_ORDER FROM information_schema.TRIGGERS",
    "SELECT 'view', TABLE_SCHEMA, TABLE_NAME, TABLE_NAME, VIEW_DEFINITION, CHECK_OPTION, SECURITY_TYPE \
     FROM information_schema.VIEWS",
    "SELECT LOWER(ROUTINE_TYPE), ROUTINE_SCHEMA, ROUTINE_NAME, '', ROUTINE_DEFINITION, SECURITY_TYPE, \
     DATA_TYPE, (SELECT GROUP_CONCAT(CONCAT_WS(' ', PARAMETER_MODE, PARAMETER_NAME, DATA_TYPE) ORDER BY \
     ORDINAL_POSITION) FROM information_schema.PARAMETERS p WHERE p.SPECIFIC_SCHEMA = r.ROUTINE_SCHEMA AND \
     p.SPECIFIC_NAME = r.SPECIFIC_NAME AND p.ROUTINE_TYPE = r.ROUTINE_TYPE) \
     FROM information_schema.ROUTINES r WHERE ROUTINE_SCHEMA <> 'sys'",
    "SELECT 'event', EVENT_SCHEMA, EVENT_NAME, '', EVENT_DEFINITION, EVENT_TYPE, INTERVAL_VALUE, \
     INTERVAL_FIELD FROM information_schema.EVENTS",
];

/// The definitions of each database's objects, by their kind and name.
type Objects = BTreeMap<String, BTreeMap<String, String>>;

/// Returns a result for each database that has selected `tables` or objects.
pub(crate) fn compare(
    servers: &mut Servers<'_>,
    selection: &Selection,
    tables: &BTreeSet<Name>,
) -> Result<Vec<DatabaseResult>, Error> {
    let mut retry = servers.retry();
    loop {
        match attempt(servers, selection, tables) {
            Err(error)
                if matches!(error.scope(), Scope::Attempt | Scope::Connection)
                    && retry.pause(servers) => {}
            result => return result,
        }
    }
}

fn attempt(
    servers: &mut Servers<'_>,
    selection: &Selection,
    tables: &BTreeSet<Name>,
) -> Result<Vec<DatabaseResult>, Error> {
    let mut grants = Vec::new();
    let mut series = BTreeSet::new();
    for side in Side::BOTH {
        grants.push((side, servers.rows(side, &Query::Grants.sql())?.concat()));
        let version = servers.rows(side, "SELECT VERSION()")?.concat().concat();
        series.insert(Vec::from_iter(
            version.split('.').take(2).map(str::to_owned),
        ));
    }
    // The server prints a view in its own words, which change between release series.
    let has_view_texts = series.len() == 1;
    let reads =
        servers.read_both(|servers, side| read(servers, side, selection, has_view_texts))?;
    let mut databases = BTreeSet::from_iter(tables.iter().map(|(database, _)| database));
    databases.extend(reads.after.keys().chain(reads.replica.keys()));
    let none = BTreeMap::new();
    let mut results = Vec::new();
    for database in databases {
        let is_whole = selection.includes_database(database);
        let own = Vec::from_iter(tables.iter().filter(|name| name.0 == *database));
        let denied = grants.iter().find_map(|(side, grants)| {
            let privileges =
                missing_privileges(grants, database, Some(&own[..]).filter(|_| !is_whole))?;
            Some(format!("the account needs {privileges} on {side}"))
        });
        let [before, replica, after] = [&reads.before, &reads.replica, &reads.after]
            .map(|all| all.get(database).unwrap_or(&none));
        let verdict = match denied {
            Some(reason) => Verdict::NotChecked(reason),
            None if replica == before || replica == after => Verdict::Equal,
            None if before != after || servers.has_op(&reads.bracket, "", "ddl")? => {
                return Err(Error::Outdated);
            }
            None => Verdict::Different(Difference::Objects(differences(after, replica))),
        };
        results.push(DatabaseResult {
            name: database.clone(),
            is_whole,
            verdict,
        });
    }
    Ok(results)
}

fn read(
    servers: &mut Servers<'_>,
    side: Side,
    selection: &Selection,
    has_view_texts: bool,
) -> Result<Objects, Error> {
    let mut objects = Objects::new();
    for query in QUERIES {
        for row in servers.rows(side, query)? {
            let [kind, database, name, table, body, attributes @ ..] = &row[..] else {
                continue;
            };
            let is_selected = if table.is_empty() {
                selection.includes_database(database)
            } else {
                selection.wants(database, table)
            };
            if is_system_database(database) || !is_selected {
                continue;
            }
            // A client that loads a dump may remove the comments.
            let body = Statement {
                text: if kind != "view" || has_view_texts {
                    body.into()
                } else {
                    "".into()
                },
                ..Statement::default()
            };
            let definition = format!("{attributes:?} {:?}", body.tokens());
            let of_database = objects.entry(database.clone()).or_default();
            of_database.insert(format!("{kind} {}", sql::identifier(name)), definition);
        }
    }
    Ok(objects)
}

fn differences(
    source: &BTreeMap<String, String>,
    replica: &BTreeMap<String, String>,
) -> Vec<String> {
    let names = BTreeSet::from_iter(source.keys().chain(replica.keys()));
    let described =
        names
            .into_iter()
            .filter_map(|name| match (source.get(name), replica.get(name)) {
                (Some(_), None) => Some(format!("the {name} is missing")),
                (None, _) => Some(format!("the source has no {name}")),
                (source, replica) => (source != replica).then(|| format!("the {name} differs")),
            });
    described.collect()
}

/// A server hides the objects that an account has no privilege for. `tables` is `None` for a whole database.
fn missing_privileges(
    grants: &[String],
    database: &str,
    tables: Option<&[&Name]>,
) -> Option<String> {
    let is_granted = |privilege: &str, scope: &str| {
        grants
            .iter()
            .filter_map(|line| line.strip_prefix("GRANT ")?.split_once(" ON "))
            .any(|(list, rest)| {
                rest.replace("\\_", "_")
                    .starts_with(&format!("{scope} TO "))
                    && list
                        .split(", ")
                        .any(|one| one == privilege || one == "ALL PRIVILEGES")
            })
    };
    let database = format!("{}.*", sql::identifier(database));
    let has = |privilege| is_granted(privilege, "*.*") || is_granted(privilege, &database);
    let missing = match tables {
        Some(tables) => {
            let has_each = tables
                .iter()
                .all(|name| is_granted("TRIGGER", &sql::table(name)));
            Vec::from_iter((!has("TRIGGER") && !has_each).then_some("TRIGGER"))
        }
        None => {
            let mut missing = Vec::from_iter(
                ["SHOW VIEW", "TRIGGER", "EVENT"]
                    .into_iter()
                    .filter(|one| !has(one)),
            );
            // Only that shows the bodies of other accounts' routines.
            missing.extend((!is_granted("SELECT", "*.*")).then_some("SELECT ON *.*"));
            missing
        }
    };
    (!missing.is_empty()).then(|| missing.join(", "))
}

#[test]
fn objects_are_checked_only_with_the_privileges_that_show_them() {
    let table = ("a_b".to_owned(), "t".to_owned());
    for (grants, of_database, of_table) in [
        ("ALL PRIVILEGES ON *.*", "", ""),
        ("SELECT ON *.*", "SHOW VIEW, TRIGGER, EVENT", "TRIGGER"),
        (
            "SELECT ON *.*;SHOW VIEW, EVENT, TRIGGER ON `a\\_b`.*",
            "",
            "",
        ),
        ("ALL PRIVILEGES ON `a_b`.*", "SELECT ON *.*", ""),
        (
            "SELECT, EVENT ON *.*;TRIGGER ON `a_b`.`t`",
            "SHOW VIEW, TRIGGER",
            "",
        ),
    ] {
        let grants = Vec::from_iter(
            grants
                .split(';')
                .map(|one| format!("GRANT {one} TO `u`@`%`")),
        );
        let missing = |tables| missing_privileges(&grants, "a_b", tables).unwrap_or_default();
        assert_eq!(
            [missing(None), missing(Some(&[&table]))],
            [of_database, of_table]
        );
    }
}
