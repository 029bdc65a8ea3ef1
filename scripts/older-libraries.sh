#!/usr/bin/env bash
# Tests the Python and TypeScript libraries of an earlier commit with the program in LIMPET_BIN or bin/limpet, because
# users upgrade their nodes before their workers. It runs the tests of that commit that use a real cluster.
#
#	scripts/older-libraries.sh COMMIT
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD older=$PWD/.cache/older-libraries
LIMPET_BIN=$(realpath -m "${LIMPET_BIN:-bin/limpet}")
export LIMPET_BIN

rm -rf "$older" && mkdir -p "$older" .cache/counts
git archive "${1:?the argument must be a commit}" sdk | tar -x -C "$older"
scripts/sdk-test.sh --set-up

status=0
cd "$older/sdk/python"
PYTHONPATH=$PWD:$root/.cache/pytest "$root/.cache/venv/bin/python" -m pytest -q -rA --show-capture no -p no:cacheprovider --rootdir . \
	tests/test_cluster.py | tee pytest.log || status=1
awk '/^PASSED / { p++ } /^(FAILED|ERROR) / { f++ } /^SKIPPED / { s++ } END { print p + 0, f + 0, s + 0; exit s || !p }' pytest.log \
	>"$root/.cache/counts/older-python" || status=1

cd "$older/sdk/typescript"
npm ci --include dev --no-audit --no-fund --ignore-scripts --loglevel error
npm run --silent build -- --noCheck
"$root/scripts/node-test.sh" older-typescript --import tsx --test-timeout 240000 test/cluster.test.mts || status=1
exit "$status"
