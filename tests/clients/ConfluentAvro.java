// Reads a topic with Confluent's AvroConverter, and prints the final rows.
//
//   ConfluentAvro BROKERS TOPIC REGISTRY_URL [COLUMN...]
//
// Without COLUMN, each row has all the columns of its last record.

import io.confluent.connect.avro.AvroConverter;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.connect.data.Struct;

public class ConfluentAvro {
    private final AvroConverter keys = new AvroConverter();
    private final AvroConverter values = new AvroConverter();
    private final Rows rows = new Rows();
    private final List<String> columns;

    private ConfluentAvro(String registry, List<String> columns) {
        var settings = Map.of("schema.registry.url", registry);
        keys.configure(settings, true);
        values.configure(settings, false);
        this.columns = columns;
    }

    public static void main(String[] arguments) {
        var receiver = new ConfluentAvro(arguments[2], List.of(arguments).subList(3, arguments.length));
        receiver.read(arguments[0], arguments[1]);
        receiver.rows.print();
    }

    private void read(String brokers, String topic) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", brokers,
            "isolation.level", "read_committed",
            "allow.auto.create.topics", false,
            "enable.metrics.push", false);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var partitions =
                consumer.partitionsFor(topic).stream().map(one -> new TopicPartition(topic, one.partition())).toList();
            if (partitions.isEmpty()) {
                throw new IllegalArgumentException("topic " + topic + " does not exist");
            }
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(one -> consumer.position(one) < ends.get(one))) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    try {
                        apply(record);
                    } catch (RuntimeException error) {
                        throw new IllegalStateException("cannot apply the record at offset %d of %s-%d"
                            .formatted(record.offset(), topic, record.partition()), error);
                    }
                }
            }
        }
    }

    private void apply(ConsumerRecord<byte[], byte[]> record) {
        var key = fields((Struct) keys.toConnectData(record.topic(), record.key()).value());
        var envelope = (Struct) values.toConnectData(record.topic(), record.value()).value();
        String operation = envelope == null ? "d" : envelope.getString("op");
        switch (operation) {
            case "c", "r", "u" -> rows.upsert(key, select(envelope.getStruct("after")));
            case "d" -> rows.delete(key);
            default -> throw new IllegalArgumentException("not a row change: " + envelope);
        }
    }

    /** A column that the record's schema does not have is NULL, as it is in Flink. */
    private Stream<Object> select(Struct row) {
        if (columns.isEmpty()) {
            return fields(row);
        }
        return columns.stream().map(name -> row.schema().field(name) == null ? null : row.getWithoutDefault(name));
    }

    private static Stream<Object> fields(Struct struct) {
        return struct.schema().fields().stream().map(field -> struct.getWithoutDefault(field.name()));
    }
}
