// Runs Flink CDC's MySQL source in a local Flink cluster. README.md has the arguments.

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Comparator;
import java.util.List;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.cdc.connectors.mysql.source.MySqlSource;
import org.apache.flink.cdc.connectors.mysql.table.StartupOptions;
import org.apache.flink.cdc.debezium.JsonDebeziumDeserializationSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

public class FlinkCdc {
    public static void main(String[] arguments) throws Exception {
        var start = switch (arguments[3]) {
            case "default" -> StartupOptions.initial();
            case "latest" -> StartupOptions.latest();
            case "gtid" -> StartupOptions.specificOffset(arguments[4]);
            case "time" -> StartupOptions.timestamp(Long.parseLong(arguments[4]));
            default -> throw new IllegalArgumentException(arguments[3]);
        };
        var source = MySqlSource.<String>builder()
            .hostname("127.0.0.1").port(Integer.parseInt(arguments[0]))
            .username("reader").password("reader").serverId(arguments[1])
            .databaseList("shop").tableList("shop.items").startupOptions(start)
            .deserializer(new JsonDebeziumDeserializationSchema()).build();
        String directory = arguments[2];
        var flink = StreamExecutionEnvironment.createLocalEnvironment(1, configure(Path.of(directory)));
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "binlog").map(row -> {
            Files.write(Path.of(directory, "rows"), List.of(row), StandardOpenOption.CREATE, StandardOpenOption.APPEND);
            return row;
        }).sinkTo(new DiscardingSink<>());
        try {
            flink.execute();
        } catch (Exception error) {
            error.printStackTrace();
            // The connector's threads would keep the process alive.
            System.exit(1);
        }
    }

    /** Keeps the cluster on the loopback interface, and resumes from the newest checkpoint. */
    private static Configuration configure(Path directory) throws IOException {
        var settings = new Configuration();
        for (var key : List.of("rest.address", "rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host")) {
            settings.setString(key, "127.0.0.1");
        }
        settings.setString("restart-strategy.type", "fixed-delay");
        settings.setString("restart-strategy.fixed-delay.attempts", "2");
        settings.setString("execution.checkpointing.interval", "1 s");
        settings.setString("execution.checkpointing.dir", directory.toUri().toString());
        settings.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        try (var files = Files.walk(directory)) {
            files.filter(file -> file.endsWith("_metadata"))
                .max(Comparator.comparingLong(file -> file.toFile().lastModified()))
                .ifPresent(file -> settings.setString("execution.state-recovery.path", file.toUri().toString()));
        }
        return settings;
    }
}
