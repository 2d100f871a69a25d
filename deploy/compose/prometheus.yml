# Scrapes all nodes with the read-only token, so that alerts still arrive when one node is down.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [/etc/prometheus/alerts.yml]
scrape_configs:
  - job_name: kingbus
    authorization: {credentials_file: /run/secrets/prometheus/monitor.token}
    static_configs:
      - targets: ["node1:9306", "node2:9306", "node3:9306"]
