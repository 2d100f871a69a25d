# A scrape job for a Prometheus in the same namespace. Mount the key monitor.token of the secret `kingbus` at the path
# below. The pods are scraped by name, so that one that is down or not ready is still a target.
scrape_configs:
  - job_name: kingbus
    authorization: {credentials_file: /etc/prometheus/kingbus/monitor.token}
    static_configs:
      - targets: ["kingbus-1.kingbus-nodes:9306", "kingbus-2.kingbus-nodes:9306", "kingbus-3.kingbus-nodes:9306"]
