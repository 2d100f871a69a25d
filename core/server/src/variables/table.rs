//! Lists the supported system variables.

/// A system variable.
#[derive(Debug)]
pub(crate) struct Variable {
    /// Its name, in lower case.
    pub(crate) name: &'static str,
    /// Its type in a SELECT.
    pub(crate) kind: Kind,
    pub(crate) scope: Scope,
    pub(crate) origin: Origin,
}

/// The type of a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An unsigned integer.
    Number,
    /// A string.
    Text,
    /// `ON` and `OFF` in SHOW, 1 and 0 in SELECT.
    Switch,
}

/// The scope of a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Global only: a client cannot set it.
    Global,
    /// Both global and per session.
    Both,
    /// Per session only.
    Session,
}

/// Where the value of a variable comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A fixed default, which a client may override.
    Is(&'static str),
    /// The source's value, with this fallback.
    Source(&'static str),
    /// `@@server_id` of the cluster.
    ServerId,
    /// `@@server_uuid` of the cluster.
    ServerUuid,
    /// The version in the greeting.
    Version,
    /// `CRC32` or `NONE`.
    Checksum,
    /// The executed GTID set.
    Executed,
    /// MariaDB's GTID position and binlog state after that set.
    Position,
    State,
    /// The purged GTID set.
    Purged,
    /// The name of the node's machine.
    Hostname,
    /// The port that the client is connected to.
    Port,
    /// The connection ID.
    ConnectionId,
    /// Seconds since 1970.
    Now,
    /// The longest command.
    PacketBytesMax,
    /// The idle timeout of a client without a dump, in seconds.
    IdleSeconds,
    /// The connection's character set.
    Charset,
    /// Its collation.
    Collation,
}

/// All supported variables, sorted by name.
pub(crate) const VARIABLES: &[Variable] = {
    use Kind::{Number, Switch, Text};
    use Origin::{Is, Source};
    use Scope::{Both, Global, Session};
    const fn v(name: &'static str, kind: Kind, scope: Scope, origin: Origin) -> Variable {
        Variable {
            name,
            kind,
            scope,
            origin,
        }
    }
    &[
        v("auto_increment_increment", Number, Both, Is("1")),
        v("auto_increment_offset", Number, Both, Is("1")),
        v("autocommit", Switch, Both, Is("ON")),
        v("binlog_checksum", Text, Global, Origin::Checksum),
        v("binlog_format", Text, Both, Source("ROW")),
        v("binlog_row_image", Text, Both, Source("FULL")),
        v("binlog_row_metadata", Text, Global, Source("MINIMAL")),
        v("binlog_row_value_options", Text, Both, Source("")),
        v("binlog_rows_query_log_events", Switch, Both, Source("OFF")),
        v(
            "binlog_transaction_compression",
            Switch,
            Both,
            Source("OFF"),
        ),
        v("character_set_client", Text, Both, Origin::Charset),
        v("character_set_connection", Text, Both, Origin::Charset),
        v("character_set_database", Text, Both, Source("utf8mb4")),
        v("character_set_filesystem", Text, Both, Source("binary")),
        v("character_set_results", Text, Both, Origin::Charset),
        v("character_set_server", Text, Both, Source("utf8mb4")),
        v("character_set_system", Text, Global, Source("utf8mb3")),
        v("collation_connection", Text, Both, Origin::Collation),
        v(
            "collation_database",
            Text,
            Both,
            Source("utf8mb4_0900_ai_ci"),
        ),
        v("collation_server", Text, Both, Source("utf8mb4_0900_ai_ci")),
        v(
            "default_collation_for_utf8mb4",
            Text,
            Both,
            Source("utf8mb4_0900_ai_ci"),
        ),
        v("default_storage_engine", Text, Both, Source("InnoDB")),
        v("enforce_gtid_consistency", Text, Global, Is("ON")),
        v(
            "explicit_defaults_for_timestamp",
            Switch,
            Both,
            Source("ON"),
        ),
        v("foreign_key_checks", Switch, Both, Is("ON")),
        v("gtid_binlog_pos", Text, Global, Origin::Position),
        v("gtid_binlog_state", Text, Global, Origin::State),
        v("gtid_current_pos", Text, Global, Origin::Position),
        v("gtid_domain_id", Number, Both, Source("0")),
        v("gtid_executed", Text, Global, Origin::Executed),
        v("gtid_mode", Text, Global, Is("ON")),
        v("gtid_next", Text, Session, Is("AUTOMATIC")),
        v("gtid_owned", Text, Both, Is("")),
        v("gtid_purged", Text, Global, Origin::Purged),
        v("gtid_slave_pos", Text, Global, Origin::Position),
        v("gtid_strict_mode", Switch, Global, Is("ON")),
        v("have_ssl", Text, Global, Is("YES")),
        v("hostname", Text, Global, Origin::Hostname),
        v("init_connect", Text, Global, Is("")),
        v("interactive_timeout", Number, Both, Origin::IdleSeconds),
        v("license", Text, Global, Is("Apache-2.0")),
        v("log_bin", Switch, Global, Is("ON")),
        v("log_bin_use_v1_row_events", Switch, Global, Source("OFF")),
        v("log_replica_updates", Switch, Global, Is("ON")),
        v("log_slave_updates", Switch, Global, Is("ON")),
        v("lower_case_file_system", Switch, Global, Source("OFF")),
        v("lower_case_table_names", Number, Global, Source("0")),
        v("max_allowed_packet", Number, Both, Origin::PacketBytesMax),
        v("net_buffer_length", Number, Both, Is("16384")),
        v("net_read_timeout", Number, Both, Is("30")),
        v("net_write_timeout", Number, Both, Is("60")),
        v("offline_mode", Switch, Global, Is("OFF")),
        v("performance_schema", Switch, Global, Is("OFF")),
        v("port", Number, Global, Origin::Port),
        v("print_identified_with_as_hex", Switch, Both, Is("OFF")),
        v("protocol_version", Number, Global, Is("10")),
        v("pseudo_thread_id", Number, Session, Origin::ConnectionId),
        v("query_cache_size", Number, Global, Is("0")),
        v("query_cache_type", Text, Both, Is("OFF")),
        v("read_only", Switch, Global, Is("ON")),
        v("rpl_semi_sync_master_enabled", Switch, Global, Is("ON")),
        v("rpl_semi_sync_source_enabled", Switch, Global, Is("ON")),
        v("server_id", Number, Global, Origin::ServerId),
        v("server_uuid", Text, Global, Origin::ServerUuid),
        v("session_track_gtids", Text, Both, Is("OFF")),
        v("session_track_schema", Switch, Both, Is("ON")),
        v("session_track_state_change", Switch, Both, Is("OFF")),
        v("session_track_system_variables", Text, Both, Is("")),
        v("session_track_transaction_info", Text, Both, Is("OFF")),
        v("skip_replication", Switch, Session, Is("OFF")),
        // With a path, some clients leave this connection and go there.
        v("socket", Text, Global, Is("")),
        v("sql_auto_is_null", Switch, Both, Is("OFF")),
        v("sql_log_bin", Switch, Session, Is("ON")),
        v("sql_mode", Text, Both, Source("")),
        v("sql_quote_show_create", Switch, Both, Is("ON")),
        v("sql_select_limit", Number, Both, Is("18446744073709551615")),
        v("super_read_only", Switch, Global, Is("ON")),
        v("system_time_zone", Text, Global, Source("UTC")),
        v("time_zone", Text, Both, Source("SYSTEM")),
        v("timestamp", Number, Session, Origin::Now),
        v(
            "transaction_isolation",
            Text,
            Both,
            Source("REPEATABLE-READ"),
        ),
        v("transaction_read_only", Switch, Both, Is("OFF")),
        v("tx_isolation", Text, Both, Source("REPEATABLE-READ")),
        v("tx_read_only", Switch, Both, Is("OFF")),
        v("unique_checks", Switch, Both, Is("ON")),
        v("version", Text, Global, Origin::Version),
        v("version_comment", Text, Global, Is("kingbus")),
        v("version_compile_machine", Text, Global, Source("x86_64")),
        v("version_compile_os", Text, Global, Source("Linux")),
        v("wait_timeout", Number, Both, Origin::IdleSeconds),
    ]
};

impl Variable {
    pub(crate) fn is_only_in_mariadb(&self) -> bool {
        matches!(self.origin, Origin::Position | Origin::State)
            || matches!(
                self.name,
                "gtid_domain_id" | "gtid_strict_mode" | "skip_replication"
            )
    }

    /// Looks up a variable by name, case-insensitively.
    pub(crate) fn named(name: &str) -> Option<&'static Variable> {
        let name = name.to_ascii_lowercase();
        let found = VARIABLES.binary_search_by(|variable| variable.name.cmp(&name));
        found.ok().map(|at| &VARIABLES[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_is_asked_for_every_variable_that_mirrors_it() {
        let mirrored = VARIABLES
            .iter()
            .filter(|v| matches!(v.origin, Origin::Source(_)));
        // Only MariaDB is asked for that one.
        let names: Vec<_> = mirrored
            .map(|v| v.name)
            .filter(|name| *name != "gtid_domain_id")
            .collect();
        assert_eq!(names, kingbus_api::facts::MIRRORED_VARIABLES);
    }

    #[test]
    fn variables_are_in_the_order_of_their_names_and_have_values_of_their_types() {
        assert!(VARIABLES.is_sorted_by(|a, b| a.name < b.name));
        for variable in VARIABLES {
            let (Origin::Is(value) | Origin::Source(value)) = variable.origin else {
                continue;
            };
            let fits = match variable.kind {
                Kind::Number => value.parse::<u64>().is_ok(),
                Kind::Switch => ["ON", "OFF"].contains(&value),
                Kind::Text => true,
            };
            assert!(fits, "{}", variable.name);
        }
    }
}
