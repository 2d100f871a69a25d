apiVersion: v2
name: kingbus
description: A distributed binlog server for MySQL and MariaDB
type: application
version: 1.2.0
appVersion: 1.2.0
# Pod ordinals that start at 1 are stable since 1.31.
kubeVersion: ">=1.31.0-0"
keywords: [mysql, mariadb, binlog, replication, cdc]
