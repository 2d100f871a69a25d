# Preserves quorum when machines are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kingbus.name" . }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kingbus.selector" . | nindent 6 }}
