import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.internals.BuiltInPartitioner;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints committed records of some topics, and fails if Java would have partitioned one differently: BROKERS TOPIC... */
class KafkaRecords {
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0],
            "isolation.level", "read_committed",
            "enable.metrics.push", false);
        var out = new java.io.PrintStream(System.out, true, StandardCharsets.UTF_8);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            for (String topic : Arrays.copyOfRange(arguments, 1, arguments.length)) {
                var partitions =
                    consumer.partitionsFor(topic).stream().map(one -> new TopicPartition(topic, one.partition())).toList();
                consumer.assign(partitions);
                partitions.forEach(one -> consumer.seek(one, 0));
                var ends = consumer.endOffsets(partitions);
                while (partitions.stream().anyMatch(one -> consumer.position(one) < ends.get(one))) {
                    for (var record : consumer.poll(Duration.ofMillis(200))) {
                        byte[] key = record.key().getBytes(StandardCharsets.UTF_8);
                        if (BuiltInPartitioner.partitionForKey(key, partitions.size()) != record.partition()) {
                            throw new IllegalStateException("wrong partition: " + record);
                        }
                        out.printf("{\"topic\":\"%s\",\"key\":%s,\"value\":%s}%n", topic, record.key(), record.value());
                    }
                }
            }
        }
    }
}
