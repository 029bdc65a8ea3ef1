#!/usr/bin/env bash
# Tests the published Go SDK with a cluster of three nodes. Usage: run-go.sh [calm|kills [durable]].
# Prints rows with these columns: ROW, SDK, mode, promise, kept|broken|n/a, note.
#
# LIMPET_BIN is the program to test (default: bin/limpet). Logs are in .cache/conformance/go.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
sdk=go
mode=${1:-calm}
part=${2:-}
work=$root/.cache/conformance/go/$mode
programs=$root/.cache/conformance/go/bin

more_promises=(rate-limit-kept event-starts-run-for-each-filter cron-tick-starts-one-run scheduled-run-starts-once equal-keys-start-one-run webhook-message-starts-one-run)
# shellcheck source=go/cluster.sh
. "$root/tests/conformance/go/cluster.sh"

case $mode in
calm) load=(-size 10) ;;
kills) load=(-size 3 -for "${storm_seconds}s") ;;
*) say "usage: run-go.sh [calm|kills]" && exit 2 ;;
esac
mkdir -p "$work" "$programs"

cd "$root/tests/conformance/go"
if ! command -v go >/dev/null; then
	no_rows "no go command"
	exit 0
fi
if ! go mod download >"$work/download.log" 2>&1; then
	no_rows "the Go SDK cannot be downloaded: $(tail -n 1 "$work/download.log" | tr '\t' ' ' | cut -c 1-300)"
	exit 0
fi
if [ "$part" = durable ]; then
	go build -o "$programs/" ./durable
	exec "$durable_driver" "$sdk" "$mode" "$programs/durable"
fi
go build -o "$programs/" ./worker ./driver

trap end_all EXIT
trap 'exit 130' INT TERM HUP
start_cluster
start_workers "$programs/worker"
watch_nodes
status=0
timeout -k 10 240 "$programs/driver" -mode "$mode" "${load[@]}" >"$work/driver.out" 2>"$work/driver.log" || status=$?
grep '^ROW' "$work/driver.out" || no_rows "the driver ended with status $status: $(tail -n 1 "$work/driver.log" | tr '\t' ' ' | cut -c 1-300)"
exit "$status"
