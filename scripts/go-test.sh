#!/usr/bin/env bash
# Runs Go tests. No test gets a second try. `make go-test ARGS=...` installs gotestsum and calls this script.
#
#	scripts/go-test.sh                   all tests
#	scripts/go-test.sh --short           the tests of `make test`: all that the next two options leave out
#	scripts/go-test.sh --long            the tests whose names end with _Long, and the commands of all pages
#	scripts/go-test.sh --release         the tests whose names end with _Release, the attacks and the packages
#	scripts/go-test.sh --race            the short and long tests of the packages that start goroutines, with the race detector
#	scripts/go-test.sh -run Pin ./fsm    the tests that these arguments of `go test` select; --short or --race can come first
#	scripts/go-test.sh --module DIR      the tests of another Go module; --short or --race can come first
#
# These options select fewer tests, and work only without arguments and --module. The variables below define the groups.
#
#	--only GROUP     only one group of packages: pure, virtual-time, real-time or alone
#	--except GROUP   all groups except GROUP
#	--sample SEED    only a quarter of the tests in a quarter of the packages; the text SEED determines which
#
# gotestsum prints the failed tests. The numbers of passed, failed and skipped tests are written to .cache/counts, the
# skipped tests to .cache/skipped, and the commands that repeat the failed tests to .cache/failed.
# `make lint` runs vet.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD
trap 'exit 130' INT # gotestsum handles Ctrl-C itself, so bash would go on with the next group

# The tests of these packages need only processor time, so `make test` runs them in the background.
pure='/(fsm|scheduler)(/|$)'

# The tests of these packages start processes or use real time. Other groups run beside them only with a low priority.
real_time='/(cmd/limpet|cmd/limpet/internal/server|tests/.*|faults/lab|client/agent|client/companion|client/internal/member|bench/ceiling|internal/(devcluster|gossipnet|tlsfiles))$'

# These packages use real time too, but their floods of calls or their builds fill all cores. They run alone.
alone='/tests/(attack|packages)$'

# All tests of these packages belong to --long or to --release, whatever their names.
long_package='/tests/documents$'
release_package='/tests/(attack|packages)$'

# These packages take longest. They start first, so that no core is idle at the end.
slowest='/(fsm|faults/sim|cluster|cmd/limpet|tests/documents)$'

# The race detector makes tests up to ten times slower. It can find nothing in these packages, because they start no
# goroutines, or because their tests start nodes as separate processes.
without_race='/(fsm|scheduler|tests|cmd|faults/bugs|faults/lab|internal/testtools/(lint|mutate)|internal/cronexpr)(/|$)'

# With the race detector, these tests can take minutes. Samples of --race leave them to `make release-test`.
not_in_samples='(_Long|/faults/sim Test(Named)?Scenarios|/cluster TestDataOfEarlierReleasesIsComplete)$'

flags=(-json -vet=off -timeout 30m)
if [ -n "${CI:-}" ]; then flags+=(-shuffle=on); fi # without -shuffle, go test doesn't repeat the tests of unchanged packages

export CGO_ENABLED=0
export GORACE="atexit_sleep_ms=0 ${GORACE:-}" # by default, the race detector waits a second at the end of each package

suite=all only= except= sample_seed= module= given=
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
	--sample) sample_seed=${2:?--sample needs a seed} && shift ;;
	--module) module=${2:?--module needs a directory} && shift ;;
	*) echo "unknown option $1: must be --short, --long, --release, --race, --only, --except, --sample or --module" >&2 && exit 2 ;;
	esac
	shift
done

for option in only except; do
	if [[ ! ${!option} =~ ^(pure|virtual-time|real-time|alone)?$ ]]; then
		echo "--$option is ${!option}: must be one of pure, virtual-time, real-time and alone" >&2
		exit 2
	fi
done
if [ -n "$module$*" ] && [[ $suite == long || $suite == release || -n $only$except$sample_seed ]]; then
	echo "--long, --release, --only, --except and --sample select the tests themselves, so they take neither --module nor arguments: ${module:+--module $module }$*" >&2
	exit 2
fi

case $suite in
short) flags+=(-skip '_(Long|Release)$') ;;
# With several threads, the race detector of Go 1.26 can crash in virtual time (golang/go#78156). It also finds races
# with one thread, because it looks for missing synchronization, and not for accesses at the same moment.
race) flags+=(-skip '_Release$' -race -cpu 1) CGO_ENABLED=1 ;;
esac

# Prints a line "PACKAGE TEST" for each test of the suite.
list_tests() {
	local package dir
	go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{.Dir}}{{end}}' ./... | while read -r package dir; do
		sed -nE "s#^func ((Test|Fuzz|Example)[A-Za-z0-9_]*)\(.*#$package \1#p" "$dir"/*_test.go
	done | awk -v suite="$suite" -v long="$long_package" -v release="$release_package" -v without_race="$without_race" '
		{ home = "short" }
		$1 ~ long || $2 ~ /_Long$/ { home = "long" }
		$1 ~ release || $2 ~ /_Release$/ { home = "release" }
		$2 == "TestMain" { next }
		suite == "all" || suite == home || suite == "race" && home != "release" && $1 !~ without_race'
}

# run_tests PART ARGUMENT...: runs go test, and writes the counts and the skipped and failed tests to files for this part.
run_tests() {
	local part=go-$suite-$1 race=
	local events=$root/.cache/$part.json counts=$root/.cache/counts/$part
	if [ "$suite" = race ]; then race="--race "; fi
	echo "running the Go tests ($1); each package is listed when it has finished"
	"$root/.tools/bin/gotestsum" --format pkgname-and-test-fails --format-hide-empty-pkg --hide-summary=skipped --jsonfile "$events" \
		--post-run-command "bash -c 'echo \$((TESTS_TOTAL - TESTS_FAILED - TESTS_SKIPPED)) \$((TESTS_FAILED + TESTS_ERRORS)) \$TESTS_SKIPPED >\"$counts\"'" \
		-- "${flags[@]}" "${@:2}" || status=1
	awk -v module="$(go list -m)" -v options="$race${module:+--module $module }" \
		-v failed="$root/.cache/failed/$part" -v skipped="$root/.cache/skipped/$part" -f "$root/scripts/go-events.awk" "$events"
	grep -vE "$(grep -vE '^(#|$)' "$root/scripts/expected-skips.txt")" "$root/.cache/skipped/$part" | sed 's/^/skipped: /' || true
	cat "$root/.cache/failed/$part"
	if [ "$(cat "$counts")" != "0 0 0" ]; then has_run=yes; fi
}

# run_group GROUP FLAG...: runs the tests in the lines of stdin, unless --only or --except leaves the group out.
run_group() {
	local tests packages selection=()
	tests=$(cat)
	if [ -z "$tests" ] || [ "${only:-$1}" != "$1" ] || [ "$except" = "$1" ]; then return 0; fi
	packages=$(cut -d ' ' -f 1 <<<"$tests" | uniq)
	packages=$(grep -E "$slowest" <<<"$packages" || true; grep -vE "$slowest" <<<"$packages" || true)
	if [ "$suite" = long ] || [ "$suite" = release ] || [ -n "$sample_seed" ]; then
		selection=(-run "^($(cut -d ' ' -f 2 <<<"$tests" | paste -s -d '|' -))\$")
	fi
	# shellcheck disable=SC2086 # a list of packages
	run_tests "$@" ${selection[@]+"${selection[@]}"} $packages </dev/null
}

mkdir -p .cache/counts .cache/failed .cache/skipped
status=0 has_run=
if [ -n "$module" ]; then
	cd "$module"
	run_tests "${module//\//-}" -count=1 "${@:-./...}" # Go can't see that these tests depend on the program
elif [ $# -gt 0 ]; then
	run_tests selected -count=1 "$@"
else
	tests=$(list_tests)
	if [ -n "$sample_seed" ]; then
		# Linking a package's tests takes longer than most of them run, so a sample has few packages.
		tests=$(awk -v first="$(cksum <<<"$sample_seed" | cut -d ' ' -f 1)" -v suite="$suite" -v omit="$not_in_samples" '
			$1 != package { package = $1; packages++ }
			(packages + first) % 4 == 0 && (NR + int(first / 4)) % 4 == 0 && !(suite == "race" && $0 ~ omit)' <<<"$tests")
	fi
	# Tests also wait for the disk or for other processes, so test one more package at a time than there are cores.
	at_a_time=$(($(getconf _NPROCESSORS_ONLN) + 1))
	# With fewer garbage collections, the tests need less processor time. The other groups start real nodes, which
	# would inherit the setting.
	GOGC=${GOGC:-400} run_group pure -p "$at_a_time" < <(awk -v pure="$pure" -v real="$real_time" '$1 ~ pure && $1 !~ real' <<<"$tests")
	GOGC=${GOGC:-400} run_group virtual-time -p "$at_a_time" < <(awk -v pure="$pure" -v real="$real_time" '$1 !~ pure && $1 !~ real' <<<"$tests")
	# Go can't see everything that the other tests depend on, so it must not reuse their results.
	run_group real-time -p "$at_a_time" -count=1 < <(awk -v real="$real_time" -v alone="$alone" '$1 ~ real && $1 !~ alone' <<<"$tests")
	run_group alone -p 1 -count=1 < <(awk -v alone="$alone" '$1 ~ alone' <<<"$tests")
fi
if [ -z "$has_run" ]; then
	echo "no test matches ${*:-the options}${1:+; -run takes a part of the name of a test}" >&2
	exit 1
fi
exit "$status"
