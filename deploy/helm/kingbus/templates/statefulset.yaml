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
  replicas: {{ .Values.nodes }}
  ordinals: {start: 1}
  # A new cluster elects its first leader only once all nodes are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "kingbus.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kingbus.labels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "kingbus.config" . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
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
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kingbus
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: KINGBUS_CLUSTER_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          envFrom: {{ toJson .Values.envFrom }}
          ports:
            - {name: replicas, containerPort: 3307}
            - {name: nodes, containerPort: 7307}
            - {name: admin, containerPort: 9306}
          {{- $scheme := dig "admin" "require_tls" false .Values.config | ternary "HTTPS" "HTTP" }}
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 3
          # Fails only if the process hangs. A node that is catching up or has no leader is not restarted.
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 7
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kingbus}
            - {name: config, mountPath: /etc/kingbus, readOnly: true}
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: {{ $name }}}
              {{- range prepend .Values.extraSecrets (include "kingbus.secretName" .) }}
              - secret: {name: {{ quote . }}}
              {{- end }}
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
