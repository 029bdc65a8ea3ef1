# Shell functions for deps.sh, lint.sh, suite.sh and trial.sh. Each of them is a make target that selects a case by its
# NAME. A case begins with a line "name) # description".
# shellcheck shell=bash

# need NAME...: installs or builds these names of scripts/deps.sh.
need() { scripts/deps.sh "$@"; }

# refuse_name NAME: lists the names of the running script, and ends the script with an error.
refuse_name() {
	if [ -n "$1" ]; then echo "unknown NAME \"$1\"" >&2; fi
	echo "make $(basename "$0" .sh) NAME=... accepts these names:" >&2
	awk '$1 ~ /^[a-z][a-z-]*\)$/ && $2 == "#" { name = $1; sub(/\)/, "", name); sub(/^[^#]*# /, ""); printf "  %-17s %s\n", name, $0 }' \
		"scripts/${0##*/}" >&2
	exit 2
}
