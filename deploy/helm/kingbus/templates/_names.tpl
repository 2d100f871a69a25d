{{/* The name of most objects. A StatefulSet's name has at most 52 characters. */}}
{{- define "kingbus.name" -}}
{{- $name := contains "kingbus" .Release.Name | ternary .Release.Name (printf "%s-kingbus" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "kingbus.secretName" -}}
{{- .Values.existingSecret | default (include "kingbus.name" .) -}}
{{- end -}}

{{- define "kingbus.selector" -}}
app.kubernetes.io/name: kingbus
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "kingbus.labels" -}}
{{ include "kingbus.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}
