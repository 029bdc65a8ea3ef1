#!/usr/bin/env bash
# Runs tests with the test runner of Node.js, in the current directory.
#
#	scripts/node-test.sh NAME ARGUMENT...
#
# The arguments go to `node --test`. The numbers of passed, failed and skipped tests go to .cache/counts/NAME, and the
# skipped tests to .cache/skipped/NAME. TEST_RESULTS replaces .cache for both. It fails if no test has passed.
set -euo pipefail
cache=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/.cache
report=$cache/$1.tap results=${TEST_RESULTS:-$cache}
mkdir -p "$cache" "$results"/{counts,skipped}

status=0
node --test --test-reporter spec --test-reporter-destination stdout --test-reporter tap --test-reporter-destination "$report" "${@:2}" || status=$?
sed -nE 's/^ *(not )?ok [0-9]+ - (.* # (SKIP|TODO).*)/\2/p' "$report" >"$results/skipped/$1"
awk '/^# [a-z]+ [0-9]+$/ { n[$2] = $3 } END { print n["pass"] + 0, n["fail"] + n["cancelled"], n["skipped"] + n["todo"]; exit n["pass"] == 0 }' \
	"$report" >"$results/counts/$1" || status=1
exit "$status"
