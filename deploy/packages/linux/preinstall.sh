#!/bin/sh
# Earlier packages let only the group limpet into /etc/limpet, so agents couldn't read ca.crt. This script opens a closed
# directory for all users. Its secrets may have relied on the directory, so first it closes its files, also
# certificates, which can contain their keys.
set -e
if getent group limpet >/dev/null && [ -n "$(find /etc/limpet/ -maxdepth 0 ! -perm -o=x 2>/dev/null)" ]; then
	find /etc/limpet/ -mindepth 1 -maxdepth 1 ! -type l -perm /o=rwx | while IFS= read -r file; do
		case $file in
		*.env) ;; # only systemd reads the settings of agents
		*)
			chgrp limpet "$file"
			chmod g+rX "$file"
			;;
		esac
		chmod o= "$file"
	done
	if [ -f /etc/limpet/ca.crt ] && ! grep -q 'PRIVATE KEY' /etc/limpet/ca.crt; then chmod o+r /etc/limpet/ca.crt; fi
	chmod go+rx /etc/limpet
fi
