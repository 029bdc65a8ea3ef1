#!/usr/bin/env bash
# Runs Go tests. No test gets a second try. `make go-test ARGS=...` installs gotestsum and calls this script.
#
#	scripts/go-test.sh                   all tests
#	scripts/go-test.sh --short           the tests of `make test`: the central packages, without _Long and _Release
#	scripts/go-test.sh --long            the tests of `make long-test`: all that --short and --release leave out
#	scripts/go-test.sh --release         the tests whose names end with _Release, the attacks and the packages
#	scripts/go-test.sh --race            the short and long tests of the packages that start goroutines, with the race detector
#	scripts/go-test.sh -run Pin ./fsm/tests    the tests that these arguments of `go test` select; --short or --race can come first
#	scripts/go-test.sh --module DIR      the tests of another Go module; --short or --race can come first
#
# These options select fewer tests, and work only without arguments and --module. The variables below define the groups.
#
#	--only GROUP     only one group of packages: virtual-time, real-time or alone
#	--except GROUP   all groups except GROUP
#	--shard K/N      only the Kth of N parts, which together have each test once
#
# gotestsum prints the failed tests. The numbers of passed, failed and skipped tests are written to .cache/counts, the
# skipped tests to .cache/skipped, and the commands that repeat the failed tests to .cache/failed.
# TEST_RESULTS replaces .cache for the first two. `make lint` runs vet.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD results=${TEST_RESULTS:-$PWD/.cache}
trap 'exit 130' INT # gotestsum handles Ctrl-C itself, so bash would go on with the next group

# The central packages, whose tests `make test` runs. Their tests must need nothing but Go. With all packages of cluster
# and transport, `make test` would exceed its four minutes on a slow machine.
central='/limpet/((fsm|scheduler)(/.*)?|cluster(/lease|/propose)?|transport(/admin|/call|/rpc|/session)?)$'

# The tests of these packages start processes or use real time. All other packages are the group virtual-time, which
# runs beside them only with a low priority.
real_time='/(cmd/limpet|cmd/limpet/internal/server|tests/.*|faults/lab|bench/ceiling|bench/measure/ports|internal/(dev/devcluster|net/(gossipnet|tlsfiles)|worker/(agent|companion|member|workerport)))$'

# These packages use real time too, but their floods of calls or their builds fill all cores. They run alone.
alone='/tests/(attack|packages)$'

# All tests of these packages belong to --release, whatever their names.
release_package='/tests/(attack|packages)$'

# These packages take longest. They start first, so that no core is idle at the end, and shards divide their tests.
slowest='/(fsm/tests|faults/sim|cluster|cmd/limpet|tests/documents)$'

# The race detector makes tests up to ten times slower. It can find nothing in these packages, because they start no
# goroutines, or because their tests start nodes as separate processes.
without_race='/(fsm|scheduler|tests|cmd|faults/bugs|faults/lab|internal/testtools/lint|internal/expr/cronexpr)(/|$)'

flags=(-json -vet=off -timeout 30m)
if [ -n "${CI:-}" ]; then flags+=(-shuffle=on); fi # without -shuffle, go test doesn't repeat the tests of unchanged packages

export CGO_ENABLED=0
export GORACE="atexit_sleep_ms=0 ${GORACE:-}" # by default, the race detector waits a second at the end of each package

suite=all only= except= shard= module= given=
while [[ ${1:-} == --* ]]; do
	if [[ $given == *"$1 "* || $suite != all && $1 =~ ^--(short|long|release|race)$ ]]; then
		echo "the options are $given$1: use each option once, and only one of --short, --long, --release and --race" >&2
		exit 2
	fi
	given+="$1 "
	case $1 in
	--short | --long | --release | --race) suite=${1#--} ;;
	--only) only=${2:?--only needs a group} && shift ;;
	--except) except=${2:?--except needs a group} && shift ;;
	--shard) shard=${2:?--shard needs K/N, such as 2/4} && shift ;;
	--module) module=${2:?--module needs a directory} && shift ;;
	*) echo "unknown option $1: must be --short, --long, --release, --race, --only, --except, --shard or --module" >&2 && exit 2 ;;
	esac
	shift
done

for option in only except; do
	if [[ ! ${!option} =~ ^(virtual-time|real-time|alone)?$ ]]; then
		echo "--$option is ${!option}: must be one of virtual-time, real-time and alone" >&2
		exit 2
	fi
done
if [ -n "$shard" ] && ! [[ $shard =~ ^([1-9][0-9]*)/([1-9][0-9]*)$ && ${BASH_REMATCH[1]} -le ${BASH_REMATCH[2]} ]]; then
	echo "--shard is $shard: must be K/N with K from 1 to N, such as 2/4" >&2
	exit 2
fi
if [ -n "$module$*" ] && [[ $suite == long || $suite == release || -n $only$except$shard ]]; then
	echo "--long, --release, --only, --except and --shard select the tests themselves, so they take neither --module nor arguments: ${module:+--module $module }$*" >&2
	exit 2
fi

# In the packages that by_name matches, go test gets the names of the selected tests. The others run all that -skip leaves.
by_name=${shard:+$slowest}
case $suite in
short) flags+=(-skip '_(Long|Release)$') ;;
long) flags+=(-skip '_Release$') by_name=$central${shard:+|$slowest} ;;
release) by_name=. ;;
# With several threads, the race detector of Go 1.26 can crash in virtual time (golang/go#78156). It also finds races
# with one thread, because it looks for missing synchronization, and not for accesses at the same moment.
race) flags+=(-skip '_Release$' -race -cpu 1) CGO_ENABLED=1 ;;
esac

# Prints a line "PACKAGE TEST" for each test of the suite.
list_tests() {
	local package dir
	go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{.Dir}}{{end}}' ./... | while read -r package dir; do
		sed -nE "s#^func ((Test|Fuzz|Example)[A-Za-z0-9_]*)\(.*#$package \1#p" "$dir"/*_test.go
	done | awk -v suite="$suite" -v central="$central" -v release="$release_package" -v without_race="$without_race" '
		{ home = $1 ~ central && $2 !~ /_Long$/ ? "short" : "long" }
		$1 ~ release || $2 ~ /_Release$/ { home = "release" }
		$2 == "TestMain" { next }
		suite == "all" || suite == home || suite == "race" && home != "release" && $1 !~ without_race'
}

# Prints the lines of stdin that belong to the shard. Linking a package's tests takes longer than most of them run, so
# most packages stay together. Tests with the same name stay together too, because -run applies to all its packages.
select_shard() {
	awk -v shard="${shard:-1/1}" -v by_name="${by_name:-^$}" '
		BEGIN { split(shard, part, "/") }
		{ unit = $1 ~ by_name ? $2 : $1 }
		!(unit in place) { place[unit] = units++ % part[2] + 1 }
		place[unit] == part[1]'
}

# run_tests PART ARGUMENT...: runs go test, and writes the counts and the skipped and failed tests to files for this part.
run_tests() {
	local part=go-$suite-$1 race=
	local events=$root/.cache/$part.json counts=$results/counts/$part
	if [ "$suite" = race ]; then race="--race "; fi
	echo "running the Go tests ($1); each package is listed when it has finished"
	"$root/.tools/bin/gotestsum" --format pkgname-and-test-fails --format-hide-empty-pkg --hide-summary=skipped --jsonfile "$events" \
		--post-run-command "bash -c 'echo \$((TESTS_TOTAL - TESTS_FAILED - TESTS_SKIPPED)) \$((TESTS_FAILED + TESTS_ERRORS)) \$TESTS_SKIPPED >\"$counts\"'" \
		-- "${flags[@]}" "${@:2}" || status=1
	awk -v module="$(go list -m)" -v options="$race${module:+--module $module }" \
		-v failed="$root/.cache/failed/$part" -v skipped="$results/skipped/$part" -f "$root/scripts/go-events.awk" "$events"
	grep -vE "$(grep -vE '^(#|$)' "$root/scripts/expected-skips.txt")" "$results/skipped/$part" | sed 's/^/skipped: /' || true
	cat "$root/.cache/failed/$part"
	if [ "$(cat "$counts")" != "0 0 0" ]; then has_run=yes; fi
}

# run_group GROUP FLAG...: runs the tests in the lines of stdin, unless --only or --except leaves the group out.
run_group() {
	local tests named others
	tests=$(cat)
	if [ "${only:-$1}" != "$1" ] || [ "$except" = "$1" ]; then return 0; fi
	named=$(awk -v by_name="${by_name:-^$}" '$1 ~ by_name' <<<"$tests")
	others=$(awk -v by_name="${by_name:-^$}" '$1 !~ by_name' <<<"$tests")
	# shellcheck disable=SC2046 # lists of packages
	{
		[ -z "$named" ] || run_tests "$1-by-name" "${@:2}" -run "^($(cut -d ' ' -f 2 <<<"$named" | paste -s -d '|' -))\$" $(packages_of "$named")
		[ -z "$others" ] || run_tests "$@" $(packages_of "$others")
	} </dev/null
}

# packages_of TESTS: prints the packages of these lines of list_tests, the slowest first.
packages_of() {
	cut -d ' ' -f 1 <<<"$1" | uniq | awk -v slowest="$slowest" '$1 ~ slowest { print; next } { rest = rest $1 "\n" } END { printf "%s", rest }'
}

mkdir -p "$results"/{counts,skipped} .cache/failed
status=0 has_run=
if [ -n "$module" ]; then
	cd "$module"
	run_tests "${module//\//-}" -count=1 "${@:-./...}" # Go can't see that these tests depend on the program
elif [ $# -gt 0 ]; then
	run_tests selected -count=1 "$@"
else
	tests=$(list_tests | select_shard)
	# Tests also wait for the disk or for other processes, so test one more package at a time than there are cores.
	at_a_time=$(($(getconf _NPROCESSORS_ONLN) + 1))
	# With fewer garbage collections, the tests need less processor time. The other groups start real nodes, which
	# would inherit the setting.
	GOGC=${GOGC:-400} run_group virtual-time -p "$at_a_time" < <(awk -v real="$real_time" '$1 !~ real' <<<"$tests")
	# Go can't see everything that the other tests depend on, so it must not reuse their results.
	run_group real-time -p "$at_a_time" -count=1 < <(awk -v real="$real_time" -v alone="$alone" '$1 ~ real && $1 !~ alone' <<<"$tests")
	run_group alone -p 1 -count=1 < <(awk -v alone="$alone" '$1 ~ alone' <<<"$tests")
fi
if [ -z "$has_run" ]; then
	echo "no test matches ${*:-the options}${1:+; -run takes a part of the name of a test}" >&2
	exit 1
fi
exit "$status"
