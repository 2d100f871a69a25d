# Packages the finished tree in `usr`. deploy/packaging/rpm defines that macro and `kingbus_version`.

Name: kingbus
Version: %{kingbus_version}
Release: 1
Summary: Distributed binlog server for MySQL and MariaDB
License: Apache-2.0
Requires: ca-certificates
Requires(pre): shadow-utils
Provides: user(kingbus), group(kingbus)

%description
kingbus replicates from a MySQL or MariaDB source by GTID, keeps the binlog in
a Raft log on several nodes, and serves it to replicas, mysqlbinlog and CDC
consumers as if it were the source.

%install
mkdir -p %{buildroot}/etc/kingbus %{buildroot}/var/lib/kingbus
cp -r '%{usr}' %{buildroot}/usr
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions

%pre
getent group kingbus >/dev/null || groupadd --system kingbus
getent passwd kingbus >/dev/null ||
  useradd --system --gid kingbus --home-dir /var/lib/kingbus --shell /sbin/nologin kingbus

%post
[ ! -d /run/systemd/system ] || systemctl daemon-reload || :

# The argument is the number of versions that remain: 0 for a removal, and 1 for an upgrade.
%preun
[ "$1" != 0 ] || [ ! -d /run/systemd/system ] || \
  systemctl --quiet disable --now kingbus-backup.timer kingbus-backup.service kingbus.service || :

%postun
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || :
[ "$1" = 0 ] || systemctl try-restart kingbus.service || :

%files
/usr/bin/kingbus
/usr/lib/systemd/system/kingbus*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/kingbus
%doc /usr/share/man/man1/*
# Holds secrets, which the node can read and only root can write.
%dir %attr(2750, root, kingbus) /etc/kingbus
%dir %attr(0750, kingbus, kingbus) /var/lib/kingbus
