#!/usr/bin/env bash
# Tests the Python and TypeScript libraries of an earlier commit with the program in LIMPET_BIN or bin/limpet, because
# users upgrade their nodes before their workers. It runs the tests of that commit that use a real cluster. Then the
# contract mixes the libraries, nodes and agents of both builds.
#
#	scripts/older-libraries.sh COMMIT
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD older=$PWD/.cache/older-libraries
LIMPET_BIN=$(realpath -m "${LIMPET_BIN:-bin/limpet}")
export LIMPET_BIN

rm -rf "$older" && mkdir -p "$older" .cache/counts
git archive "${1:?the argument must be a commit}" | tar -x -C "$older"
(cd "$older" && go build -trimpath -ldflags "-s -w" -o limpet ./cmd/limpet)
scripts/sdk-test.sh --set-up

status=0

# run_pytest NAME LIBRARY ARGUMENT...: runs tests with the Python library in a folder, and counts them.
run_pytest() {
	PYTHONPATH=$2:$root/.cache/pytest "$root/.cache/venv/bin/python" -m pytest -q -rA --show-capture no -p no:cacheprovider --rootdir . \
		"${@:3}" | tee "$older/$1.log" || status=1
	awk '/^PASSED / { p++ } /^(FAILED|ERROR) / { f++ } /^SKIPPED / { s++ } END { print p + 0, f + 0, s + 0; exit s || !p }' "$older/$1.log" \
		>"$root/.cache/counts/$1" || status=1
}

cd "$older/sdk/python"
run_pytest older-python "$PWD" tests/test_cluster.py

cd "$older/sdk/typescript"
npm ci --include dev --no-audit --no-fund --ignore-scripts --loglevel error
npm run --silent build -- --noCheck
"$root/scripts/node-test.sh" older-typescript --import tsx --test-timeout 240000 test/cluster.test.mts || status=1

cp "$root/sdk/typescript/test/programs/probe.mjs" test/programs
cd "$root"
LIMPET_RELEASE=$older run_pytest older-contract "$root/sdk/python" tests/contract -m last_release
exit "$status"
