//! Follows the DDL of triggers, routines, views and events, far enough to tell which of them exist.

use std::collections::BTreeMap;

use crate::cursor::Cursor;
use crate::{Ddl, Name, Statement, fold_case};

const KINDS: [&str; 5] = ["TRIGGER", "PROCEDURE", "FUNCTION", "VIEW", "EVENT"];

/// A kind such as `TRIGGER`, and a name in lower case.
pub type Object = (&'static str, Name);

/// The objects that some statements have created, and that are sure to exist after them.
#[derive(Debug, Default)]
pub struct CreatedObjects {
    /// Each trigger has its table.
    objects: BTreeMap<Object, Option<Name>>,
}

impl CreatedObjects {
    pub fn take(&mut self, statement: &Statement<'_>) {
        let (tokens, database) = (statement.tokens(), &*statement.database);
        let mut ddl = Ddl::parse(&tokens, database);
        ddl.fold_case();
        match ddl {
            Ddl::Unreadable => self.objects.clear(),
            Ddl::DropDatabase(name)
            | Ddl::Database {
                name,
                replaces: true,
                ..
            } => {
                self.objects.retain(|(_, object), _| object.0 != name);
            }
            Ddl::Drop(tables) | Ddl::Shadow(tables) => self.forget(&tables),
            Ddl::Rename(pairs) => {
                self.forget(&Vec::from_iter(pairs.into_iter().map(|(from, _)| from)))
            }
            Ddl::Create {
                table,
                replaces: true,
                ..
            }
            | Ddl::Alter {
                table,
                renamed: Some(_),
                ..
            } => {
                self.forget(&[table]);
            }
            _ => drop(self.take_object(Cursor(&tokens), database)),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Object> {
        self.objects.keys()
    }

    /// Forgets the views with these names, and the triggers of these tables.
    fn forget(&mut self, names: &[Name]) {
        self.objects.retain(|(kind, name), table| match table {
            Some(table) => !names.contains(table),
            None => *kind != "VIEW" || !names.contains(name),
        });
    }

    fn take_object(&mut self, mut at: Cursor<'_>, database: &str) -> Option<()> {
        let creates = at.take("CREATE");
        if !creates {
            at.require(&["DROP", "ALTER"])?;
        }
        at.take("OR REPLACE");
        at.sees(&KINDS)
            .then_some(())
            .or_else(|| at.require(&["ALGORITHM", "DEFINER", "SQL SECURITY", "AGGREGATE"]))?;
        let kind = loop {
            if let Some(kind) = KINDS.into_iter().find(|kind| at.take(kind)) {
                break kind;
            }
            // MariaDB's packages declare routines of their own.
            (!at.sees(&["PACKAGE"]) && at.pass()).then_some(())?;
        };
        at.take_any(&["IF NOT EXISTS", "IF EXISTS"]);
        let folded = |(database, name): Name| (fold_case(&database), fold_case(&name));
        let name = folded(at.table(database)?);
        // A loadable function has no parameters, and an event that has run for the last time drops itself.
        let is_lasting = match kind {
            "FUNCTION" => !at.sees(&["RETURNS"]),
            "EVENT" => at.sees(&["ON SCHEDULE EVERY"]) && !at.contains(&["ENDS"]),
            _ => true,
        };
        if !creates || !is_lasting {
            return self.objects.remove(&(kind, name)).map(drop);
        }
        let mut table = None;
        if kind == "TRIGGER" {
            at.seek("ON").then_some(())?;
            table = Some(folded(at.table(&name.0)?));
        }
        self.objects.insert((kind, name), table);
        Some(())
    }
}

#[test]
fn object_exists_until_it_or_its_table_or_database_is_dropped() {
    let created = [
        "CREATE DEFINER=`root`@`localhost` TRIGGER Tax BEFORE INSERT ON t FOR EACH ROW SET @a = 1",
        "CREATE DEFINER=`event`@`%` PROCEDURE other.p() DO 1",
        "CREATE OR REPLACE ALGORITHM=UNDEFINED DEFINER=`a`@`%` SQL SECURITY DEFINER VIEW `v` AS SELECT 1",
        "CREATE EVENT IF NOT EXISTS nightly ON SCHEDULE EVERY 1 DAY DO DO 1",
        "CREATE EVENT once ON SCHEDULE AT NOW() DO DO 1",
        "CREATE FUNCTION loadable RETURNS STRING SONAME 'a.so'",
        "CREATE TABLE event (view INT)",
    ];
    for (then, expected) in [
        ("ALTER TABLE t ADD b INT", "nightly p tax v"),
        ("DROP TABLE t", "nightly p v"),
        ("DROP VIEW IF EXISTS w, v", "nightly p tax"),
        ("DROP PROCEDURE IF EXISTS other.P", "nightly tax v"),
        ("ALTER EVENT nightly RENAME TO daily", "p tax v"),
        ("DROP DATABASE d", "p"),
    ] {
        let mut objects = CreatedObjects::default();
        for text in created.iter().chain([&then]) {
            objects.take(&Statement {
                database: "d".into(),
                text: (*text).into(),
                ..Statement::default()
            });
        }
        let names = Vec::from_iter(objects.iter().map(|(_, name)| name.1.as_str()));
        assert_eq!(names.join(" "), expected, "{then}");
    }
}
