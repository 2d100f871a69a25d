{{- if .Values.serviceMonitor.enabled }}
{{- if dig "admin" "require_tls" false .Values.config }}
{{- fail "The chart's ServiceMonitor uses HTTP. With config.admin.require_tls, write one that has your CA." }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kingbus.name" . }}
  labels: {{ mergeOverwrite (include "kingbus.labels" . | fromYaml) (.Values.serviceMonitor.labels | default dict) | toJson }}
spec:
  selector:
    matchLabels: {{- include "kingbus.selector" . | nindent 6 }}
  endpoints:
    - port: admin
      relabelings:
        - {targetLabel: job, replacement: {{ include "kingbus.name" . }}}
      authorization:
        credentials: {name: {{ include "kingbus.secretName" . | quote }}, key: monitor.token}
{{- end }}
