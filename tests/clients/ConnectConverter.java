import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.Map;
import org.apache.kafka.connect.data.ConnectSchema;
import org.apache.kafka.connect.json.JsonConverter;

/** Reads each line of a file with Kafka Connect's JsonConverter, validates it, and prints it again. */
class ConnectConverter {
    public static void main(String[] arguments) throws Exception {
        var converter = new JsonConverter();
        converter.configure(Map.of(), false);
        for (var line : Files.readAllLines(Path.of(arguments[0]))) {
            var data = converter.toConnectData("topic", line.getBytes(StandardCharsets.UTF_8));
            ConnectSchema.validateValue(data.schema(), data.value());
            System.out.writeBytes(converter.fromConnectData("topic", data.schema(), data.value()));
            System.out.println();
        }
    }
}
