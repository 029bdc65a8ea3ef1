#!/usr/bin/env bash
# Tests the libraries of earlier releases with the program in LIMPET_BIN or bin/limpet, because users upgrade their nodes
# before their workers. For each release, it runs that release's tests that use a real cluster, and the contract mixes the
# libraries, nodes and agents of both builds. Then tests/releases compares ordinary programs with all these libraries.
#
#	scripts/older-libraries.sh [--table | --no-table | --list] [RELEASE...]
#
# The releases are in the table of docs/cluster/restart-and-upgrade.md. The default is each release since 0.1.0, the first with libraries.
# --table runs only tests/releases, and --no-table all the rest. --list prints the releases.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD folder=$PWD/.cache/older-libraries counts=${TEST_RESULTS:-$PWD/.cache}/counts
LIMPET_BIN=$(realpath -m "${LIMPET_BIN:-bin/limpet}")
export LIMPET_BIN

option=
case ${1:-} in --table | --no-table | --list) option=$1 && shift ;; esac
releases=("$@")
[ $# -gt 0 ] || mapfile -t releases < <(awk '$1 == "|" && $2 ~ /^[0-9]+\.[0-9]+\./ && $2 !~ /^0\.0\./ { print $2 }' docs/cluster/restart-and-upgrade.md)

if [ "$option" = --list ]; then
	printf '%s\n' "${releases[@]}"
	exit
fi

status=0

# run_pytest NAME LIBRARY ARGUMENT...: runs tests with the Python library in a folder, and counts them.
run_pytest() {
	PYTHONPATH=$2:$root/.cache/pytest "$root/.cache/venv/bin/python" -m pytest -q -rA --show-capture no -p no:cacheprovider --rootdir . \
		"${@:3}" | tee "$folder/$1.log" || status=1
	awk '/^PASSED / { p++ } /^(FAILED|ERROR) / { f++ } /^SKIPPED / { s++ } END { print p + 0, f + 0, s + 0; exit s || !p }' "$folder/$1.log" \
		>"$counts/$1" || status=1
}

# unpack RELEASE: puts the source of a release into its folder, with today's test programs, and builds its libraries.
unpack() {
	local older=$folder/$1 commit
	commit=$(awk -v release="$1" '$1 == "|" && $2 == release { gsub(/`/, "", $4); print $4 }' docs/cluster/restart-and-upgrade.md)
	if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
		echo "the release is \"$1\": must be in docs/cluster/restart-and-upgrade.md, with a commit of this clone; a shallow clone needs git fetch --unshallow" >&2
		exit 2
	fi
	mkdir -p "$older/tests/releases"
	git archive "$commit" | tar -x -C "$older"
	cp -r tests/releases/program "$older/tests/releases"
	cp sdk/typescript/test/programs/{probe,values}.mjs "$older/sdk/typescript/test/programs"
	(
		cd "$older"
		go build -trimpath -o .cache/values ./tests/releases/program
		cd sdk/typescript
		npm ci --include dev --no-audit --no-fund --ignore-scripts --loglevel error
		npm run --silent build -- --noCheck
	)
}

# test_release RELEASE: runs the release's own tests, and the contract.
test_release() {
	local older=$folder/$1 unfit="(of_0_1_0 or of_0_3_0)"
	cd "$older"
	case $1 in
	0.1.0) unfit="(since_0_2_0 or 0_3_0)" ;;
	0.2.0) unfit="(of_0_1_0 or 0_3_0)" ;;
	*) go build -trimpath -o .cache/probe ./tests/libraries/contract/probe ;; # today's probe doesn't compile with an older SDK
	esac
	[ "$1" != 0.3.0 ] || unfit=of_0_1_0
	go build -trimpath -ldflags "-s -w" -o limpet ./cmd/limpet
	cd "$older/sdk/python"
	run_pytest "older-python-$1" "$PWD" tests/test_cluster.py
	cd "$older/sdk/typescript"
	"$root/scripts/node-test.sh" "older-typescript-$1" --import tsx --test-timeout 240000 test/cluster.test.mts || status=1
	cd "$root"
	LIMPET_RELEASE=$older run_pytest "older-contract-$1" "$root/sdk/python" tests/libraries/contract -m last_release -k "not $unfit"
}

rm -rf "$folder" && mkdir -p "$folder" "$counts"
scripts/install-sdks.sh
for release in "${releases[@]}"; do
	unpack "$release"
	[ "$option" = --table ] || test_release "$release"
done
[ "$option" != --no-table ] || exit "$status"

go build -trimpath -o .cache/values ./tests/releases/program
LIMPET_RELEASES=${releases[*]} run_pytest older-values "$root/sdk/python" tests/releases
exit "$status"
