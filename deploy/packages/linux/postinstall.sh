#!/bin/sh
# Creates the users of the systemd units. It doesn't start or restart a node: a new node needs its settings first, and
# the nodes of a cluster must restart one after the other.
set -e
if command -v systemd-sysusers >/dev/null; then
	systemd-sysusers limpet.conf
else
	for user in limpet limpet-worker; do
		id "$user" >/dev/null 2>&1 || useradd --system --user-group --no-create-home --home-dir "/var/lib/$user" --shell /usr/sbin/nologin "$user"
	done
fi
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
