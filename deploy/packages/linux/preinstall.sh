#!/bin/sh
# Earlier packages let only the group limpet into /etc/limpet, so agents couldn't read ca.crt. This script opens such a
# directory for all users. Its secrets may have relied on the directory, so first it closes everything but certificates.
set -e
if [ "$(stat -c '%a %G' /etc/limpet 2>/dev/null)" = "750 limpet" ]; then
	find /etc/limpet/ -mindepth 1 -maxdepth 1 ! -type l ! -name '*.crt' -perm /o=rwx | while IFS= read -r file; do
		# The node has read this file as any user. Now it needs the rights of its group.
		case $file in *.env) ;; *) chgrp limpet "$file" && chmod g+rX "$file" ;; esac
		chmod o= "$file"
	done
	if [ -f /etc/limpet/ca.crt ]; then chmod o+r /etc/limpet/ca.crt; fi
	chgrp root /etc/limpet
	chmod 755 /etc/limpet
fi
