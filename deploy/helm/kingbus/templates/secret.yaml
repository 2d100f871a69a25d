{{- if not .Values.existingSecret }}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace (include "kingbus.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kingbus.name" . }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and their data needs this cluster secret.
    helm.sh/resource-policy: keep
data:
  {{- range $key := list "cluster.secret" "admin.token" "monitor.token" }}
  {{ $key }}: {{ get $stored $key | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
  # MySQL replicas accept at most 32 characters.
  replicas.password: {{ get $stored "replicas.password" | default (randAlphaNum 32 | b64enc) | quote }}
  {{- if .Values.config.source }}
  {{- $password := .Values.sourcePassword | b64enc | default (get $stored "source.password") }}
  source.password: {{ required "config.source needs sourcePassword or existingSecret." $password | quote }}
  {{- end }}
{{- else if .Values.sourcePassword }}
{{- fail "sourcePassword has no effect with existingSecret. Put it in that secret as source.password." }}
{{- end }}
