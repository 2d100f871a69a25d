//! Reads the part of a dump request that MariaDB clients put into user variables.

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;

use crate::answer::SessionState;
use crate::command::Dump;

/// The `@mariadb_slave_capability` of a client that understands all of MariaDB's events.
const UNDERSTANDS_GTIDS: u64 = 4;

/// Returns the GTID position that the client has set, if any. The error says why it cannot be served.
pub(super) fn gtid_position(
    session: &SessionState,
    dump: &Dump,
) -> Result<Option<GtidSet>, &'static str> {
    let variables = &session.user_variables;
    let position = variables.text(["slave_connect_state"]);
    if session.flavor() == Flavor::MySql {
        let text =
            "The source is MySQL, so MariaDB GTIDs cannot be used. Use a binlog file and position";
        return position
            .filter(|position| !position.is_empty())
            .map_or(Ok(None), |_| Err(text));
    }
    if dump.by_gtid || variables.number(["mariadb_slave_capability"]) < UNDERSTANDS_GTIDS {
        return Err(
            "The source is MariaDB, and kingbus does not convert its events or GTIDs for MySQL \
                    clients. Use a MariaDB replica or mariadb-binlog, or SET @mariadb_slave_capability = 4",
        );
    }
    if variables.text(["slave_until_gtid"]).is_some() {
        return Err(
            "kingbus does not support UNTIL with a GTID position. Use `kingbus restore` or `kingbus \
                    dump --until`",
        );
    }
    if variables.number(["slave_gtid_ignore_duplicates"]) != 0 {
        return Err("kingbus does not support gtid_ignore_duplicates. Turn it off on the replica");
    }
    if session.skips_replication() {
        return Err(
            "kingbus does not support replicate_events_marked_for_skip = FILTER_ON_MASTER. Use \
                    FILTER_ON_SLAVE",
        );
    }
    let parse = |text: &str| {
        let is_position = |set: &GtidSet| set.count() == set.domain_ends().len() as u64;
        text.parse().ok().filter(is_position).ok_or(
            "Malformed @slave_connect_state: expected one DOMAIN-SERVER-SEQUENCE for each domain",
        )
    };
    position.map(parse).transpose()
}
