#!/usr/bin/env bash
# Runs all Go tests, or the tests that the arguments for `go test` select: scripts/go-test.sh -run Pin ./fsm
# With --race as the first argument, it enables the race detector and runs the tests of the packages that start goroutines.
# gotestsum prints the failed tests and writes the numbers of passed, failed and skipped tests to .cache/go-counts, or to
# .cache/race-counts. `make lint` runs vet.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The race detector makes tests up to ten times slower. It can find nothing in these packages, because they start no
# goroutines, or because their tests start nodes as separate processes.
without_race='/(fsm|scheduler|tests|cmd|faults/bugs|faults/lab|internal/lint|internal/mutate|internal/cronexpr)(/|$)'

# The tests of these packages compute for minutes, and none of them depends on real time. They run with a low priority.
# Otherwise, they would slow down the nodes and workers of other tests until these tests time out.
computing='/(fsm|scheduler|faults/sim|faults/bugs|internal/lint|internal/cronexpr)(/|$)'

flags=(-json -vet=off -timeout 30m)
if [ -n "${CI:-}" ]; then flags+=(-shuffle=on); fi # without -shuffle, go test doesn't repeat the tests of unchanged packages

export CGO_ENABLED=0
name=go
if [ "${1:-}" = --race ]; then
	shift
	export CGO_ENABLED=1
	name=race
	flags+=(-race)
fi

counts=$PWD/.cache/$name-counts
mkdir -p .cache
rm -f "$counts" "$counts".*

# run_tests PART NICENESS PACKAGES ARGUMENT...: replaces the current shell with go test, and writes the counts to a file for this
# part. If PACKAGES is not empty, up to 5 failed tests run once more, alone. The output still shows their first failure. Data
# races and panics get no second try.
run_tests() {
	local again=()
	[ -z "$3" ] || again=(--packages "$3" --rerun-fails=1 --rerun-fails-max-failures=5 --rerun-fails-run-root-test --rerun-fails-abort-on-data-race)
	exec nice -n "$2" .tools/bin/gotestsum --format pkgname-and-test-fails --format-hide-empty-pkg --hide-summary=skipped "${again[@]}" \
		--post-run-command "bash -c 'echo \$((TESTS_TOTAL - TESTS_FAILED - TESTS_SKIPPED)) \$((TESTS_FAILED + TESTS_ERRORS)) \$TESTS_SKIPPED >$counts.$1'" \
		-- "${flags[@]}" "${@:4}"
}

status=0
if [ $# -gt 0 ]; then
	(run_tests selected 0 "" -p 4 "$@") || status=1
else
	packages=$(go list ./...)
	if [ "$name" = race ]; then packages=$(grep -vE "$without_race" <<<"$packages"); fi
	# shellcheck disable=SC2046 # lists of packages
	run_tests computing 5 "" -p 2 $(grep -E "$computing" <<<"$packages") &
	background=$!
	trap 'kill "$background" 2>/dev/null || true' INT TERM
	# Many of the other tests wait most of the time, so test more packages at a time than there are cores.
	# They use real time, and can fail because the machine is busy. So they get a second try.
	if (run_tests waiting 0 "$(grep -vE "$computing" <<<"$packages" | xargs)" -p 3); then
		read -r passed _ skipped <"$counts.waiting"
		echo "$passed 0 $skipped" >"$counts.waiting"
	else
		status=1
	fi
	wait "$background" || status=1
fi
awk '{ passed += $1; failed += $2; skipped += $3 } END { print passed, failed, skipped }' "$counts".* >"$counts"
rm "$counts".*
exit "$status"
