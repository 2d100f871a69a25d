-- The statements that apache/flink-cdc (Apache-2.0) and its drivers send to MySQL 8.0, for the table shop.orders.
-- A model derived them from source code of several versions; they were not captured. Those marked unverified
-- were not found in the source. A blank line starts a new connection.
-- Incremental snapshot with GTIDs enabled. Chunk bounds and GTID sets are examples.
-- The pool is shown as one connection. The order of validation, discovery and splitting is unverified.
-- Newer MySqlConnection versions first try SHOW BINARY LOG STATUS and fall back on any error.
-- Connector/J sets the character set only if the session does not report utf8mb4.
-- Connector/J NativeSession (00d43c5e); the version comment is an example
/* mysql-connector-java-8.0.27 (Revision: e920b979015ae7117d60d72bcc8f077a839cd791) */SELECT  @@session.auto_increment_increment AS auto_increment_increment, @@character_set_client AS character_set_client, @@character_set_connection AS character_set_connection, @@character_set_results AS character_set_results, @@character_set_server AS character_set_server, @@collation_server AS collation_server, @@collation_connection AS collation_connection, @@init_connect AS init_connect, @@interactive_timeout AS interactive_timeout, @@license AS license, @@lower_case_table_names AS lower_case_table_names, @@max_allowed_packet AS max_allowed_packet, @@net_write_timeout AS net_write_timeout, @@performance_schema AS performance_schema, @@sql_mode AS sql_mode, @@system_time_zone AS system_time_zone, @@time_zone AS time_zone, @@transaction_isolation AS transaction_isolation, @@wait_timeout AS wait_timeout
-- Connector/J ConnectionImpl (unverified)
SET autocommit=1
-- HikariCP PoolBase (unverified)
SELECT @@session.transaction_read_only
SELECT @@session.transaction_isolation
-- MySqlValidator (3648a742)
SELECT VERSION()
SHOW GLOBAL VARIABLES LIKE 'binlog_format'
SHOW GLOBAL VARIABLES LIKE 'binlog_row_image'
SHOW GLOBAL VARIABLES LIKE 'binlog_row_value_options'
SELECT TIME_TO_SEC(TIMEDIFF(NOW(), UTC_TIMESTAMP()))
-- DebeziumUtils (03b9fe10)
SHOW VARIABLES
-- TableDiscoveryUtils (1fcdb018)
SHOW DATABASES
SHOW FULL TABLES IN `shop` where Table_Type = 'BASE TABLE'
-- MySqlSchema (0e7c4627)
SHOW CREATE TABLE `shop`.`orders`
-- MySqlSchema: only if the DDL yields no table definition
DESC `shop`.`orders`
-- MySqlChunkSplitter (0400e7bd), StatementUtils (35afa463): USE and SHOW end in a semicolon on the wire
SELECT MIN(`id`), MAX(`id`) FROM `shop`.`orders`
USE `shop`
SHOW TABLE STATUS LIKE 'orders'
-- StatementUtils: only for unevenly distributed keys; the second query only if the bound did not advance
SELECT MAX(`id`) FROM (SELECT `id` FROM `shop`.`orders` WHERE `id` >= 1 ORDER BY `id` ASC LIMIT 8096) AS T
SELECT MIN(`id`) FROM `shop`.`orders` WHERE `id` > 1

-- Connector/J NativeSession (00d43c5e); the version comment is an example
/* mysql-connector-java-8.0.27 (Revision: e920b979015ae7117d60d72bcc8f077a839cd791) */SELECT  @@session.auto_increment_increment AS auto_increment_increment, @@character_set_client AS character_set_client, @@character_set_connection AS character_set_connection, @@character_set_results AS character_set_results, @@character_set_server AS character_set_server, @@collation_server AS collation_server, @@collation_connection AS collation_connection, @@init_connect AS init_connect, @@interactive_timeout AS interactive_timeout, @@license AS license, @@lower_case_table_names AS lower_case_table_names, @@max_allowed_packet AS max_allowed_packet, @@net_write_timeout AS net_write_timeout, @@performance_schema AS performance_schema, @@sql_mode AS sql_mode, @@system_time_zone AS system_time_zone, @@time_zone AS time_zone, @@transaction_isolation AS transaction_isolation, @@wait_timeout AS wait_timeout
-- Connector/J ConnectionImpl (unverified)
SET autocommit=1
-- Snapshot reader. Other copies of the chunk query code disable autocommit before the SELECT; this commit does not.
-- MySqlConnection (01d90893): reads lower_case_table_names
SHOW VARIABLES
-- MySqlSnapshotSplitReadTask (0608820e), StatementUtils (35afa463): low watermark, single-chunk table, high watermark
SHOW MASTER STATUS
SELECT * FROM `shop`.`orders`
SHOW MASTER STATUS
-- MySqlConnection (01d90893): reads lower_case_table_names
SHOW VARIABLES
-- MySqlSnapshotSplitReadTask (0608820e), StatementUtils (35afa463): low watermark, first chunk of a larger table, high watermark
SHOW MASTER STATUS
SELECT * FROM `shop`.`orders` WHERE `id` <= 8097 AND NOT (`id` = 8097)
SHOW MASTER STATUS
-- MySqlConnection (01d90893): reads lower_case_table_names
SHOW VARIABLES
-- MySqlSnapshotSplitReadTask (0608820e), StatementUtils (35afa463): low watermark, middle chunk, high watermark
SHOW MASTER STATUS
SELECT * FROM `shop`.`orders` WHERE `id` >= 8097 AND NOT (`id` = 16193) AND `id` <= 16193
SHOW MASTER STATUS
-- MySqlConnection (01d90893): reads lower_case_table_names
SHOW VARIABLES
-- MySqlSnapshotSplitReadTask (0608820e), StatementUtils (35afa463): low watermark, last chunk, high watermark
SHOW MASTER STATUS
SELECT * FROM `shop`.`orders` WHERE `id` >= 16193
SHOW MASTER STATUS
-- MySqlStreamingChangeEventSource (050cf10d): backfill, after each chunk whose high watermark is after its low watermark
SHOW GLOBAL VARIABLES LIKE 'GTID_MODE'
SHOW MASTER STATUS
SELECT @@global.gtid_purged

-- mysql-binlog-connector-java BinaryLogClient
show global variables like 'binlog_checksum'
set @master_binlog_checksum= @@global.binlog_checksum
select @@server_id
-- BinaryLogClient: the period is unverified
set @master_heartbeat_period=48000000000
-- Next: COM_BINLOG_DUMP_GTID from the low watermark, until the high watermark is reached.

-- Connector/J NativeSession (00d43c5e); the version comment is an example
/* mysql-connector-java-8.0.27 (Revision: e920b979015ae7117d60d72bcc8f077a839cd791) */SELECT  @@session.auto_increment_increment AS auto_increment_increment, @@character_set_client AS character_set_client, @@character_set_connection AS character_set_connection, @@character_set_results AS character_set_results, @@character_set_server AS character_set_server, @@collation_server AS collation_server, @@collation_connection AS collation_connection, @@init_connect AS init_connect, @@interactive_timeout AS interactive_timeout, @@license AS license, @@lower_case_table_names AS lower_case_table_names, @@max_allowed_packet AS max_allowed_packet, @@net_write_timeout AS net_write_timeout, @@performance_schema AS performance_schema, @@sql_mode AS sql_mode, @@system_time_zone AS system_time_zone, @@time_zone AS time_zone, @@transaction_isolation AS transaction_isolation, @@wait_timeout AS wait_timeout
-- Connector/J ConnectionImpl (unverified)
SET autocommit=1
-- Schema discovery for the binlog phase (separate connection unverified).
-- TableDiscoveryUtils (1fcdb018)
SHOW DATABASES
SHOW FULL TABLES IN `shop` where Table_Type = 'BASE TABLE'
-- MySqlConnection (01d90893): reads lower_case_table_names
SHOW VARIABLES
-- MySqlSchema (0e7c4627)
SHOW CREATE TABLE `shop`.`orders`

-- Connector/J NativeSession (00d43c5e); the version comment is an example
/* mysql-connector-java-8.0.27 (Revision: e920b979015ae7117d60d72bcc8f077a839cd791) */SELECT  @@session.auto_increment_increment AS auto_increment_increment, @@character_set_client AS character_set_client, @@character_set_connection AS character_set_connection, @@character_set_results AS character_set_results, @@character_set_server AS character_set_server, @@collation_server AS collation_server, @@collation_connection AS collation_connection, @@init_connect AS init_connect, @@interactive_timeout AS interactive_timeout, @@license AS license, @@lower_case_table_names AS lower_case_table_names, @@max_allowed_packet AS max_allowed_packet, @@net_write_timeout AS net_write_timeout, @@performance_schema AS performance_schema, @@sql_mode AS sql_mode, @@system_time_zone AS system_time_zone, @@time_zone AS time_zone, @@transaction_isolation AS transaction_isolation, @@wait_timeout AS wait_timeout
-- Connector/J ConnectionImpl (unverified)
SET autocommit=1
-- MySqlConnection (01d90893): reads lower_case_table_names
SHOW VARIABLES
-- StatefulTaskContext (09aa6685): checks that the required GTIDs have not been purged
SHOW MASTER STATUS
SELECT GTID_SUBTRACT('3e11fa47-71ca-11e1-9e33-c80aa9429562:1-10', '3e11fa47-71ca-11e1-9e33-c80aa9429562:1-8')
SELECT @@global.gtid_purged
SELECT GTID_SUBTRACT('3e11fa47-71ca-11e1-9e33-c80aa9429562:9-10', '')
-- StatefulTaskContext: replaces that check if the offset has no GTID set
SHOW BINARY LOGS
-- MySqlStreamingChangeEventSource (050cf10d)
SHOW GLOBAL VARIABLES LIKE 'GTID_MODE'
SHOW MASTER STATUS
SELECT @@global.gtid_purged

-- mysql-binlog-connector-java BinaryLogClient
show global variables like 'binlog_checksum'
set @master_binlog_checksum= @@global.binlog_checksum
select @@server_id
-- BinaryLogClient: the period is unverified
set @master_heartbeat_period=48000000000
-- Next: COM_BINLOG_DUMP_GTID from the lowest high watermark.
