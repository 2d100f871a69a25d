{{/* kingbus.toml: the user's settings, plus those that the pods' ports and volumes determine. */}}
{{- define "kingbus.config" -}}
{{- $name := include "kingbus.name" . -}}
{{- $nodes := list -}}
{{- range $id := untilStep 1 (int (add1 .Values.nodes)) 1 -}}
  {{- $nodes = append $nodes (dict "id" $id "address" (printf "%s-%d.%s-nodes:7307" $name $id $name)) -}}
{{- end -}}
{{- $own := dict
  "replicas" (dict "listen" "0.0.0.0:3307" "password_file" "/etc/kingbus/replicas.password")
  "admin" (dict "listen" "0.0.0.0:9306" "token_file" "/etc/kingbus/admin.token"
    "monitor_token_file" "/etc/kingbus/monitor.token")
  "cluster" (dict "listen" "0.0.0.0:7307" "secret_file" "/etc/kingbus/cluster.secret" "nodes" $nodes) -}}
{{- if .Values.config.source -}}
  {{- $_ := set $own "source" (dict "password_file" "/etc/kingbus/source.password") -}}
{{- end -}}
{{- include "kingbus.refuseOwnKeys" (list .Values.config $own) -}}
{{- include "kingbus.refuseUnsafeValues" (list "config" .Values.config) -}}
{{- $config := mergeOverwrite (deepCopy .Values.config) $own -}}
{{- $percent := int .Values.storage.retainPercent -}}
{{- if and $percent (not (hasKey $config "retain_bytes")) (not (hasKey $config "retain_for")) -}}
  {{- $bytes := include "kingbus.volumeBytes" . | int64 -}}
  {{- $_ := set $config "retain_bytes" (div (mul $bytes $percent) 100) -}}
  {{- /* Lagging readers may use half of the rest. */ -}}
  {{- $_ := set $config "retain_grace_bytes" (dig "retain_grace_bytes" (div (mul $bytes (sub 100 $percent)) 200) $config) -}}
{{- end -}}
{{- /* The other limits apply to each stream, so only this one protects the volume. An upgrade does not add
  it, because it could purge binlog. */ -}}
{{- $installed := dig "data" "kingbus.toml" "retain_free_bytes" (lookup "v1" "ConfigMap" .Release.Namespace $name) -}}
{{- if and $percent (contains "retain_free_bytes" $installed) (not (hasKey $config "retain_free_bytes")) -}}
  {{- $_ := set $config "retain_free_bytes" (min (div (include "kingbus.volumeBytes" . | int64) 5) 4294967296) -}}
{{- end -}}
data = "/var/lib/kingbus"
{{- range $key, $value := $config }}
  {{- if not (kindIs "map" $value) }}
{{ $key }} = {{ include "kingbus.tomlValue" $value }}
  {{- end }}
{{- end }}
{{- range $section, $keys := $config }}
  {{- if kindIs "map" $keys }}

[{{ $section }}]
    {{- range $key, $value := $keys }}
{{ $key }} = {{ include "kingbus.tomlValue" $value }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* The size of a node's volume, which may have been expanded since the installation. */}}
{{- define "kingbus.volumeBytes" -}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-1" (include "kingbus.name" .)) -}}
{{- $size := dig "spec" "resources" "requests" "storage" .Values.storage.size $claim | toString -}}
{{- $units := dict "m" 0.001 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12
  "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := get $units (regexFind "[A-Za-z]*$" $size) | required "The volume's size has an unknown unit. Set storage.retainPercent to 0." -}}
{{- mulf (regexReplaceAll "[A-Za-z]*$" $size "") $unit | int64 -}}
{{- end -}}

{{/* Fails if the user's settings have one of the chart's keys, or the inline form of one of its secrets. */}}
{{- define "kingbus.refuseOwnKeys" -}}
{{- $given := first . -}}
{{- if hasKey $given "data" -}}
  {{- fail "config.data is set by the chart. Remove it." -}}
{{- end -}}
{{- if hasKey (get $given "cluster" | default dict) "id" -}}
  {{- fail "config.cluster.id is set by the chart, for each pod. Remove it." -}}
{{- end -}}
{{- range $section, $keys := last . -}}
  {{- $givenKeys := get $given $section | default dict -}}
  {{- range $key, $_ := $keys -}}
    {{- if hasKey $givenKeys $key -}}
      {{- fail (printf "config.%s.%s is set by the chart. Remove it." $section $key) -}}
    {{- else if hasKey $givenKeys (trimSuffix "_file" $key) -}}
      {{- fail (printf "config.%s.%s would be stored in a ConfigMap. Use sourcePassword or existingSecret."
        $section (trimSuffix "_file" $key)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Fails on an inline secret at any depth, and on a null, which TOML does not have. Takes a path and its value. */}}
{{- define "kingbus.refuseUnsafeValues" -}}
{{- $path := first . -}}
{{- $value := last . -}}
{{- if kindIs "invalid" $value -}}
  {{- fail (printf "%s has no value. Set one, or remove it." $path) -}}
{{- else if regexMatch "[._](password|token|secret|secret_before)$" $path -}}
  {{- fail (printf "%s would be stored in a ConfigMap. Use %s_file with extraSecrets." $path $path) -}}
{{- else if or (kindIs "map" $value) (kindIs "slice" $value) -}}
  {{- range $key, $inner := $value -}}
    {{- include "kingbus.refuseUnsafeValues" (list (printf "%s.%v" $path $key) $inner) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Helm's toToml would write the whole numbers of a values file as floats. */}}
{{- define "kingbus.tomlValue" -}}
{{- $items := list -}}
{{- if kindIs "map" . -}}
  {{- range $key, $value := . -}}
    {{- $items = append $items (printf "%s = %s" $key (include "kingbus.tomlValue" $value)) -}}
  {{- end -}}
  { {{ join ", " $items }} }
{{- else if kindIs "slice" . -}}
  {{- range . -}}
    {{- $items = append $items (include "kingbus.tomlValue" .) -}}
  {{- end -}}
  [{{ join ", " $items }}]
{{- else -}}
  {{ toJson . }}
{{- end -}}
{{- end -}}
