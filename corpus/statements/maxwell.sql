-- The statements that zendesk/maxwell (Apache-2.0) and its drivers send to MySQL 8.0, for the table shop.orders.
-- A model derived them from source code of several versions; they were not captured. Those marked unverified
-- were not found in the source. A blank line starts a new connection.
-- First start, then a bootstrap. Only replication_host is covered; its pool is shown as one connection.
-- Connector/J NativeSession (00d43c5e); the version comment is an example
/* mysql-connector-java-8.0.27 (Revision: e920b979015ae7117d60d72bcc8f077a839cd791) */SELECT  @@session.auto_increment_increment AS auto_increment_increment, @@character_set_client AS character_set_client, @@character_set_connection AS character_set_connection, @@character_set_results AS character_set_results, @@character_set_server AS character_set_server, @@collation_server AS collation_server, @@collation_connection AS collation_connection, @@init_connect AS init_connect, @@interactive_timeout AS interactive_timeout, @@license AS license, @@lower_case_table_names AS lower_case_table_names, @@max_allowed_packet AS max_allowed_packet, @@net_write_timeout AS net_write_timeout, @@performance_schema AS performance_schema, @@sql_mode AS sql_mode, @@system_time_zone AS system_time_zone, @@time_zone AS time_zone, @@transaction_isolation AS transaction_isolation, @@wait_timeout AS wait_timeout
-- Connector/J NativeCharsetSettings (4c98c11e)
SET character_set_results = NULL
-- Connector/J ConnectionImpl (unverified)
SET autocommit=1
-- c3p0 NewPooledConnection (unverified)
SELECT @@session.transaction_isolation
SELECT @@session.transaction_read_only
-- MaxwellContext
SELECT @@server_id as server_id
-- MaxwellMysqlStatus
SHOW VARIABLES LIKE 'server_id'
SHOW VARIABLES LIKE 'log_bin'
SHOW VARIABLES LIKE 'binlog_format'
SHOW VARIABLES LIKE 'binlog_row_image'
-- MaxwellMysqlStatus: only with gtid_mode; all three must be ON
SHOW VARIABLES LIKE 'gtid_mode'
SHOW VARIABLES LIKE 'log_slave_updates'
SHOW VARIABLES LIKE 'enforce_gtid_consistency'
-- BinlogPosition (018a0001)
SHOW MASTER STATUS
-- MaxwellMysqlStatus
select @@lower_case_table_names
-- SchemaCapturer: the three middle queries repeat per database
SELECT SCHEMA_NAME, DEFAULT_CHARACTER_SET_NAME FROM INFORMATION_SCHEMA.SCHEMATA ORDER BY SCHEMA_NAME
SELECT TABLES.TABLE_NAME, CCSA.CHARACTER_SET_NAME FROM INFORMATION_SCHEMA.TABLES JOIN information_schema.COLLATION_CHARACTER_SET_APPLICABILITY AS CCSA ON TABLES.TABLE_COLLATION = CCSA.COLLATION_NAME WHERE TABLES.TABLE_SCHEMA = 'shop'
SELECT TABLE_NAME,COLUMN_NAME, DATA_TYPE, CHARACTER_SET_NAME, ORDINAL_POSITION, COLUMN_TYPE, DATETIME_PRECISION, COLUMN_KEY FROM `information_schema`.`COLUMNS` WHERE TABLE_SCHEMA = 'shop' ORDER BY TABLE_NAME, ORDINAL_POSITION
SELECT TABLE_NAME, COLUMN_NAME, ORDINAL_POSITION FROM information_schema.KEY_COLUMN_USAGE WHERE CONSTRAINT_NAME = 'PRIMARY' AND TABLE_SCHEMA = 'shop' ORDER BY TABLE_NAME, ORDINAL_POSITION
select @@character_set_server
-- SynchronousBootstrapper: the rest runs when a bootstrap is requested (driver's USE syntax unverified)
USE `shop`
-- MaxwellMysqlStatus
select @@lower_case_table_names
-- SchemaCapturer: the three middle queries repeat per database
SELECT SCHEMA_NAME, DEFAULT_CHARACTER_SET_NAME FROM INFORMATION_SCHEMA.SCHEMATA WHERE SCHEMA_NAME IN ('shop') ORDER BY SCHEMA_NAME
SELECT TABLES.TABLE_NAME, CCSA.CHARACTER_SET_NAME FROM INFORMATION_SCHEMA.TABLES JOIN information_schema.COLLATION_CHARACTER_SET_APPLICABILITY AS CCSA ON TABLES.TABLE_COLLATION = CCSA.COLLATION_NAME WHERE TABLES.TABLE_SCHEMA = 'shop'  AND TABLES.TABLE_NAME IN ('orders')
SELECT TABLE_NAME,COLUMN_NAME, DATA_TYPE, CHARACTER_SET_NAME, ORDINAL_POSITION, COLUMN_TYPE, DATETIME_PRECISION, COLUMN_KEY FROM `information_schema`.`COLUMNS` WHERE TABLE_SCHEMA = 'shop' ORDER BY TABLE_NAME, ORDINAL_POSITION
SELECT TABLE_NAME, COLUMN_NAME, ORDINAL_POSITION FROM information_schema.KEY_COLUMN_USAGE WHERE CONSTRAINT_NAME = 'PRIMARY' AND TABLE_SCHEMA = 'shop' ORDER BY TABLE_NAME, ORDINAL_POSITION
select @@character_set_server

-- Connector/J NativeSession (00d43c5e); the version comment is an example
/* mysql-connector-java-8.0.27 (Revision: e920b979015ae7117d60d72bcc8f077a839cd791) */SELECT  @@session.auto_increment_increment AS auto_increment_increment, @@character_set_client AS character_set_client, @@character_set_connection AS character_set_connection, @@character_set_results AS character_set_results, @@character_set_server AS character_set_server, @@collation_server AS collation_server, @@collation_connection AS collation_connection, @@init_connect AS init_connect, @@interactive_timeout AS interactive_timeout, @@license AS license, @@lower_case_table_names AS lower_case_table_names, @@max_allowed_packet AS max_allowed_packet, @@net_write_timeout AS net_write_timeout, @@performance_schema AS performance_schema, @@sql_mode AS sql_mode, @@system_time_zone AS system_time_zone, @@time_zone AS time_zone, @@transaction_isolation AS transaction_isolation, @@wait_timeout AS wait_timeout
-- Connector/J NativeCharsetSettings (4c98c11e)
SET character_set_results = NULL
-- Connector/J ConnectionImpl (unverified)
SET autocommit=1
-- SynchronousBootstrapper: dedicated connection, no lock or transaction
USE `shop`
-- Connector/J StatementImpl: streaming result set (unverified)
SET net_write_timeout=600
-- SynchronousBootstrapper
select * from `shop`.orders order by id
-- Connector/J ResultsetRowsStreaming: restores the timeout (unverified)
SET net_write_timeout=60

-- mysql-binlog-connector-java BinaryLogClient
show global variables like 'binlog_checksum'
set @master_binlog_checksum= @@global.binlog_checksum
select @@server_id
-- If binlog heartbeats are enabled, it also sets @master_heartbeat_period.
-- Next: COM_BINLOG_DUMP, or COM_BINLOG_DUMP_GTID with gtid_mode. The dump does not wait for a bootstrap.
