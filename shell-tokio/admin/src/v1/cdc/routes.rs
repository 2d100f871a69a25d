//! Lists the endpoints that deal with rows: changes, schemas, sinks, history and undo.

use kingbus_admin_api::endpoints;

use super::{avro, changes, consumers, inspection, query_server, schema, sinks, undo};
use crate::routes::{Route, declared, route};

pub(crate) fn all() -> Vec<Route> {
    vec![
        declared(
            endpoints::CHANGES,
            changes::changes,
            "Streams row changes, one JSON object per line: \
             [changes.md](../guides/changes.md)",
        ),
        declared(
            endpoints::SCHEMA,
            schema::get,
            "Lists the tables in the schema history",
        ),
        declared(
            endpoints::SNAPSHOT_SCHEMA,
            schema::read,
            "Takes a snapshot of the source's schema, and tracks DDL from then on",
        ),
        declared(
            endpoints::AVRO_SCHEMAS,
            avro::get,
            "Returns the Avro schemas that a sink registers for a table",
        ),
        declared(
            endpoints::REMOVE_SCHEMA,
            schema::delete,
            "Deletes the schema history and stops tracking DDL",
        ),
        declared(
            endpoints::CONSUMERS,
            consumers::list,
            "Lists the consumers with their positions and lag",
        ),
        declared(
            endpoints::SET_CONSUMER,
            consumers::put,
            "Stores a consumer's position. The binlog after it is retained, as for a replica",
        ),
        declared(
            endpoints::REMOVE_CONSUMER,
            consumers::delete,
            "Removes a consumer, and stops retaining binlog for it",
        ),
        declared(
            endpoints::REQUEST_SNAPSHOT,
            consumers::snapshot,
            "Adds tables to a consumer's stream, or reads their rows again",
        ),
        declared(
            endpoints::CANCEL_SNAPSHOTS,
            consumers::cancel_snapshots,
            "Cancels a consumer's snapshots",
        ),
        declared(
            endpoints::QUERY_SERVER,
            query_server::get,
            "Returns the query server with its health and lag, or null",
        ),
        declared(
            endpoints::SET_QUERY_SERVER,
            query_server::put,
            "Logs in to a server, and makes it the query server",
        ),
        declared(
            endpoints::UNSET_QUERY_SERVER,
            query_server::delete,
            "Removes the query server",
        ),
        declared(endpoints::SINKS, sinks::list, "Lists the sinks"),
        declared(
            endpoints::ADD_SINK,
            sinks::add,
            "Adds a [sink](../guides/sinks.md)",
        ),
        declared(
            endpoints::SINK,
            sinks::get,
            "Returns a sink with its settings",
        ),
        declared(
            endpoints::CHANGE_SINK,
            sinks::patch,
            "Changes the given settings of a sink",
        ),
        declared(
            endpoints::REMOVE_SINK,
            sinks::delete,
            "Removes a sink and its position",
        ),
        declared(endpoints::PAUSE_SINK, sinks::pause, "Pauses a sink"),
        declared(
            endpoints::RESUME_SINK,
            sinks::resume,
            "Resumes a paused or stopped sink",
        ),
        declared(
            endpoints::RESET_SINK,
            sinks::reset,
            "Moves a sink's position, or restarts its snapshot",
        ),
        declared(
            endpoints::TEST_SINK,
            sinks::test,
            "Checks the connection, ACLs and topics that a sink needs",
        ),
        declared(
            endpoints::VERIFY_SINK,
            sinks::verify,
            "Compares a table with its Kafka topic, and responds when it has finished",
        ),
        declared(
            endpoints::SKIP_RECORD,
            sinks::skip,
            "Skips the record that a sink is stuck at",
        ),
        declared(
            endpoints::REPAIR_STALE,
            sinks::repair,
            "Reads stale tables of a sink again",
        ),
        declared(
            endpoints::ACKNOWLEDGE_STALE,
            sinks::acknowledge,
            "Acknowledges stale tables of a sink",
        ),
        declared(
            endpoints::TOP,
            inspection::top,
            "Lists the largest transactions and the busiest tables of a range",
        ),
        declared(
            endpoints::ROW_HISTORY,
            inspection::history,
            "Lists the changes of one row",
        ),
        declared(
            endpoints::ROW_INDEX,
            inspection::index,
            "Returns the state of this node's row index",
        ),
        declared(
            endpoints::SET_ROW_INDEX,
            inspection::put_index,
            "Sets the tables that all nodes index",
        ),
        declared(
            endpoints::UNSET_ROW_INDEX,
            inspection::delete_index,
            "Deletes the row index on all nodes",
        ),
        route(
            "GET /v1/undo",
            undo::sql,
            "Returns up to 16 MiB of SQL that [reverses](../guides/undo.md) row changes",
        ),
    ]
}
