#!/usr/bin/env bash
# Records CPU profiles of three nodes under the usual loads, and merges them into one file (about a minute). Release
# builds give this file to the compiler, which then optimises the most used code.
#
#   scripts/profile.sh PROGRAM FILE
#
# The nodes use the ports from PORT to PORT + 23 on 127.0.0.1. The default is 27077.
set -euo pipefail
if [ $# -ne 2 ]; then
	echo "usage: scripts/profile.sh PROGRAM FILE" >&2
	exit 2
fi
port=${PORT:-27077} seconds=10
work=$(mktemp -d /var/tmp/limpet-XXXXXX) # on a disk, because /tmp may be in memory
limpet=$work/limpet
cp "$1" "$limpet" # a profile contains the path of the program
"$limpet" dev --base-port "$port" --data-dir "$work/data" >"$work/log" 2>&1 &
cluster=$!
trap 'kill "$cluster" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
until grep -q '^Ready' "$work/log"; do
	kill -0 "$cluster" 2>/dev/null || { cat "$work/log" >&2; exit 1; }
	sleep 0.2
done

record() { # record WORKLOAD RUNS_IN_FLIGHT
	"$limpet" bench "$1" --outstanding "$2" --duration "${seconds}s" --token-file "$work/data/token" \
		--target "127.0.0.1:$port,127.0.0.1:$((port + 10)),127.0.0.1:$((port + 20))" &
	local jobs=("$!")
	sleep 2 # the warm-up of the benchmark
	for node in 0 1 2; do
		curl -fsS -H "Authorization: Bearer $(cat "$work/data/token")" -o "$work/$1-$2-$node.pprof" \
			"http://127.0.0.1:$((port + 10 * node + 3))/debug/pprof/profile?seconds=$seconds" &
		jobs+=("$!")
	done
	for job in "${jobs[@]}"; do wait "$job"; done
}

record throughput 1
record throughput 16
record throughput 256
record dag 64
go tool pprof -proto -symbolize=none -output "$2" "$work"/*.pprof
