# Sets every optional value of the chart but `recover`, for ci/lint and ci/chart-test.
image:
  repository: registry.example.com/kingbus
  tag: custom
  digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
  pullSecrets: [registry]
config:
  source: {host: mysql, user: kingbus}
  archive: {url: "s3://my-bucket/shop", key_file: /etc/kingbus/archive.key}
existingSecret: own
extraSecrets: [archive-key]
env: [{name: KINGBUS_LOG, value: debug}]
envFrom: [{secretRef: {name: bucket}}]
serviceAccountName: archiver
storage: {className: fast, retainPercent: 50}
antiAffinity: preferred
nodeSelector: {disk: nvme}
tolerations: [{key: databases, operator: Exists}]
podAnnotations: {team: databases}
podLabels: {azure.workload.identity/use: "true"}
commonLabels: {team: databases}
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
securityContext: {privileged: false}
extraVolumes: [{name: archive, persistentVolumeClaim: {claimName: archive}}]
extraVolumeMounts: [{name: archive, mountPath: /archive}]
priorityClassName: databases
service: {type: LoadBalancer, annotations: {team: databases}}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
