import com.github.shyiko.mysql.binlog.event.*;
import java.io.Serializable;
import java.nio.file.*;
import java.util.*;

/** Rows as BinaryLogClient (Java, the reader below Debezium) reads them. See README.md for the arguments. */
class Rows {
    static final Map<Long, String> tables = new HashMap<>();
    static boolean ended = false;

    public static void main(String[] arguments) throws Exception {
        int port = Integer.parseInt(arguments[0]);
        String how = arguments[1];
        Path place = Path.of(arguments[2]);
        var client = new com.github.shyiko.mysql.binlog.BinaryLogClient("127.0.0.1", port, "repl", "repl");
        client.setServerId(4003);
        client.setKeepAlive(false);
        if (how.equals("gtid")) {
            client.setGtidSet(Files.readString(place).strip());
        } else if (how.equals("position")) {
            String[] begin = Files.readString(place).strip().split(":");
            client.setBinlogFilename(begin[0]);
            client.setBinlogPosition(Long.parseLong(begin[1]));
        }
        client.registerEventListener(event -> {
            print(event.getData(), arguments[3]);
            if (!ended || event.getHeader().getEventType() != EventType.XID) {
                return;
            }
            try {
                // Kept for the next start, as an application would.
                if (!how.equals("now")) {
                    String position = client.getBinlogFilename() + ":" + client.getBinlogPosition();
                    Files.writeString(place, how.equals("gtid") ? client.getGtidSet() : position);
                }
                client.disconnect();
            } catch (java.io.IOException error) {
                throw new java.io.UncheckedIOException(error);
            }
        });
        client.connect();
    }

    static void print(EventData data, String end) {
        if (data instanceof TableMapEventData map) {
            tables.put(map.getTableId(), map.getTable());
        } else if (data instanceof WriteRowsEventData rows) {
            for (Serializable[] after : rows.getRows()) {
                print(rows.getTableId(), null, after);
                ended |= tables.get(rows.getTableId()).equals("stops") && after[0].toString().equals(end);
            }
        } else if (data instanceof UpdateRowsEventData rows) {
            for (var row : rows.getRows()) {
                print(rows.getTableId(), row.getKey(), row.getValue());
            }
        } else if (data instanceof DeleteRowsEventData rows) {
            for (Serializable[] before : rows.getRows()) {
                print(rows.getTableId(), before, null);
            }
        }
    }

    static void print(long table, Serializable[] before, Serializable[] after) {
        var row = new TreeMap<String, String>();
        row.put("table", tables.get(table));
        row.put("before", Arrays.deepToString(before));
        row.put("after", Arrays.deepToString(after));
        try {
            System.out.println(new com.fasterxml.jackson.databind.ObjectMapper().writeValueAsString(row));
        } catch (java.io.IOException error) {
            throw new java.io.UncheckedIOException(error);
        }
    }
}
