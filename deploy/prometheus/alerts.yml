# Prometheus alert rules for kingbus; see docs/operations/monitoring.md. The nodes detect problems themselves
# (docs/reference/alerts.md), and the first two rules forward their alerts. Every node reports on the whole
# cluster, so use one job per cluster.
#
# An alert's text can change while it is active. It must not be a label of the result, or each change would restart the
# `for` period. The summary looks it up instead.
#
# With several sources, an alert of a stream other than `default` has the label `stream` and no text.
groups:
  - name: kingbus
    rules:
      - alert: KingbusCritical
        expr: >-
          max by (job, name, node) (kingbus_finding{urgency="critical"}) > 0
          or max by (job, stream, name, node) (kingbus_alert{severity="critical", stream!=""}) > 0
        labels:
          severity: critical
        annotations: &forwarded
          summary: >-
            {{- if $labels.stream -}}
            Stream {{ $labels.stream }}: {{ $labels.name }}{{ with $labels.node }} on node {{ . }}{{ end }}
            {{- else -}}
            {{- $series := printf "kingbus_finding{job=%q,name=%q,node=%q}" $labels.job $labels.name $labels.node -}}
            {{- range $i, $alert := printf "max by (text) (%s)" $series | query | sortByLabel "text" -}}
            {{- if $i }}; {{ end }}{{ $alert.Labels.text -}}
            {{- end -}}
            {{- end -}}
          description: >-
            {{ with $labels.stream }}Run `kingbus status --stream {{ . }}`. {{ end -}}
            See the section {{ $labels.name }} of docs/reference/alerts.md.
      - alert: KingbusWarning
        expr: >-
          max by (job, name, node) (kingbus_finding{urgency="warning"}) > 0
          or max by (job, stream, name, node) (kingbus_alert{severity="warning", stream!=""}) > 0
        for: 1m
        labels:
          severity: warning
        annotations: *forwarded
      # If all nodes are down, this is the only alert.
      - alert: KingbusDown
        expr: up{job="kingbus"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape the node {{ $labels.instance }}"
          description: "Check that `kingbus serve` is running, admin.listen is reachable, and the monitoring token is valid."
      # The streams of a node share its disk.
      - alert: KingbusDiskFullSoon
        expr: min without (stream) (kingbus_disk_full_in_seconds) < 2 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}"
          description: "Reduce the retention with `kingbus retention set`, or add disk space."
      # The nodes warn at 80%. This rule catches fast growth earlier. Purges make the usage fall, so it ignores
      # streams that had one within the hour.
      - alert: KingbusQuotaFullSoon
        expr: >-
          max by (job, stream) (
          predict_linear(kingbus_quota_used_ratio[1h], 4 * 3600) > 1
          and kingbus_quota_used_ratio > 0.5 and resets(kingbus_quota_used_ratio[1h]) == 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Stream {{ $labels.stream }} will reach its quota within 4 hours unless binlog is purged"
          description: "Check `kingbus retention --stream {{ $labels.stream }}`, or raise the quota."
      # Server ID 0 is a one-shot reader, such as mysqlbinlog.
      - alert: KingbusReplicaSendLag
        expr: max by (job, stream, server_id) (kingbus_replica_behind_seconds{server_id!="0"}) > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ with $labels.stream }}Stream {{ . }}: {{ end -}}
            The replica with server ID {{ $labels.server_id }} has not caught up for
            {{ $value | humanizeDuration }}
          description: "It reads too slowly or has stopped reading. Check its network, relay log space and applier."
      # Once the old source is attached again, no other alert shows that it failed.
      - alert: KingbusFailover
        expr: sum by (job, stream) (increase(kingbus_failovers_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ with $labels.stream }}Stream {{ . }}: {{ end }}A failover has replaced the source"
          description: "`kingbus failover{{ with $labels.stream }} --stream {{ . }}{{ end }}` shows its cause, downtime and loss."
      - alert: KingbusPanic
        expr: increase(kingbus_panics_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "A task on {{ $labels.instance }} has panicked"
          description: "Report the panic and its backtrace from the server log."
