# Sets every optional value of the chart, for ci/deploy and ci/chart-test.
image: {repository: registry.example.com/kingbus, tag: custom, pullSecrets: [registry]}
config:
  source: {host: mysql, user: kingbus}
  archive: {url: "s3://my-bucket/shop", key_file: /etc/kingbus/archive.key}
existingSecret: own
extraSecrets: [archive-key]
env: [{name: KINGBUS_LOG, value: debug}]
envFrom: [{secretRef: {name: bucket}}]
serviceAccountName: archiver
storage: {className: fast}
antiAffinity: preferred
nodeSelector: {disk: nvme}
tolerations: [{key: databases, operator: Exists}]
podAnnotations: {team: databases}
priorityClassName: databases
service: {type: LoadBalancer, annotations: {team: databases}}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
