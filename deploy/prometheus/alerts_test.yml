# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      # Two nodes say the same: one alert.
      - series: 'kingbus_finding{job="kingbus", instance="a:9306", name="source-lost", urgency="critical", node="", text="Cannot replicate from the source db1:3306: refused"}'
        values: "_x2 1x8 stale"
      - series: 'kingbus_finding{job="kingbus", instance="b:9306", name="source-lost", urgency="critical", node="", text="Cannot replicate from the source db1:3306: refused"}'
        values: "_x2 1x8 stale"
      - series: 'kingbus_finding{job="kingbus", instance="a:9306", name="node-unreachable", urgency="warning", node="3", text="Node 3 (c:7307) is unreachable"}'
        values: "1x40"
      - series: 'up{job="kingbus", instance="c:9306"}'
        values: "0x40"
      - series: 'kingbus_disk_full_in_seconds{job="kingbus", instance="a:9306"}'
        values: "86400x60"
    alert_rule_test:
      - eval_time: 15s
        alertname: KingbusCritical
        exp_alerts: []
      - eval_time: 1m
        alertname: KingbusCritical
        exp_alerts:
          - exp_labels: { severity: critical, job: kingbus, name: source-lost }
            exp_annotations:
              summary: "Cannot replicate from the source db1:3306: refused"
              description: "See the section source-lost of docs/reference/alerts.md."
      - eval_time: 4m
        alertname: KingbusCritical
        exp_alerts: []
      - eval_time: 30s
        alertname: KingbusWarning
        exp_alerts: []
      - eval_time: 2m
        alertname: KingbusWarning
        exp_alerts:
          - exp_labels: { severity: warning, job: kingbus, name: node-unreachable, node: "3" }
            exp_annotations:
              summary: "Node 3 (c:7307) is unreachable"
              description: "See the section node-unreachable of docs/reference/alerts.md."
      - eval_time: 2m
        alertname: KingbusDown
        exp_alerts:
          - exp_labels: { severity: warning, job: kingbus, instance: "c:9306" }
            exp_annotations:
              summary: "Prometheus cannot scrape the node c:9306"
              description: "Check that `kingbus serve` is running, admin.listen is reachable, and the monitoring token is valid."
      - eval_time: 11m
        alertname: KingbusDiskFullSoon
        exp_alerts:
          - exp_labels: { severity: warning, job: kingbus, instance: "a:9306" }
            exp_annotations:
              summary: "The disk of a:9306 will be full in 1d 0h 0m 0s"
              description: "Reduce the retention with `kingbus retention set`, or add disk space."
  # No text lasts for a minute, and the warning still fires, with the current text.
  - interval: 15s
    input_series:
      - series: 'kingbus_finding{job="kingbus", name="purge-hindered", urgency="warning", node="1", text="first"}'
        values: "1 1 stale"
      - series: 'kingbus_finding{job="kingbus", name="purge-hindered", urgency="warning", node="1", text="second"}'
        values: "_ _ 1 1 stale"
      - series: 'kingbus_finding{job="kingbus", name="purge-hindered", urgency="warning", node="1", text="third"}'
        values: "_ _ _ _ 1 1 stale"
      - series: 'kingbus_finding{job="kingbus", name="purge-hindered", urgency="warning", node="1", text="fourth"}'
        values: "_ _ _ _ _ 1 stale"
    alert_rule_test:
      - eval_time: 1m
        alertname: KingbusWarning
        exp_alerts:
          - exp_labels: { severity: warning, job: kingbus, name: purge-hindered, node: "1" }
            exp_annotations:
              summary: "third"
              description: "See the section purge-hindered of docs/reference/alerts.md."
      - eval_time: 75s
        alertname: KingbusWarning
        exp_alerts:
          - exp_labels: { severity: warning, job: kingbus, name: purge-hindered, node: "1" }
            exp_annotations:
              summary: "fourth; third"
              description: "See the section purge-hindered of docs/reference/alerts.md."
      - eval_time: 90s
        alertname: KingbusWarning
        exp_alerts: []
  # A replica that has stopped reading raises an alert, and a slow one-shot reader does not.
  - interval: 1m
    input_series:
      - series: 'kingbus_replica_behind_seconds{job="kingbus", client="repl@a:1", server_id="7"}'
        values: "0+60x15"
      - series: 'kingbus_replica_behind_seconds{job="kingbus", client="repl@b:1", server_id="0"}'
        values: "0+60x15"
    alert_rule_test:
      - eval_time: 12m
        alertname: KingbusReplicaSendLag
        exp_alerts:
          - exp_labels: { severity: warning, job: kingbus, server_id: "7" }
            exp_annotations:
              summary: "The replica with server ID 7 has not caught up for 12m 0s"
              description: "It reads too slowly or has stopped reading. Check its network, relay log space and applier."
  - interval: 1m
    input_series:
      - series: 'kingbus_failovers_total{job="kingbus", instance="a:9306", stream="shop"}'
        values: "0 0 1x30"
      - series: 'kingbus_panics_total{job="kingbus", instance="a:9306"}'
        values: "0 0 1x30"
    alert_rule_test:
      - eval_time: 3m
        alertname: KingbusFailover
        exp_alerts:
          - exp_labels: { severity: warning, job: kingbus, stream: shop }
            exp_annotations:
              summary: "Stream shop: A failover has replaced the source"
              description: "`kingbus failover --stream shop` shows its cause, downtime and loss."
      - eval_time: 20m
        alertname: KingbusFailover
        exp_alerts: []
      - eval_time: 3m
        alertname: KingbusPanic
        exp_alerts:
          - exp_labels: { severity: warning, job: kingbus, instance: "a:9306" }
            exp_annotations:
              summary: "A task on a:9306 has panicked"
              description: "Report the panic and its backtrace from the server log."
