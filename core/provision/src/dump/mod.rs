//! Plans the dump of a server, for a backup and for a rebuild.
//!
//! ```text
//! server <── Relay ── dump tool ──> DumpScanner ──> the archive, or LoadFilter ── client ──> server
//! ```

mod load;
mod position;
mod relay;
mod zeros;

use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{InexactColumn, Observation, is_user_database, on, printable, require};
use kingbus_source::Release;

pub use self::load::{LoadFilter, LoadSettings, position_statement};
pub use self::position::{DumpScanner, complete_position};
pub use self::relay::{Relay, Relayed};
use crate::error::{Error, Problem};
use crate::rebuild::safety;
use crate::world::World;

const TO_DUMP: [&str; 6] = [
    "SELECT",
    "SHOW VIEW",
    "TRIGGER",
    "EVENT",
    "LOCK TABLES",
    "RELOAD",
];

/// The header of a dump ends at the first line that starts with this.
pub const DATABASE_START: &str = "-- Current Database: ";

const DUMP_HISTORY: &str = "--dump-history";

/// The tool fails at a table whose history is kept by transaction ID.
const PRECISE_HISTORY: &str = "SELECT 1 FROM information_schema.columns \
    WHERE GENERATION_EXPRESSION = 'ROW START' AND DATA_TYPE = 'bigint' LIMIT 1";

/// The programs of one flavor on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tools {
    pub dump: String,
    pub client: String,
    /// That of the dump tool.
    pub release: Release,
}

/// How to dump a server. The shell adds the connection options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dump {
    pub donor: Server,
    pub tools: Tools,
    pub options: Vec<&'static str>,
    /// The dump must have at least these transactions.
    pub earliest: GtidSet,
    /// A table because of which the dump blocks all writes until it ends.
    pub locked_table: Option<String>,
    /// Patterns for the columns whose values it may change.
    pub accepted_columns: Vec<String>,
}

impl Dump {
    /// Fails with any reason why the dump of this server would be incomplete. `stored` has the cluster's
    /// GTIDs.
    pub(crate) fn plan(
        world: &mut dyn World,
        donor: &Server,
        seen: &Observation,
        stored: &GtidSet,
        accepted_columns: &[String],
    ) -> Result<Dump, Error> {
        let refuse = |reason: String| Err(Problem::CannotBeDumped(reason).of(donor));
        let mut privileges = TO_DUMP.to_vec();
        privileges.extend(
            seen.release()
                .has_dynamic_privileges()
                .then_some("XA_RECOVER_ADMIN"),
        );
        require(donor, seen, &privileges)?;
        refuse_partial_revokes(world, donor)?;
        let tools = world.tools(seen.release().flavor())?;
        let (own, of_tool) = (series(seen.release()), series(tools.release));
        if own != of_tool {
            let tool = &tools.dump;
            return refuse(format!(
                "{tool} is of version {of_tool}. Put that of {own} first on the PATH"
            ));
        }
        if !safety::prepared_transactions(world, donor, seen)?.is_empty() {
            let reason = "it has prepared XA transactions, which a dump leaves out. Wait until they end, or \
                make a physical copy";
            return refuse(reason.to_owned());
        }
        let locked_table = other_engine_table(world, donor)?;
        let mut options = options(tools.release, locked_table.is_some());
        if seen.is_mariadb()
            && tools.release >= Release([10, 11, 1])
            && on(world, donor).value(PRECISE_HISTORY)?.is_none()
        {
            options.push(DUMP_HISTORY);
        }
        Ok(Dump {
            donor: donor.clone(),
            tools,
            options,
            earliest: earliest(seen, stored),
            locked_table,
            accepted_columns: accepted_columns.to_vec(),
        })
    }

    /// Fails if it would change values that are in the tables now. This can read whole tables.
    pub(crate) fn check_values(
        &self,
        world: &mut dyn World,
        recipient: &Server,
    ) -> Result<(), Error> {
        let mut session = on(world, &self.donor);
        let seen = session.identify()?;
        let is_wanted = |name: &_| self.must_keep(name);
        let columns = session.inexact_columns(&seen, self.keeps_history(), is_wanted)?;
        require_exact(&columns, recipient)
    }

    fn keeps_history(&self) -> bool {
        self.options.contains(&DUMP_HISTORY)
    }

    fn must_keep(&self, column: &[String; 3]) -> bool {
        !InexactColumn::is_among(column, &self.accepted_columns)
    }

    /// Returns options that read every definition, but no rows, and take no lock.
    pub fn trial_options(&self) -> Vec<&'static str> {
        let mut options = vec![
            "--all-databases",
            "--no-data",
            "--skip-lock-tables",
            "--no-tablespaces",
            "--routines",
            "--events",
        ];
        options
            .extend((!self.tools.release.flavor().is_mariadb()).then_some("--set-gtid-purged=OFF"));
        options
    }
}

/// Fails if a dump for this server changes any column.
pub fn require_exact(columns: &[InexactColumn], recipient: &Server) -> Result<(), Error> {
    if columns.is_empty() {
        return Ok(());
    }
    Err(Problem::Inexact(InexactColumn::list(columns)).of(recipient))
}

/// Returns the transactions that any later copy of a server has. MariaDB logs one before it shows it.
pub(crate) fn earliest(seen: &Observation, stored: &GtidSet) -> GtidSet {
    if seen.is_mariadb() {
        stored.through(&seen.replicated).intersection(stored)
    } else {
        seen.executed.clone()
    }
}

pub(crate) fn series(Release([major, minor, _]): Release) -> String {
    format!("{major}.{minor}")
}

/// A dump silently leaves out what its account cannot see.
fn refuse_partial_revokes(world: &mut dyn World, donor: &Server) -> Result<(), Error> {
    let grants = on(world, donor).rows("SHOW GRANTS")?.concat();
    match grants.iter().find(|line| hides_from_dump(line)) {
        Some(line) => Err(Problem::PartialRevoke(printable(line)).of(donor)),
        None => Ok(()),
    }
}

fn hides_from_dump(grant: &str) -> bool {
    let Some((list, object)) = grant
        .strip_prefix("REVOKE ")
        .and_then(|rest| rest.split_once(" ON "))
    else {
        return false;
    };
    // Managed services revoke much on these. A dump skips sys, and only reads the rows of mysql.
    let needed: &[&str] = match object.split_once(".* ") {
        Some(("`sys`", _)) => &[],
        Some(("`mysql`", _)) => &["SELECT"],
        _ => &TO_DUMP,
    };
    list.split(", ").any(|name| needed.contains(&name))
}

/// Without a position option, the GTIDs of older tools do not match the rows, and 8.0 logs a `FLUSH TABLES`.
fn options(release: Release, locks_tables: bool) -> Vec<&'static str> {
    let mut options = vec![
        "--all-databases",
        if locks_tables {
            "--lock-all-tables"
        } else {
            "--single-transaction"
        },
        "--routines",
        "--events",
        "--triggers",
        "--hex-blob",
        "--no-tablespaces",
        // These list what the donor has loaded, which the recipient has not.
        "--ignore-table=mysql.plugin",
        "--ignore-table=mysql.component",
        "--default-character-set=utf8mb4",
        "--max-allowed-packet=1G",
    ];
    options.extend(if release.flavor().is_mariadb() {
        &[
            "--gtid",
            "--master-data=2",
            "--ignore-table=mysql.gtid_slave_pos",
        ][..]
    } else if release.has_replica_variables() {
        &["--set-gtid-purged=ON", "--source-data=2"]
    } else {
        &["--set-gtid-purged=ON", "--master-data=2"]
    });
    options
}

/// Returns one table whose engine is not InnoDB. Neither CLONE nor a consistent snapshot covers it.
pub(crate) fn other_engine_table(
    world: &mut dyn World,
    server: &Server,
) -> Result<Option<String>, Error> {
    let query = format!(
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME, ' (', ENGINE, ')') FROM information_schema.tables \
         WHERE ENGINE <> 'InnoDB' AND {} ORDER BY 1 LIMIT 1",
        is_user_database("TABLE_SCHEMA")
    );
    let name = on(world, server).value(&query)?;
    Ok(name.map(|name| printable(&name)))
}

#[test]
fn only_a_revoke_that_hides_something_is_refused() {
    for (grant, hides) in [
        ("GRANT SELECT ON *.* TO `a`@`%`", false),
        ("REVOKE INSERT, TRIGGER ON `shop`.* FROM `a`@`%`", true),
        ("REVOKE INSERT ON `shop`.* FROM `a`@`%`", false),
        (
            "REVOKE INSERT, EVENT, TRIGGER ON `mysql`.* FROM `a`@`%`",
            false,
        ),
        ("REVOKE SELECT ON `mysql`.* FROM `a`@`%`", true),
    ] {
        assert_eq!(hides_from_dump(grant), hides, "{grant}");
    }
}
