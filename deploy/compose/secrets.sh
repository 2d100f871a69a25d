#!/usr/bin/env bash
# secrets.sh DIR [ARCHIVE]: generates any missing secrets, and copies them for the services that need them.
set -euo pipefail
umask 077
cd "$1"
# MySQL limits replication passwords to 32 characters.
for name in cluster.secret replicas.password source.password root.password admin.token monitor.token \
  admin.password reader.password; do
  [ -s $name ] || openssl rand -hex 16 >$name
done
printf '[client]\nuser = root\npassword = %s\n' "$(cat root.password)" >client.cnf
# The user IDs in the images.
install -d -o 65532 -m 500 kingbus
install -o 65532 -m 400 cluster.secret replicas.password source.password admin.token monitor.token reader.password \
  kingbus
[ -z "${2:-}" ] || chown 65532 "$2"
install -d -o mysql -m 500 mysql
install -o mysql -m 400 client.cnf root.password replicas.password source.password reader.password mysql
install -d -o 65534 -m 500 prometheus
install -o 65534 -m 400 monitor.token prometheus
# Earlier versions gave Prometheus the admin token.
rm -f prometheus/admin.token
install -d -o 472 -m 500 grafana
install -o 472 -m 400 admin.password grafana
chmod 755 .
