#!/usr/bin/env bash
# Runs the tests of the TypeScript library with the program in LIMPET_BIN or bin/limpet. `make typescript-test` builds
# both first. Arguments are flags of `node --test`. The numbers of passed, failed and skipped tests go to .cache/counts.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export LIMPET_BIN=${LIMPET_BIN:-$PWD/bin/limpet}
cache=$PWD/.cache
CHATS=$(mktemp -d) # the store of the example
export CHATS
trap 'rm -rf "$CHATS"' EXIT
mkdir -p "$cache/counts"

cd sdk/typescript
status=0
# The time limit also fails a file whose process doesn't exit. The files mostly wait, so two run at a time.
node --import tsx --test --test-timeout 240000 --test-concurrency 2 "$@" \
	--test-reporter spec --test-reporter-destination stdout \
	--test-reporter tap --test-reporter-destination "$cache/typescript-test.tap" \
	test/*.test.mts examples/*.test.mts || status=$?
awk '/^# (pass|fail|cancelled|skipped) [0-9]+$/ { n[$2] = $3 } END { print n["pass"] + 0, n["fail"] + n["cancelled"], n["skipped"] + 0 }' \
	"$cache/typescript-test.tap" >"$cache/counts/typescript"
exit "$status"
