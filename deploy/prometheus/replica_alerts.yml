# Prometheus alert rules for the appliers of MySQL replicas, which kingbus cannot see. They need mysqld_exporter on each
# replica. Its metrics follow the columns of SHOW SLAVE STATUS or SHOW REPLICA STATUS, so each rule has both names.
groups:
  - name: kingbus-replicas
    rules:
      - alert: MysqlReplicaNotApplying
        expr: (mysql_slave_status_slave_sql_running or mysql_slave_status_replica_sql_running) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The replica {{ $labels.instance }} has stopped applying transactions"
          description: "Check Last_SQL_Error in SHOW REPLICA STATUS."
      - alert: MysqlReplicaApplyLag
        expr: >-
          (mysql_slave_status_seconds_behind_master or mysql_slave_status_seconds_behind_source)
          - mysql_slave_status_sql_delay > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The replica {{ $labels.instance }} applies transactions {{ $value | humanizeDuration }} late"
          description: "Look for long transactions and lock waits on the replica."
