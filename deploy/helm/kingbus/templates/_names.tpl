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
{{- $own := dict
  "app.kubernetes.io/version" .Chart.AppVersion
  "app.kubernetes.io/managed-by" .Release.Service
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version) -}}
{{- merge $own (include "kingbus.selector" . | fromYaml) (.Values.commonLabels | default dict) | toYaml -}}
{{- end -}}

{{/* A name that outlives the pod's IP address. MySQL allows 60 characters, so a long one gives way to the service's. */}}
{{- define "kingbus.reportHost" -}}
{{- $name := include "kingbus.name" . -}}
{{- $domain := printf "%s-nodes.%s" $name .Release.Namespace -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
{{- if le (len (printf "%s-1.%s" $name $domain)) 60 -}}
  {{ $name }}-$(KINGBUS_CLUSTER_ID).{{ $domain }}
{{- else -}}
  {{ le (len $service) 60 | ternary $service $name }}
{{- end -}}
{{- end -}}
