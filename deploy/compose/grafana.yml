# Grafana's data source for deploy/grafana/kingbus.json.
apiVersion: 1
datasources:
  - {name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}
