# A source, three nodes, two replicas, Prometheus and Grafana on one machine: docker compose up --detach --wait
# See docs/getting-started/containers.md.
name: kingbus

x-node: &node
  image: kingbus:1.2.0
  depends_on:
    source: {condition: service_healthy}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: [CMD, kingbus, health]
    interval: 5s
    start_period: 60s

x-mysql: &mysql
  image: mysql:9.7
  restart: unless-stopped
  environment:
    MYSQL_ROOT_PASSWORD_FILE: /run/secrets/mysql/root.password
  healthcheck:
    # Uses TCP, which the server opens only after it is initialized.
    test: [CMD, mysqladmin, ping, --host=127.0.0.1, --silent]
    interval: 5s
    start_period: 300s

x-replica: &replica
  <<: *mysql
  depends_on:
    node1: {condition: service_healthy}
  healthcheck:
    # Also fails if replication is configured, but the applier has stopped.
    test:
      - CMD-SHELL
      - >-
        mysql --defaults-extra-file=/run/secrets/mysql/client.cnf --host=127.0.0.1 --skip-column-names --execute
        "SELECT COUNT(*) >= (SELECT COUNT(*) FROM mysql.slave_master_info WHERE Host <> '')
        FROM performance_schema.replication_applier_status WHERE SERVICE_STATE = 'ON'" | grep -qx 1
    interval: 5s
    start_period: 300s

services:
  # Generates the secrets for this installation on the first run, and exits.
  secrets:
    image: mysql:9.7
    entrypoint: [bash, /secrets.sh, /run/secrets, /mnt]
    network_mode: none
    volumes:
      - ./compose/secrets.sh:/secrets.sh:ro
      - secrets:/run/secrets
      - archive:/mnt

  source:
    <<: *mysql
    # By default, the relay log is named after the host, whose name changes with each new container.
    command: [--server-id=1, --report-host=source, --gtid-mode=ON, --enforce-gtid-consistency=ON, --relay-log=relay]
    depends_on:
      secrets: {condition: service_completed_successfully}
    volumes:
      - source:/var/lib/mysql
      - secrets:/run/secrets:ro
      - ./compose/source.sh:/docker-entrypoint-initdb.d/source.sh:ro

  node1:
    <<: *node
    environment: {KINGBUS_CLUSTER_ID: "1", KINGBUS_REPORT_HOST: node1}
    # The admin port and web UI.
    ports: ["127.0.0.1:9306:9306"]
    volumes:
      - node1:/var/lib/kingbus
      - archive:/archive
      - secrets:/run/secrets:ro
      - ./compose/kingbus.toml:/etc/kingbus/kingbus.toml:ro
  node2:
    <<: *node
    environment: {KINGBUS_CLUSTER_ID: "2", KINGBUS_REPORT_HOST: node2}
    volumes:
      - node2:/var/lib/kingbus
      - archive:/archive
      - secrets:/run/secrets:ro
      - ./compose/kingbus.toml:/etc/kingbus/kingbus.toml:ro
  node3:
    <<: *node
    environment: {KINGBUS_CLUSTER_ID: "3", KINGBUS_REPORT_HOST: node3}
    volumes:
      - node3:/var/lib/kingbus
      - archive:/archive
      - secrets:/run/secrets:ro
      - ./compose/kingbus.toml:/etc/kingbus/kingbus.toml:ro

  replica1:
    <<: *replica
    command: [--server-id=11, --report-host=replica1, --gtid-mode=ON, --enforce-gtid-consistency=ON, --relay-log=relay]
    volumes:
      - replica1:/var/lib/mysql
      - secrets:/run/secrets:ro
      - ./compose/replica.sh:/docker-entrypoint-initdb.d/replica.sh:ro
  replica2:
    <<: *replica
    command: [--server-id=12, --report-host=replica2, --gtid-mode=ON, --enforce-gtid-consistency=ON, --relay-log=relay]
    volumes:
      - replica2:/var/lib/mysql
      - secrets:/run/secrets:ro
      - ./compose/replica.sh:/docker-entrypoint-initdb.d/replica.sh:ro

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    depends_on:
      secrets: {condition: service_completed_successfully}
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - prometheus:/prometheus
      - secrets:/run/secrets:ro
      - ./compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    depends_on:
      secrets: {condition: service_completed_successfully}
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana/admin.password
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - grafana:/var/lib/grafana
      - secrets:/run/secrets:ro
      - ./compose/grafana.yml:/etc/grafana/provisioning/datasources/kingbus.yml:ro
      - ./compose/dashboards.yml:/etc/grafana/provisioning/dashboards/kingbus.yml:ro
      - ./grafana:/dashboards:ro

volumes:
  secrets:
  archive:
  source:
  node1:
  node2:
  node3:
  replica1:
  replica2:
  prometheus:
  grafana:
