import com.fasterxml.jackson.databind.node.TextNode;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;

/**
 * Debezium's engine, to compare changes of rows with: PORT FOLDER ROWS print|measure. It ends after so many rows.
 * `measure` keeps its defaults, and prints the seconds and processor seconds from the first row to the last.
 */
class DebeziumRows {
    static long rows, firstNs, firstCpuNs;

    public static void main(String[] arguments) throws Exception {
        long wanted = Long.parseLong(arguments[2]);
        boolean prints = arguments[3].equals("print");
        var settings = new Properties();
        settings.load(new java.io.StringReader("""
            name=kingbus
            topic.prefix=kingbus
            connector.class=io.debezium.connector.mysql.MySqlConnector
            database.hostname=127.0.0.1
            database.port=%1$s
            database.user=root
            database.server.id=4005
            include.schema.changes=false
            tombstones.on.delete=false
            offset.storage.file.filename=%2$s/offsets
            schema.history.internal=io.debezium.storage.file.history.FileSchemaHistory
            schema.history.internal.file.filename=%2$s/history
            """.formatted(arguments[0], arguments[1])));
        if (prints) {
            settings.putAll(Map.of("decimal.handling.mode", "string", "offset.flush.interval.ms", "0"));
        }
        var out = new java.io.PrintStream(System.out, true, "UTF-8");
        var ended = new CountDownLatch(1);
        var engine = DebeziumEngine.create(Json.class).using(settings).notifying((events, committer) -> {
            for (var event : events) {
                if (rows++ == 0) {
                    firstNs = System.nanoTime();
                    firstCpuNs = cpuNs();
                }
                if (prints) {
                    var key = TextNode.valueOf(event.key());
                    out.println("{\"key\":" + key + ",\"value\":" + event.value() + "}");
                } else if (rows == wanted) {
                    out.println(List.of((System.nanoTime() - firstNs) / 1e9, (cpuNs() - firstCpuNs) / 1e9));
                }
                committer.markProcessed(event);
            }
            committer.markBatchFinished();
            if (rows >= wanted) {
                ended.countDown();
            }
        }).using((success, message, error) -> {
            System.err.println(message);
            System.exit(1);
        }).build();
        new Thread(engine).start();
        Runtime.getRuntime().halt(ended.await(20, TimeUnit.MINUTES) ? 0 : 1);
    }

    static long cpuNs() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
    }
}
