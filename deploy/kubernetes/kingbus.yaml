apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kingbus
  labels: {app: kingbus}
spec:
  serviceName: kingbus-nodes
  replicas: 3
  ordinals: {start: 1}
  # A new cluster elects its first leader only once all nodes are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: kingbus}
  template:
    metadata:
      labels: {app: kingbus}
    spec:
      # Each pod runs on a different machine, so that losing one machine cannot lose quorum.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: kingbus}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # On SIGTERM a node transfers leadership and its replicas fail over, which takes two seconds.
      # Before that, the preStop hook waits until every stream can spare the node.
      terminationGracePeriodSeconds: 150
      containers:
        - name: kingbus
          image: kingbus
          env:
            - name: KINGBUS_CLUSTER_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # A failover points servers at this name. The limit is 60 characters, which leaves 36 for the namespace.
            - name: KINGBUS_REPORT_HOST
              value: kingbus-$(KINGBUS_CLUSTER_ID).kingbus-nodes.$(NAMESPACE)
          ports:
            - {name: replicas, containerPort: 3307}
            - {name: nodes, containerPort: 7307}
            - {name: admin, containerPort: 9306}
          lifecycle:
            preStop:
              exec:
                command: [kingbus, members, ok-to-stop, --best-effort, --wait, 120s]
          # A restarted pod halts a rollout until its streams have caught up. Other pods stay ready meanwhile.
          readinessProbe:
            httpGet: {path: "/readyz?caught_up=true", port: admin}
            periodSeconds: 2
            timeoutSeconds: 3
          # Fails only if the process hangs. A node that is catching up or has no leader is not restarted.
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 7
            failureThreshold: 6
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kingbus}
            - {name: config, mountPath: /etc/kingbus, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: kingbus}
              - secret: {name: kingbus}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
---
# Gives each pod a DNS name, even while it is not ready. The other nodes and Prometheus use it.
apiVersion: v1
kind: Service
metadata:
  name: kingbus-nodes
  labels: {app: kingbus}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: kingbus}
  ports:
    - {name: nodes, port: 7307}
    - {name: admin, port: 9306}
---
# Routes replicas to a node that is serving.
apiVersion: v1
kind: Service
metadata:
  name: kingbus
  labels: {app: kingbus}
spec:
  selector: {app: kingbus}
  ports:
    - {name: replicas, port: 3307, targetPort: replicas}
---
# Routes HTTP clients to a node that is serving.
apiVersion: v1
kind: Service
metadata:
  name: kingbus-admin
  labels: {app: kingbus}
spec:
  selector: {app: kingbus}
  ports:
    - {name: api, port: 9306, targetPort: admin}
---
# Preserves quorum when machines are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kingbus
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kingbus}
