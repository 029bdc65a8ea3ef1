#!/usr/bin/env bash
# Runs Go tests. No test gets a second try.
#
#	scripts/go-test.sh                   all tests
#	scripts/go-test.sh --short           the tests of `make test`
#	scripts/go-test.sh --long            the packages that --short leaves out or shortens
#	scripts/go-test.sh --race            the short tests of the packages that start goroutines, with the race detector
#	scripts/go-test.sh -run Pin ./fsm    the tests that these arguments of `go test` select; an option above can come first
#
# gotestsum prints the failed tests. The numbers of passed, failed and skipped tests are written to .cache/counts,
# and the commands that repeat the failed tests to .cache/failed.
# `make lint` runs vet.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The tests of these packages start processes or use real time. They run after the other tests, which fill all cores.
real_time='/(cmd/limpet|tests/.*|faults/lab|client/agent|client/internal/member|bench/ceiling|internal/(devcluster|gossipnet|tlsfiles))$'

# These packages use real time too, but their floods of calls or their builds fill all cores. They run alone.
alone='/tests/(attack|packages)$'

# These packages run the commands of all pages, and build the published packages. They need more tools.
only_long='/tests/(documents|packages)$'

# These packages take longest. They start first, so that no core is idle at the end.
slowest='/(fsm|faults/sim|cluster|cmd/limpet|tests/documents)$'

# The race detector makes tests up to ten times slower. It can find nothing in these packages, because they start no
# goroutines, or because their tests start nodes as separate processes.
without_race='/(fsm|scheduler|tests|cmd|faults/bugs|faults/lab|internal/testtools/lint|internal/testtools/mutate|internal/cronexpr)(/|$)'

flags=(-json -vet=off -timeout 30m)
if [ -n "${CI:-}" ]; then flags+=(-shuffle=on); fi # without -shuffle, go test doesn't repeat the tests of unchanged packages

export CGO_ENABLED=0
name=go
case ${1:-} in
--short) name=go-short flags+=(-short) && shift ;;
--long) name=go-long && shift ;;
# With several threads, the race detector of Go 1.26 can crash in virtual time (golang/go#78156). It also finds races
# with one thread, because it looks for missing synchronization, and not for accesses at the same moment.
--race) name=go-race flags+=(-race -short -cpu 1) CGO_ENABLED=1 && shift ;;
esac
export GORACE="atexit_sleep_ms=0 ${GORACE:-}" # by default, the race detector waits a second at the end of each package

# Prints the packages that the option selects, one in each line.
selected_packages() {
	local all
	all=$(go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./...)
	case $name in
	go) echo "$all" ;;
	go-short) grep -vE "$only_long" <<<"$all" ;;
	go-race) grep -vE "$without_race" <<<"$all" ;;
	go-long)
		grep -E "$only_long" <<<"$all"
		go list -f '{{.ImportPath}} {{.Dir}}' ./... | grep -vE "${only_long%$} " | while read -r package dir; do
			if grep -qsF 'testing.Short()' "$dir"/*_test.go; then echo "$package"; fi
		done
		;;
	esac
}

# run_tests PART ARGUMENT...: runs go test, and writes the counts and the failed tests to files for this part.
run_tests() {
	local events=.cache/$name-$1.json target=go-test
	if [ "$name" = go-race ]; then target=race-test; fi
	echo "running the Go tests ($1); each package is listed when it has finished"
	.tools/bin/gotestsum --format pkgname-and-test-fails --format-hide-empty-pkg --hide-summary=skipped --jsonfile-timing-events "$events" \
		--post-run-command "bash -c 'echo \$((TESTS_TOTAL - TESTS_FAILED - TESTS_SKIPPED)) \$((TESTS_FAILED + TESTS_ERRORS)) \$TESTS_SKIPPED >.cache/counts/$name-$1'" \
		-- "${flags[@]}" "${@:2}" || status=1
	sed -nE 's|.*"Action":"fail","Package":"'"$(go list -m)"'([^"]*)","Test":"([^"/]+)".*|failed: make '$target' ARGS="-run \2 .\1"|p' "$events" >".cache/failed/$name-$1"
}

mkdir -p .cache/counts .cache/failed
status=0
if [ $# -gt 0 ]; then
	run_tests selected "$@"
	if [ "$(cat ".cache/counts/$name-selected")" = "0 0 0" ]; then
		echo "no test matches \"$*\"; -run takes a part of a test's name" >&2
		exit 1
	fi
	exit "$status"
fi

packages=$(selected_packages)
packages=$(grep -E "$slowest" <<<"$packages" || true; grep -vE "$slowest" <<<"$packages")
# Tests also wait for the disk or for other processes, so test one more package at a time than there are cores.
at_a_time=$(($(getconf _NPROCESSORS_ONLN) + 1))
mapfile -t first < <(grep -vE "$real_time" <<<"$packages")
mapfile -t second < <(grep -E "$real_time" <<<"$packages" | grep -vE "$alone")
mapfile -t third < <(grep -E "$alone" <<<"$packages")
[ "${#first[@]}" -eq 0 ] || run_tests virtual-time -p "$at_a_time" "${first[@]}"
# Go can't see everything that the other tests depend on, so it must not reuse their results.
[ "${#second[@]}" -eq 0 ] || run_tests real-time -p "$at_a_time" -count=1 "${second[@]}"
[ "${#third[@]}" -eq 0 ] || run_tests alone -p 1 -count=1 "${third[@]}"
exit "$status"
