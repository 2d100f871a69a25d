import java.io.PrintStream;
import java.math.BigDecimal;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Date;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** A copy of a table, by primary key. */
final class Rows {
    private final Map<String, String> rows = new HashMap<>();

    void upsert(Stream<?> key, Stream<?> values) {
        rows.put(line(key), line(values));
    }

    void delete(Stream<?> key) {
        rows.remove(line(key));
    }

    /** Prints one line per row, sorted as text, with tabs between the columns. */
    void print() {
        var out = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        rows.values().stream().sorted().forEach(out::println);
    }

    private static String line(Stream<?> values) {
        return values.map(Rows::text).collect(Collectors.joining("\t"));
    }

    private static String text(Object value) {
        if (value == null) {
            return "NULL";
        } else if (value instanceof BigDecimal decimal) {
            return decimal.toPlainString();
        } else if (value instanceof Date date) {
            return date.toInstant().toString();
        } else if (value instanceof byte[] bytes) {
            return HexFormat.of().withUpperCase().formatHex(bytes);
        } else if (value instanceof ByteBuffer buffer) {
            var bytes = new byte[buffer.remaining()];
            buffer.duplicate().get(bytes);
            return text(bytes);
        }
        return value.toString().replace("\\", "\\\\").replace("\t", "\\t").replace("\n", "\\n");
    }
}
