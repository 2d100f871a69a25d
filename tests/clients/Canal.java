// Runs canal's parser with the defaults of a canal server's instance. README.md has the arguments.

import com.alibaba.fastjson2.JSON;
import com.alibaba.otter.canal.filter.aviater.AviaterRegexFilter;
import com.alibaba.otter.canal.parse.inbound.mysql.MysqlEventParser;
import com.alibaba.otter.canal.parse.inbound.mysql.tsdb.DatabaseTableMeta;
import com.alibaba.otter.canal.parse.inbound.mysql.tsdb.TableMetaTSDB;
import com.alibaba.otter.canal.parse.inbound.mysql.tsdb.TableMetaTSDBFactory;
import com.alibaba.otter.canal.parse.inbound.mysql.tsdb.dao.MetaHistoryDAO;
import com.alibaba.otter.canal.parse.inbound.mysql.tsdb.dao.MetaHistoryDO;
import com.alibaba.otter.canal.parse.inbound.mysql.tsdb.dao.MetaSnapshotDAO;
import com.alibaba.otter.canal.parse.inbound.mysql.tsdb.dao.MetaSnapshotDO;
import com.alibaba.otter.canal.parse.index.FileMixedLogPositionManager;
import com.alibaba.otter.canal.parse.index.MemoryLogPositionManager;
import com.alibaba.otter.canal.parse.support.AuthenticationInfo;
import com.alibaba.otter.canal.protocol.CanalEntry;
import com.alibaba.otter.canal.protocol.position.EntryPosition;
import com.alibaba.otter.canal.protocol.position.LogPosition;
import com.alibaba.otter.canal.sink.AbstractCanalEventSink;
import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;

public class Canal {
    /** canal itself retries forever. */
    private static final int FAILURES_MAX = 3;

    @SuppressWarnings("unchecked") // The parser extends a raw type.
    public static void main(String[] arguments) throws Exception {
        var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]));
        var directory = new File(arguments[2]);
        var parser = new MysqlEventParser();
        parser.setDestination("example");
        parser.setSlaveId(Long.parseLong(arguments[1]));
        parser.setMasterInfo(new AuthenticationInfo(address, "reader", "reader"));
        parser.setEventFilter(new AviaterRegexFilter("shop\\..*"));
        parser.setDetectingEnable(false);
        parser.setTsdbJdbcUrl("");
        parser.setTsdbJdbcUserName("");
        parser.setTsdbJdbcPassword("");
        parser.setTableMetaTSDBFactory(new Tsdb());
        parser.setEnableTsdb(true);
        parser.setEventSink(new Sink(new File(directory, "rows")));
        var positions = new FileMixedLogPositionManager(directory, 1000, new MemoryLogPositionManager()) {
            @Override
            public LogPosition getLatestIndexBy(String destination) {
                // Without a file, this class returns a placeholder that the parser cannot handle.
                var saved = super.getLatestIndexBy(destination);
                return saved == null || saved.getIdentity() == null ? null : saved;
            }
        };
        positions.start();
        parser.setLogPositionManager(positions);

        var start = new EntryPosition();
        switch (arguments[3]) {
            case "default" -> { }
            case "gtid" -> {
                parser.setIsGTIDMode(true);
                start.setGtid(arguments[4]);
                start.setTimestamp(System.currentTimeMillis());
            }
            case "time" -> start.setTimestamp(Long.parseLong(arguments[4]));
            default -> throw new IllegalArgumentException(arguments[3]);
        }
        parser.setMasterPosition(start);

        var failures = new CountDownLatch(FAILURES_MAX);
        parser.setParserExceptionHandler(error -> failures.countDown());
        parser.start();
        failures.await();
        System.exit(1);
    }

    static class Sink extends AbstractCanalEventSink<List<CanalEntry.Entry>> {
        private final PrintStream output;

        Sink(File file) throws IOException {
            output = new PrintStream(new FileOutputStream(file, true));
        }

        @Override
        public boolean sink(List<CanalEntry.Entry> entries, InetSocketAddress server, String destination) {
            entries.stream().filter(entry -> entry.getEntryType() == CanalEntry.EntryType.ROWDATA)
                .forEach(this::print);
            return true;
        }

        private void print(CanalEntry.Entry entry) {
            try {
                for (var row : CanalEntry.RowChange.parseFrom(entry.getStoreValue()).getRowDatasList()) {
                    var after = new TreeMap<String, String>();
                    row.getAfterColumnsList().forEach(column -> after.put(column.getName(), column.getValue()));
                    output.println(JSON.toJSONString(Map.of("after", after)));
                }
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    }

    /** canal's schema history, stored in memory because the mappings for H2 ship only with its server. */
    static class Tsdb implements TableMetaTSDBFactory {
        @Override
        public TableMetaTSDB build(String destination, String springXml) {
            var tsdb = new DatabaseTableMeta();
            tsdb.setMetaHistoryDAO(new History());
            tsdb.setMetaSnapshotDAO(new Snapshot());
            return tsdb;
        }

        @Override
        public void destory(String destination) { }
    }

    static class History extends MetaHistoryDAO {
        private final List<MetaHistoryDO> statements = new CopyOnWriteArrayList<>();

        @Override
        public Long insert(MetaHistoryDO statement) {
            statements.add(statement);
            return 1L;
        }

        @Override
        public List<MetaHistoryDO> findByTimestamp(String destination, Long from, Long until) {
            return statements.stream()
                .filter(ddl -> from <= ddl.getBinlogTimestamp() && ddl.getBinlogTimestamp() <= until).toList();
        }
    }

    /** Holds the initial snapshot. canal takes the next one after a day. */
    static class Snapshot extends MetaSnapshotDAO {
        private volatile MetaSnapshotDO initial;

        @Override
        public Long insert(MetaSnapshotDO snapshot) {
            initial = snapshot;
            return 1L;
        }

        @Override
        public MetaSnapshotDO findByTimestamp(String destination, Long timestamp) {
            return initial;
        }
    }
}
