#!/usr/bin/env bash
# Tests the previous release together with this build, because users upgrade their nodes first, and then their workers and
# callers one by one. The release's own tests with a real cluster run with the program in LIMPET_BIN or bin/limpet. Then the
# contract mixes the libraries, nodes and agents of both builds. Arguments go to the contract's pytest.
#
# The previous release is the first row of the table in docs/cluster/restart-and-upgrade.md. --commit only prints its
# commit, and fails if this clone lacks it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

commit=$(awk '$1 == "|" && $2 ~ /^[0-9]+\.[0-9]+\./ { gsub(/`/, "", $4); print $4; exit }' docs/cluster/restart-and-upgrade.md)
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
	echo "the commit of the previous release is \"$commit\": must be in this clone; a shallow clone needs git fetch --unshallow" >&2
	exit 2
fi
if [ "${1:-}" = --commit ]; then
	echo "$commit"
	exit
fi

root=$PWD release=$PWD/.cache/previous-release counts=${TEST_RESULTS:-$PWD/.cache}/counts status=0
LIMPET_BIN=$(realpath -m "${LIMPET_BIN:-bin/limpet}")
export LIMPET_BIN

# run_pytest NAME CHECKOUT ARGUMENT...: runs tests with the Python library and the SDK of a checkout, and counts them.
run_pytest() {
	PYTHONPATH=$2/sdk/python:$2/.cache/pytest "$2/.cache/venv/bin/python" -m pytest -q -rA --show-capture no -p no:cacheprovider --rootdir . \
		"${@:3}" | tee "$release/$1.log" || status=1
	awk '/^PASSED / { p++ } /^(FAILED|ERROR) / { f++ } /^SKIPPED / { s++ } END { print p + 0, f + 0, s + 0; exit s || !p }' "$release/$1.log" \
		>"$counts/$1" || status=1
}

scripts/install-sdks.sh --newest
rm -rf "$release" && mkdir -p "$release" "$counts"
git archive "$commit" | tar -x -C "$release"

cd "$release"
scripts/install-sdks.sh --newest # the release's library doesn't work with later SDKs
go build -trimpath -ldflags "-s -w" -o limpet ./cmd/limpet
go build -trimpath -o .cache/probe "./$(find tests -path '*/contract/probe')"
cd "$release/sdk/typescript"
npm ci --include dev --no-audit --no-fund --ignore-scripts --loglevel error
npm run --silent build -- --noCheck

"$root/scripts/node-test.sh" previous-typescript --import tsx --test-timeout 240000 test/cluster.test.mts || status=1
cd "$release/sdk/python"
run_pytest previous-python "$release" tests/test_cluster.py
cd "$root"
LIMPET_RELEASE=$release run_pytest previous-contract "$root" tests/libraries/contract -m previous_release "$@"
exit "$status"
