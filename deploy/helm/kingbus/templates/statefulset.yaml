{{- $name := include "kingbus.name" . }}
{{- $installed := dig "metadata" "annotations" "kingbus/nodes" "" (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- if and $installed (ne $installed (toString .Values.nodes)) }}
{{- fail (printf "This cluster has %s nodes. Changing `nodes` would not change its Raft membership, and can lose quorum." $installed) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
  annotations:
    kingbus/nodes: {{ .Values.nodes | quote }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ if (.Values.recover).nodes }}0{{ else }}{{ .Values.nodes }}{{ end }}
  ordinals: {start: 1}
  # A new cluster elects its first leader only once all nodes are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "kingbus.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "kingbus.labels" . | fromYaml) (.Values.podLabels | default dict) | toJson }}
      annotations:
        checksum/config: {{ include "kingbus.config" . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- $wait := hasKey .Values "stopWaitSeconds" | ternary .Values.stopWaitSeconds 120 | int }}
      terminationGracePeriodSeconds: {{ add $wait 30 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "kingbus.selector" . | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{- include "kingbus.selector" $ | nindent 20 }}
            {{- end }}
      {{- include "kingbus.pod" . | nindent 6 }}
      containers:
        - name: kingbus
          {{- include "kingbus.container" . | nindent 10 }}
          env:
            - name: KINGBUS_CLUSTER_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            {{- if not (toJson .Values.env | contains `"name":"KINGBUS_REPORT_HOST"`) }}
            - {name: KINGBUS_REPORT_HOST, value: {{ include "kingbus.reportHost" . | quote }}}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: replicas, containerPort: 3307}
            - {name: nodes, containerPort: 7307}
            - {name: admin, containerPort: 9306}
          {{- $scheme := dig "admin" "require_tls" false .Values.config | ternary "HTTPS" "HTTP" }}
          {{- if $wait }}
          # Waits until every stream can spare this node.
          lifecycle:
            preStop:
              exec:
                command: [kingbus, members, ok-to-stop, --best-effort, --wait, "{{ $wait }}s"]
          {{- end }}
          # A restarted pod halts a rollout until its streams have caught up. Other pods stay ready meanwhile.
          readinessProbe:
            httpGet: {path: "/readyz?caught_up=true", port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 3
          # Fails only if the process hangs. A node that is catching up or has no leader is not restarted.
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 7
            failureThreshold: 6
      volumes: {{- include "kingbus.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
