#!/usr/bin/env bash
# Prepares the source; see docs/guides/sources.md. Once the container has restarted the server, commits wait
# until a quorum of nodes has stored them.
mysql --defaults-extra-file=/run/secrets/mysql/client.cnf <<SQL
CREATE USER 'kingbus'@'%' IDENTIFIED BY '$(cat /run/secrets/mysql/source.password)';
GRANT REPLICATION SLAVE, REFERENCES ON *.* TO 'kingbus'@'%';
-- For failover.
GRANT REPLICATION CLIENT, RELOAD, PROCESS, EVENT, REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN
  ON *.* TO 'kingbus'@'%';
-- For snapshots.
CREATE USER 'reader'@'%' IDENTIFIED BY '$(cat /run/secrets/mysql/reader.password)';
GRANT REPLICATION CLIENT ON *.* TO 'reader'@'%';
GRANT SELECT ON shop.* TO 'reader'@'%';
INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so';
SET PERSIST_ONLY rpl_semi_sync_source_timeout = 3600000;
SET PERSIST_ONLY rpl_semi_sync_source_enabled = ON;
SQL
