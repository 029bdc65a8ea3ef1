#!/usr/bin/env bash
# Defines and runs the slices of `make release-test`. Each takes about five minutes on two cores, and passes alone.
#
#	scripts/slices.sh list           prints the name and the command of each slice
#	scripts/slices.sh run [NAME...]  runs these slices, or all, and prints the time of each
#	scripts/slices.sh pick [NAME]    prints the slice of this commit, or checks and prints the given name
#
# A slice writes its numbers of passed, failed and skipped tests to .cache/slices/NAME.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Prints a line "NAME|NEEDS|COMMAND" for each slice. NEEDS are names of scripts/deps.sh, beyond those that the command
# installs itself. " ; " separates commands. If a slice grows too long, raise its number of shards.
table() {
	local sdks="debian libraries sdks"
	shards 4 conformance "$sdks" 'make conformance ARGS="--shard K/N"'
	shards 2 sdk-scenarios "$sdks" 'make sdk-test ARGS="--release scenarios K/N"'
	shards 4 sdk-contract "$sdks" 'make sdk-test ARGS="--release contract K/N"'
	shards 2 sdk-alone "$sdks" 'make sdk-test ARGS="--release alone K/N"'
	shards 5 go "$sdks minio" 'make go-test ARGS="--release --except alone --shard K/N"'
	shards 1 attacks-and-packages "$sdks package-tools" 'make go-test ARGS="--release --only alone --shard K/N"'
	shards 6 race "$sdks" 'make go-test ARGS="--race --shard K/N"'
	shards 5 bugs "" 'make bugs ARGS="-shard K/N"'
	shards 1 dashboard "$sdks" 'make suite NAME=dashboard ; make suite NAME=pages'
	shards 1 examples "$sdks" 'make suite NAME=examples ; make suite NAME=tabs'
	shards 1 coder "$sdks" 'make suite NAME=coder'
	shards 1 language-model "$sdks" 'make suite NAME=examples ARGS=--model'
	shards 1 conversation-python "$sdks" 'make suite NAME=conversation ARGS="-k python"'
	shards 1 conversation-typescript "$sdks" 'make suite NAME=conversation ARGS="-k typescript"'
	shards 1 agents "$sdks" 'make suite NAME=agents-cluster ; make trial NAME=agents ARGS="--language python --kills 40" ; make trial NAME=agents ARGS="--language typescript --kills 40"'
	shards 1 oldest-python "$sdks" 'scripts/sdk-oldest.sh python'
	shards 1 oldest-typescript "$sdks" 'scripts/sdk-oldest.sh typescript'
	shards 1 fresh-install "debian hatchling typescript-tools node-22" 'scripts/package-trial.sh wheel npm'
	shards 1 deploy debian 'make suite NAME=deploy'
	shards 1 previous-release "$sdks" 'make suite NAME=previous-release ; make upgrade'
}

# shards N NAME NEEDS COMMAND: prints the slices NAME-1 to NAME-N, or NAME if N is 1. The shard replaces K/N in the command.
shards() {
	local k suffix=
	for ((k = 1; k <= $1; k++)); do
		if [ "$1" -gt 1 ]; then suffix=-$k; fi
		echo "$2$suffix|$3|${4//K\/N/$k/$1}"
	done
}

# check_names NAME...: ends the script unless each name is a slice.
check_names() {
	local name
	for name in "$@"; do
		if ! grep -qxF -- "$name" <<<"$names"; then
			echo "SLICE is \"$name\": must be one of $(paste -s -d ' ' - <<<"$names")" >&2
			exit 2
		fi
	done
}

# Prints the slice of this commit. Without the history, the number of commits would select the same slice forever, so
# the commit's hash takes its place, or the day if there is no commit.
pick() {
	local turn candidates=$names
	# A shallow clone, an exported archive and a copy of the files in a new repository lack the previous release.
	if scripts/previous-release.sh --commit >/dev/null 2>&1; then
		turn=$(git rev-list --count HEAD)
	else
		echo "this clone has no history, so the slice previous-release gets no turn; git fetch --unshallow gets it" >&2
		candidates=$(grep -vx previous-release <<<"$names")
		if turn=$(git rev-parse --verify --quiet HEAD 2>/dev/null); then turn=$((16#${turn:0:8})); else turn=$(($(date +%s) / 86400)); fi
	fi
	sed -n "$((turn % $(wc -l <<<"$candidates") + 1))p" <<<"$candidates"
}

# run_slice NAME: installs what a slice needs, and runs it. A failure outside of tests counts as one failed test.
run_slice() {
	local needs command status=0
	IFS='|' read -r _ needs command < <(awk -F '|' -v name="$1" '$1 == name' <<<"$slices")
	echo "slice $1: $command"
	export TEST_RESULTS=$PWD/.cache/slices/$1
	rm -rf "$TEST_RESULTS" && mkdir -p "$TEST_RESULTS/counts"
	# shellcheck disable=SC2086 # a list of names
	if ! scripts/deps.sh limpet $needs; then
		echo "the slice $1 didn't start, because it can't build or install what it needs: limpet $needs" >&2
		status=1
	else
		# The suites of a slice don't depend on each other, so all of them run.
		while read -r command; do bash -c "$command" </dev/null || status=1; done <<<"${command// ; /$'\n'}"
	fi
	if ! awk '{ failed += $2 } END { exit failed == 0 }' /dev/null "$TEST_RESULTS"/counts/* 2>/dev/null; then
		# make bugs doesn't count its tests, so such a slice counts as one test.
		if [ $status -ne 0 ] || [ -z "$(ls "$TEST_RESULTS/counts")" ]; then echo "$((1 - status)) $status 0" >"$TEST_RESULTS/counts/slice"; fi
	fi
	scripts/count-tests.sh "$TEST_RESULTS"
}

# run NAME...: runs slices, one after the other, and fails if one has failed.
run() {
	local name began result report=
	export LIMPET_BIN=$PWD/bin/limpet REQUIRE_TOOLS=yes
	for name in "$@"; do
		began=$SECONDS result=passed
		run_slice "$name" || result=FAILED
		report+=$(printf '\n%s %5d s  make release-test SLICE=%s' $result $((SECONDS - began)) "$name")
	done
	echo "$report"
	scripts/count-tests.sh "${@/#/.cache/slices/}" && [[ $report != *FAILED* ]]
}

slices=$(table)
names=$(cut -d '|' -f 1 <<<"$slices")
check_names "${@:2}"
case ${1:-} in
list) awk -F '|' '{ printf "%-21s %s\n", $1, $3 }' <<<"$slices" ;;
pick) if [ -n "${2:-}" ]; then echo "$2"; else pick; fi ;;
run)
	# shellcheck disable=SC2086 # a list of names
	if [ $# -gt 1 ]; then run "${@:2}"; else run $names; fi
	;;
*) echo "the command is \"${1:-}\": must be list, run or pick" >&2 && exit 2 ;;
esac
