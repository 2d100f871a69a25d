#!/usr/bin/env bash
# secrets.sh FOLDER: makes the secrets that are missing there, and gives copies to those who need them.
set -euo pipefail
umask 077
cd "$1"
# MySQL takes no longer passwords for a replica's account.
for name in cluster.secret replicas.password source.password root.password admin.token monitor.token \
  admin.password; do
  [ -s $name ] || openssl rand -hex 16 >$name
done
printf '[client]\nuser = root\npassword = %s\n' "$(cat root.password)" >client.cnf
# The users of the images.
install -d -o 65532 -m 500 kingbus
install -o 65532 -m 400 cluster.secret replicas.password source.password admin.token monitor.token kingbus
install -d -o mysql -m 500 mysql
install -o mysql -m 400 client.cnf root.password replicas.password source.password mysql
install -d -o 65534 -m 500 prometheus
install -o 65534 -m 400 monitor.token prometheus
# Earlier versions gave Prometheus the admin token.
rm -f prometheus/admin.token
install -d -o 472 -m 500 grafana
install -o 472 -m 400 admin.password grafana
chmod 755 .
