//! Reads the part of a dump request that MariaDB clients put into user variables.

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;

use crate::answer::SessionState;
use crate::command::Dump;
use crate::frame::Framer;

/// The `@mariadb_slave_capability` of a client that understands all of MariaDB's events.
const UNDERSTANDS_GTIDS: u64 = 4;
/// That of a client that understands ANNOTATE_ROWS, but not a gap in its place.
const NEEDS_ANNOTATIONS: u64 = 1;

pub(super) fn adapt_events(framer: &mut Framer, session: &SessionState, wants_annotations: bool) {
    if session.flavor().is_mariadb() {
        framer.omits_annotations = !wants_annotations && capability(session) != NEEDS_ANNOTATIONS;
        framer.downgrades = capability(session) < UNDERSTANDS_GTIDS;
    }
}

fn capability(session: &SessionState) -> u64 {
    session.user_variables.number(["mariadb_slave_capability"])
}

/// Returns the GTID position that the client has set, if any. The error says why it cannot be served.
pub(super) fn gtid_position(
    session: &SessionState,
    dump: &Dump,
    is_server: bool,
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
    if dump.by_gtid || is_server && capability(session) < UNDERSTANDS_GTIDS {
        return Err(
            "The source is MariaDB, and kingbus does not convert its GTIDs or serve MySQL replicas. Use a \
             MariaDB replica, or a client that reads by binlog file and position",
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
