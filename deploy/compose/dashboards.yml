# Grafana's dashboard provider.
apiVersion: 1
providers:
  - {name: kingbus, options: {path: /dashboards}}
