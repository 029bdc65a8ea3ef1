# Shell functions for the targets of the Makefile that consist of other targets. A recipe reads this file with ".".
# shellcheck shell=bash

parts_dir=$(mktemp -d)
background_pid=
rm -rf .cache/failed
trap '[ -z "$background_pid" ] || kill -- -"$background_pid" 2>/dev/null; rm -rf "$parts_dir"' EXIT
trap 'exit 130' INT TERM HUP

# part COMMAND...: runs a command, and records the result. The recipe goes on if the command fails.
part() {
	local began=$SECONDS result=passed command
	nice -n "${niceness:-0}" "$@" || result=FAILED
	command=$(sed -E 's/ARGS=(.*)/ARGS="\1"/' <<<"$*")
	printf '%s %5d s  %s%s\n' $result $((SECONDS - began)) "$command" "${niceness:+ (in the background)}" >>"$parts_dir/results"
}

# start_background FUNCTION: runs the parts in a function with the lowest priority, while the recipe goes on.
start_background() {
	echo "some parts run in the background; their output comes at the end"
	set -m # The function gets its own process group, so that the trap can stop all its processes.
	niceness=19 "$1" </dev/null >"$parts_dir/background.log" 2>&1 &
	background_pid=$!
	set +m
}

# await_background: waits for the parts in the background, and prints their output.
await_background() {
	echo "waiting for the parts in the background"
	wait "$background_pid" || echo "FAILED  the parts in the background were interrupted" >>"$parts_dir/results"
	background_pid=
	cat "$parts_dir/background.log"
}

# results: prints how each part has ended and which Go tests have failed. It fails if a part has failed.
results() {
	echo
	cat "$parts_dir/results"
	cat .cache/failed/* 2>/dev/null || true
	! grep -q ^FAILED "$parts_dir/results"
}
