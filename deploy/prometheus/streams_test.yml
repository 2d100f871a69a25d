# promtool test rules streams_test.yml
rule_files: [alerts.yml]
tests:
  # One alert per stream, however many nodes report it. Only the default stream has a text.
  - interval: 1m
    input_series:
      - series: 'kingbus_alert{instance="n1", stream="a", name="source-lost", severity="critical"}'
        values: "1x15"
      - series: 'kingbus_alert{instance="n2", stream="a", name="source-lost", severity="critical"}'
        values: "1x15"
      - series: 'kingbus_alert{instance="n1", stream="b", name="source-lost", severity="critical"}'
        values: "1x15"
      - series: 'kingbus_alert{instance="n1", name="source-lost", severity="critical"}'
        values: "1x15"
      - series: 'kingbus_finding{instance="n1", name="source-lost", urgency="critical", text="db1 is down"}'
        values: "1x15"
      - series: 'kingbus_alert{stream="b", name="stream-failed", severity="warning", node="2"}'
        values: "1x15"
    alert_rule_test:
      - eval_time: 12m
        alertname: KingbusCritical
        exp_alerts:
          - exp_labels: { severity: critical, name: source-lost }
            exp_annotations:
              summary: "db1 is down"
              description: >-
                See the section source-lost of docs/reference/alerts.md.
          - exp_labels: { severity: critical, name: source-lost, stream: a }
            exp_annotations:
              summary: "Stream a: source-lost"
              description: >-
                Run `kingbus status --stream a`. See the section source-lost of docs/reference/alerts.md.
          - exp_labels: { severity: critical, name: source-lost, stream: b }
            exp_annotations:
              summary: "Stream b: source-lost"
              description: >-
                Run `kingbus status --stream b`. See the section source-lost of docs/reference/alerts.md.
      - eval_time: 12m
        alertname: KingbusWarning
        exp_alerts:
          - exp_labels: { severity: warning, name: stream-failed, stream: b, node: "2" }
            exp_annotations:
              summary: "Stream b: stream-failed on node 2"
              description: >-
                Run `kingbus status --stream b`. See the section stream-failed of docs/reference/alerts.md.
  # A dead node or a filling disk is one alert. Replicas of different streams can share a server ID.
  - interval: 1m
    input_series:
      - series: 'kingbus_alert{name="node-unreachable", severity="warning", node="3"}'
        values: "1x15"
      - series: 'kingbus_finding{name="node-unreachable", urgency="warning", node="3", text="Node 3 is down"}'
        values: "1x15"
      - series: 'kingbus_disk_full_in_seconds{instance="n1", stream="a"}'
        values: "3600x15"
      - series: 'kingbus_disk_full_in_seconds{instance="n1", stream="b"}'
        values: "7200x15"
      - series: 'kingbus_replica_behind_seconds{stream="a", server_id="7"}'
        values: "600x15"
      - series: 'kingbus_replica_behind_seconds{stream="b", server_id="7"}'
        values: "0x15"
    alert_rule_test:
      - eval_time: 12m
        alertname: KingbusWarning
        exp_alerts:
          - exp_labels: { severity: warning, name: node-unreachable, node: "3" }
            exp_annotations:
              summary: "Node 3 is down"
              description: >-
                See the section node-unreachable of docs/reference/alerts.md.
      - eval_time: 12m
        alertname: KingbusDiskFullSoon
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1 }
            exp_annotations:
              summary: "The disk of n1 will be full in 1h 0m 0s"
              description: >-
                Reduce the retention with `kingbus retention set`, or add disk space.
      - eval_time: 12m
        alertname: KingbusReplicaSendLag
        exp_alerts:
          - exp_labels: { severity: warning, stream: a, server_id: "7" }
            exp_annotations:
              summary: "Stream a: The replica with server ID 7 has not caught up for 10m 0s"
              description: >-
                It reads too slowly or has stopped reading. Check its network, relay log space and applier.
  # Nothing fires for an unused default stream, a node without streams, or a notice.
  - interval: 1m
    input_series:
      - series: 'up{job="kingbus", instance="n1"}'
        values: "1x15"
      - series: 'up{job="kingbus", instance="n4"}'
        values: "1x15"
      - series: 'kingbus_serving{job="kingbus", instance="n1", stream="a"}'
        values: "1x15"
      - series: 'kingbus_alert{job="kingbus", stream="b", name="no-source", severity="notice"}'
        values: "1x15"
    promql_expr_test:
      - { expr: ALERTS, eval_time: 12m, exp_samples: [] }
  - interval: 1m
    input_series:
      - series: 'kingbus_quota_used_ratio{instance="n1", stream="growing"}'
        values: "0.5+0.002x60"
      - series: 'kingbus_quota_used_ratio{instance="n1", stream="steady"}'
        values: "0.7x60"
      - series: 'kingbus_quota_used_ratio{instance="n1", stream="purged"}'
        values: "0.6x5 0.5+0.003x55"
    alert_rule_test:
      - eval_time: 60m
        alertname: KingbusQuotaFullSoon
        exp_alerts:
          - exp_labels: { severity: warning, stream: growing }
            exp_annotations:
              summary: "Stream growing will reach its quota within 4 hours unless binlog is purged"
              description: "Check `kingbus retention --stream growing`, or raise the quota."
