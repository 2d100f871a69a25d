{{- $recover := .Values.recover | default dict }}
{{- $name := include "kingbus.name" . }}
{{- if and $recover.forceNewCluster (ne (len ($recover.nodes | default list)) 1) }}
{{- fail "recover.forceNewCluster needs exactly one node in recover.nodes: the one with the newest log." }}
{{- end }}
{{- if and $recover.stream $recover.survivors }}
{{- fail "recover.survivors is for a recovery of all streams. Omit it, or omit recover.stream." }}
{{- end }}
{{- /* The services, the StatefulSet and the disruption budget must not select these pods. */}}
{{- $labels := set (include "kingbus.labels" . | fromYaml) "app.kubernetes.io/name" "kingbus-recover" }}
{{- range $id := $recover.nodes }}
{{- if gt (int $id) (int $.Values.nodes) }}
{{- fail (printf "recover.nodes: there is no pod %s-%v." $name $id) }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so other values need another name.
  name: {{ trunc 44 $name }}-recover-{{ $id }}-{{ list $.Values $labels | toJson | sha256sum | trunc 8 }}
  labels: {{ toJson $labels }}
spec:
  # The data directory is locked until the node has stopped.
  backoffLimit: 4
  # Exit code 3 means that some streams were left out, which another run would not change.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {containerName: kingbus, operator: In, values: [3]}
  template:
    metadata:
      labels: {{ merge (dict) $labels ($.Values.podLabels | default dict) | toJson }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      restartPolicy: Never
      {{- include "kingbus.pod" $ | nindent 6 }}
      containers:
        - name: kingbus
          {{- include "kingbus.container" $ | nindent 10 }}
          args:
            - recover
            - --config=/etc/kingbus/kingbus.toml
            {{- with $recover.stream }}
            - {{ printf "--stream=%s" . | quote }}
            {{- end }}
            {{- with $recover.survivors }}
            - {{ printf "--survivors=%s" (join "," .) | quote }}
            {{- end }}
            {{- if $recover.forceNewCluster }}
            - --force-new-cluster
            - --yes
            {{- end }}
          env: {{ prepend ($.Values.env | default list) (dict "name" "KINGBUS_CLUSTER_ID" "value" (toString $id)) | toJson }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-{{ $id }}}
        {{- include "kingbus.volumes" $ | nindent 8 }}
{{- end }}
