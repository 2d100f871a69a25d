import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;

/** Rows as Debezium reads them, in its embedded engine. See README.md for the arguments. */
class Rows {
    public static void main(String[] arguments) throws Exception {
        // The place is a folder here: the offsets and the history of the tables, as Debezium keeps them.
        Path place = Path.of(arguments[2]);
        String account = arguments.length > 4 ? arguments[4] : "repl";
        var properties = new Properties();
        properties.putAll(Map.of(
            "name", "shop",
            "connector.class", "io.debezium.connector.mysql.MySqlConnector",
            "topic.prefix", "shop",
            "database.hostname", "127.0.0.1",
            "database.port", arguments[0],
            "database.user", account,
            "database.password", account,
            "database.server.id", "4004"));
        properties.putAll(Map.of(
            "offset.storage", "org.apache.kafka.connect.storage.FileOffsetBackingStore",
            "offset.storage.file.filename", place.resolve("offsets").toString(),
            "offset.flush.interval.ms", "0",
            "schema.history.internal", "io.debezium.storage.file.history.FileSchemaHistory",
            "schema.history.internal.file.filename", place.resolve("history").toString(),
            "converter.schemas.enable", "false"));
        var ended = new CountDownLatch(1);
        var engine = DebeziumEngine.create(Json.class).using(properties).notifying(event -> {
            if (event.value() != null && print(event.value(), arguments[3])) {
                ended.countDown();
            }
        }).using((success, message, error) -> {
            if (!success) {
                System.err.println(message);
                System.exit(1);
            }
        }).build();
        var thread = Executors.newSingleThreadExecutor();
        thread.execute(engine);
        ended.await();
        engine.close();
        thread.shutdown();
    }

    /** Whether it was the last row to read. */
    static boolean print(String event, String end) {
        try {
            var json = new com.fasterxml.jackson.databind.ObjectMapper();
            var change = json.readTree(event);
            if (!change.has("op")) {
                return false;
            }
            var row = json.createObjectNode();
            row.set("table", change.at("/source/table"));
            row.set("before", change.get("before"));
            row.set("after", change.get("after"));
            System.out.println(row);
            return row.get("table").asText().equals("stops") && row.at("/after/id").asText().equals(end);
        } catch (java.io.IOException error) {
            throw new java.io.UncheckedIOException(error);
        }
    }
}
