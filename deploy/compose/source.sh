#!/usr/bin/env bash
# What the source needs, see docs/guides/sources.md. From its next start on, which is at once, commits wait until a majority of
# the nodes has them.
mysql --defaults-extra-file=/run/secrets/mysql/client.cnf <<SQL
CREATE USER 'kingbus'@'%' IDENTIFIED BY '$(cat /run/secrets/mysql/source.password)';
GRANT REPLICATION SLAVE ON *.* TO 'kingbus'@'%';
INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so';
SET PERSIST_ONLY rpl_semi_sync_source_timeout = 3600000;
SET PERSIST_ONLY rpl_semi_sync_source_enabled = ON;
SQL
