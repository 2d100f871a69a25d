# promtool test rules replica_alerts_test.yml
rule_files: [replica_alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'mysql_slave_status_slave_sql_running{instance="old"}', values: "0x10"}
      - {series: 'mysql_slave_status_replica_sql_running{instance="new"}', values: "0x10"}
      - {series: 'mysql_slave_status_replica_sql_running{instance="slow"}', values: "1x10"}
      - {series: 'mysql_slave_status_seconds_behind_source{instance="slow"}', values: "600x10"}
      - {series: 'mysql_slave_status_sql_delay{instance="slow"}', values: "0x10"}
      # Delayed on purpose.
      - {series: 'mysql_slave_status_seconds_behind_master{instance="delayed"}', values: "3600x10"}
      - {series: 'mysql_slave_status_sql_delay{instance="delayed"}', values: "3600x10"}
    alert_rule_test:
      - eval_time: 2m
        alertname: MysqlReplicaNotApplying
        exp_alerts:
          - exp_labels: {severity: warning, instance: old}
            exp_annotations:
              summary: "The replica old has stopped applying transactions"
              description: "Check Last_SQL_Error in SHOW REPLICA STATUS."
          - exp_labels: {severity: warning, instance: new}
            exp_annotations:
              summary: "The replica new has stopped applying transactions"
              description: "Check Last_SQL_Error in SHOW REPLICA STATUS."
      - eval_time: 6m
        alertname: MysqlReplicaApplyLag
        exp_alerts:
          - exp_labels: {severity: warning, instance: slow}
            exp_annotations:
              summary: "The replica slow applies transactions 10m 0s late"
              description: "Look for long transactions and lock waits on the replica."
