#!/usr/bin/env bash
# Configures an empty replica that fails over between nodes; see docs/guides/replicas.md. Replication starts
# when the container restarts the server after initialization.
mysql --defaults-extra-file=/run/secrets/mysql/client.cnf <<SQL
-- For when it is promoted.
INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so';
RESET BINARY LOGS AND GTIDS;
CHANGE REPLICATION SOURCE TO SOURCE_HOST='node1', SOURCE_PORT=3307, SOURCE_USER='repl',
  SOURCE_PASSWORD='$(cat /run/secrets/mysql/replicas.password)', SOURCE_AUTO_POSITION=1, SOURCE_SSL=1,
  SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT=1, SOURCE_HEARTBEAT_PERIOD=0.5,
  SOURCE_CONNECTION_AUTO_FAILOVER=1;
SELECT asynchronous_connection_failover_add_source('', 'node1', 3307, '', 50);
SELECT asynchronous_connection_failover_add_source('', 'node2', 3307, '', 50);
SELECT asynchronous_connection_failover_add_source('', 'node3', 3307, '', 50);
SET PERSIST replica_net_timeout = 2;
SET PERSIST super_read_only = 1;
SQL
