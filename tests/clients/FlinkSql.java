// Reads a topic with Flink SQL's debezium-json format, and prints the final rows.
//
//   FlinkSql BROKERS TOPIC COLUMNS HAS_SCHEMA
//
// COLUMNS is a column list in Flink SQL, with a primary key. HAS_SCHEMA is true if records include the Connect schema.

import java.util.Arrays;
import java.util.List;
import java.util.stream.IntStream;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.types.RowKind;

public class FlinkSql {
    public static void main(String[] arguments) {
        // Without an explicit exit, Flink's threads would keep the process alive.
        try {
            read(arguments[0], arguments[1], arguments[2], arguments[3]).print();
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static Rows read(String brokers, String topic, String columns, String hasSchema) {
        var flink = TableEnvironment.create(configure());
        flink.executeSql("""
            CREATE TABLE changes (%s) WITH (
                'connector' = 'kafka',
                'properties.bootstrap.servers' = '%s',
                'properties.isolation.level' = 'read_committed',
                'properties.enable.metrics.push' = 'false',
                'topic' = '%s',
                'scan.startup.mode' = 'earliest-offset',
                'scan.bounded.mode' = 'latest-offset',
                'format' = 'debezium-json',
                'debezium-json.schema-include' = '%s'
            )""".formatted(columns, brokers, topic, hasSchema));
        int[] primaryKey = flink.from("changes").getResolvedSchema().getPrimaryKeyIndexes();
        if (primaryKey.length == 0) {
            throw new IllegalArgumentException("the column list has no primary key: " + columns);
        }
        var rows = new Rows();
        flink.executeSql("SELECT * FROM changes").collect().forEachRemaining(row -> {
            var key = Arrays.stream(primaryKey).mapToObj(row::getField);
            if (row.getKind() == RowKind.INSERT || row.getKind() == RowKind.UPDATE_AFTER) {
                rows.upsert(key, IntStream.range(0, row.getArity()).mapToObj(row::getField));
            } else {
                rows.delete(key);
            }
        });
        return rows;
    }

    /** Keeps the cluster on free ports of the loopback interface, and fails the job at its first error. */
    private static Configuration configure() {
        var settings = new Configuration();
        for (var key : List.of("rest.address", "rest.bind-address", "jobmanager.rpc.address", "jobmanager.bind-host",
                "taskmanager.host", "taskmanager.bind-host")) {
            settings.setString(key, "127.0.0.1");
        }
        settings.setString("rest.bind-port", "0");
        settings.setString("parallelism.default", "1");
        settings.setString("restart-strategy.type", "none");
        settings.setString("table.exec.source.cdc-events-duplicate", "true");
        settings.setString("table.local-time-zone", "UTC");
        return settings;
    }
}
