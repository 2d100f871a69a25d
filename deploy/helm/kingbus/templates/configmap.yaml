apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kingbus.name" . }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
data:
  kingbus.toml: |
    {{- include "kingbus.config" . | nindent 4 }}
