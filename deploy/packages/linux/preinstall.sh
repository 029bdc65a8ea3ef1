#!/bin/sh
# Agents must read /etc/limpet/ca.crt. If only the group limpet can enter the directory, this script opens it for all
# users. First it closes the files in it, because they may be secret. Even a certificate can contain its key.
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
