image:
  repository: kingbus
  # The default is the chart's appVersion.
  tag: ""
  # sha256:..., which takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of secrets for a private registry.
  pullSecrets: []

# The number of nodes, all of them voters: 1, 3, 5 or 7. It cannot change after the installation.
nodes: 3

# How long a terminating pod waits until every stream has a caught-up quorum without it. 0 disables the check.
stopWaitSeconds: 120

# The contents of kingbus.toml, with the same sections and keys. The chart sets the data directory, the listen
# addresses, the list of nodes and the paths of the secrets. A change triggers a rolling restart.
config:
  replicas:
    user: repl
  # retain_for: 7d
  # source:
  #   host: mysql
  #   user: kingbus
  # archive:
  #   url: s3://my-bucket/shop
  #   region: eu-central-1
  #   encrypt: false   # or key_file

# The password of config.source.user. It is required at the installation, unless existingSecret has it.
sourcePassword: ""

# A secret with the keys cluster.secret, replicas.password, admin.token, monitor.token and, with a source,
# source.password. By default, the chart generates one. Set this if the chart is rendered without access to the
# cluster, as in Argo CD, where every rendering would generate other values.
existingSecret: ""

# Names of further secrets whose keys become files in /etc/kingbus, such as certificates or the archive's key.
extraSecrets: []

# Further volumes and their mounts, for example a directory for the archive.
extraVolumes: []
extraVolumeMounts: []

# The container's environment, for example the archive's credentials.
env: []
envFrom: []
serviceAccountName: ""

storage:
  size: 100Gi
  # The default is the cluster's default class.
  className: ""
  # The share of a volume that a stream's binlog may fill, unless config has retain_for or retain_bytes. In either
  # case, 4 GiB or a fifth of a small volume is kept free. 0 sets no limit.
  retainPercent: 60

resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {memory: 1Gi}

# With `required`, each node runs on a different machine, and pods stay pending if there are too few. With
# `preferred`, the loss of one machine can lose quorum.
antiAffinity: required
nodeSelector: {}
tolerations: []
podAnnotations: {}
podLabels: {}
# Labels for the pods and all other objects.
commonLabels: {}
priorityClassName: ""

# On OpenShift, which assigns the IDs, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# The service through which replicas reach a node that is serving.
service:
  type: ClusterIP
  annotations: {}

# Scrapes every node with the monitoring token, as a job with the name of the StatefulSet. Requires the Prometheus
# Operator.
serviceMonitor:
  enabled: false
  labels: {}

# For a cluster that has permanently lost quorum; see docs/operations/disaster-recovery.md.
recover:
  # Stops all nodes, and runs `kingbus recover` on the volumes of the pods with these numbers.
  nodes: []
  # All pods whose volumes have survived. They join the recovered cluster with their streams.
  survivors: []
  # Starts a new cluster from the one pod in `nodes`. Otherwise, nothing is changed.
  forceNewCluster: false
  # Recovers only this stream.
  stream: ""
