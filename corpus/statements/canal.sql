-- The statements that alibaba/canal (Apache-2.0) and its drivers send to MySQL 8.0, for the table shop.orders.
-- A model derived them from source code of several versions; they were not captured. Those marked unverified
-- were not found in the source. A blank line starts a new connection.
-- First start with schema history (TSDB) enabled. Canal has its own driver and takes no data snapshot.
-- MysqlConnection (e8408e7e): metadata connection
show variables like 'binlog_format'
show variables like 'binlog_row_image'
-- TableMetaCache
show global variables  like 'rds\_%'
show global variables  like 'polarx\_%'
-- DatabaseTableMeta (01aab758): runs after the next two connections have found the start position
show databases
show full tables from `shop` where Table_type = 'BASE TABLE'
-- DatabaseTableMeta: one multi-statement query per database, each statement ending in a semicolon
show create table `shop`.`orders`;show create table `shop`.`orders`;
-- DatabaseTableMeta: verifies the parsed schema
show create table `shop`.`orders`
-- TableMetaCache: only without TSDB, if SHOW CREATE TABLE fails
desc `shop`.`orders`

-- MysqlConnection (e8408e7e)
show variables like 'server_id'
-- MysqlEventParser (95e7b6d0)
show master status
-- MysqlEventParser: only when searching by timestamp
show binlog events limit 1

-- MysqlConnection (e8408e7e): errors are not fatal; other versions use 7200 for 1800; the capability value is unverified
set wait_timeout=9999999
set net_write_timeout=1800
set net_read_timeout=1800
set names 'binary'
set @master_binlog_checksum= @@global.binlog_checksum
set @slave_uuid=uuid()
SET @mariadb_slave_capability='4'
SET @master_heartbeat_period=15000000000
select @@global.binlog_checksum
-- Next: COM_BINLOG_DUMP of the current file, from position 4 to the SHOW MASTER STATUS position.
-- MysqlConnector then sends KILL CONNECTION with this connection's ID on a new connection and ignores errors.

-- MysqlConnection (e8408e7e): errors are not fatal; other versions use 7200 for 1800; the capability value is unverified
set wait_timeout=9999999
set net_write_timeout=1800
set net_read_timeout=1800
set names 'binary'
set @master_binlog_checksum= @@global.binlog_checksum
set @slave_uuid=uuid()
SET @mariadb_slave_capability='4'
SET @master_heartbeat_period=15000000000
select @@global.binlog_checksum
-- Next: COM_REGISTER_SLAVE and COM_BINLOG_DUMP, or only COM_BINLOG_DUMP_GTID in GTID mode.
