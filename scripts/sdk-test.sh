#!/usr/bin/env bash
# Tests clusters of three nodes on this machine with the published SDKs: the example programs, and tests with many
# runs while nodes and workers are killed.
#
#	scripts/sdk-test.sh             the steps of --short and --long
#	scripts/sdk-test.sh --short     the steps of `make test`: sticky runs in Python and TypeScript while the leader is killed
#	scripts/sdk-test.sh --long      the steps of `make long-test`
#	scripts/sdk-test.sh PART ...    the steps whose name contains a part, for example typescript or leader-kill
#	scripts/sdk-test.sh --set-up    only installs the SDKs and builds the programs
#	scripts/sdk-test.sh --programs FLAG ...    generated durable programs; --help lists the flags
#
# In the names of steps, python is the Python SDK 2, and python-1 the SDK 1. Most Python steps run with only one of them,
# unless a part selects them: the part python runs all Python steps with both versions.
#
# You need Go, Node 20, npm and Python 3.11 with venv (Debian: nodejs npm python3-venv). LIMPET_BIN is the program to
# test; by default, the script builds it. LIMPET_DEV_TLS=tls uses TLS for all tests, and mtls also client certificates.
# The examples are always tested without TLS, with tls and with mtls. The numbers of passed, failed and skipped tests are
# written to .cache/counts, and logs to .cache/sdk.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

root=$PWD
cache=$PWD/.cache
logs=$cache/sdk
binary=${LIMPET_BIN:-$PWD/bin/limpet}
python=$cache/venv/bin/python
storm_ts=$PWD/tests/sdk/typescript
storm_py=$PWD/tests/sdk/python
generated=$PWD/tests/sdk/programs
example_ts=$PWD/examples/typescript
example_py=$PWD/examples/python
example_go=$PWD/examples/go
programs_go=$cache/examples-go
meet=$logs/examples/meet # the examples and this script leave files here to wait for each other

storms_ts=(calm burst follower-kill restart-all)
storms_py=(calm follower-kill)
quiet=(children hard-timeout) # these need little processor time, so they run at the same time
step_seconds=300
pythons=(python python-1)
# These steps run only if a part selects them. The same step with the other Python SDK runs by default.
on_request=(failover/python python/{follower-kill,hard-timeout} python-1/{leader-kill,calm,children} {batches,keys,programs}/python-1)

parts=()
passed=0 failed=0 skipped=0
table=()
started=()   # process IDs of background processes
launched=()  # "PID NAME" of running tests
data=        # data directory of the cluster for the examples
example_addr=

say() { printf '%s\n' "$*"; }

wanted() {
	local part
	[ "${#parts[@]}" -eq 0 ] && [[ " ${on_request[*]} " != *" $1 "* ]] && return 0
	for part in "${parts[@]}"; do
		[[ $1 == *"$part"* ]] && return 0
	done
	return 1
}

# python_of SDK: prints the path of the interpreter that has the SDK python or python-1.
python_of() { say "$cache/venv${1#python}/bin/python"; }

# Stops all processes that this script has started: first with SIGTERM, and after five seconds with SIGKILL.
end_all() {
	local pid signal
	for signal in TERM KILL; do
		for pid in "${started[@]}" $(node_pids); do
			kill -s "$signal" "$pid" 2>/dev/null || true
		done
		for _ in $(seq 50); do
			any_alive || break 2
			sleep 0.1
		done
	done
	started=()
	data=
}

any_alive() {
	local pid
	for pid in "${started[@]}" $(node_pids); do
		kill -0 "$pid" 2>/dev/null && return 0
	done
	return 1
}

# Prints the process IDs of the running nodes of the cluster for the examples. It ignores files of nodes that have exited.
node_pids() {
	local file pid
	[ -n "$data" ] || return 0
	for file in "$data"/node-*.pid; do
		pid=$(cat "$file" 2>/dev/null) || continue
		grep -q limpet "/proc/$pid/cmdline" 2>/dev/null && echo "$pid"
	done
	return 0
}

trap end_all EXIT
trap 'exit 130' INT TERM HUP

# record NAME STATUS LOG: counts a finished test, and prints its result, and its faults if it has failed.
record() {
	local line
	line=$(grep -E '^(kept  |BROKEN|SPREAD) ' "$3" | tail -n 1 | cut -c 1-250 || true)
	if [ "$2" -eq 0 ]; then
		passed=$((passed + 1))
		table+=("pass  $1  $line")
		say "--- $1: pass"
		return 0
	fi
	failed=$((failed + 1))
	table+=("FAIL  $1  ${line:-status $2}")
	say "--- $1: FAIL (status $2, log $3)"
	grep -E '^(BROKEN|SPREAD)' -A 12 "$3" | cut -c 1-1200 || tail -n 12 "$3" | cut -c 1-300
}

# launch NAME COMMAND...: starts a test in the background. Its output goes to a log file.
launch() {
	local name=$1
	wanted "$name" || return 0
	timeout -k 10 "$step_seconds" "${@:2}" >"$logs/${name//\//-}.log" 2>&1 &
	started+=("$!")
	launched+=("$! $name")
}

# collect: waits for the tests that launch has started, and records their results.
collect() {
	local pid name status
	for name in "${launched[@]}"; do
		pid=${name%% *} name=${name#* } status=0
		wait "$pid" || status=$?
		record "$name" "$status" "$logs/${name//\//-}.log"
	done
	launched=()
}

step() {
	launch "$@"
	collect
}

# start_example_cluster NAME FLAG...: starts the cluster for the examples, and exports the environment variables for its
# clients. If the cluster gets no leader, the test NAME has failed.
start_example_cluster() {
	local base
	data=$logs/examples/data
	rm -rf "$logs/examples"
	mkdir -p "$logs/examples"
	base=$(free_base_port)
	example_addr=127.0.0.1:$base
	"$binary" dev --nodes 3 --data-dir "$data" --base-port "$base" "${@:2}" >"$logs/examples/dev.log" 2>&1 &
	started+=("$!")
	for _ in $(seq 300); do
		if [ -e "$data/env" ]; then
			set -a
			# shellcheck source=/dev/null
			. "$data/env"
			set +a
			[ -z "$(example_leader)" ] || return 0
		fi
		sleep 0.1
	done
	echo "BROKEN  the cluster has no leader after 30 s: $(tail -n 1 "$logs/examples/dev.log")" >>"$logs/examples/dev.log"
	record "$1" 1 "$logs/examples/dev.log"
	stop_example_cluster
	return 1
}

stop_example_cluster() {
	end_all
	unset "${!HATCHET_CLIENT_@}" NODE_EXTRA_CA_CERTS
}

# Prints the name of the leader of the cluster for the examples, or nothing.
example_leader() {
	LIMPET_TOKEN=$HATCHET_CLIENT_TOKEN "$binary" cluster status -o json --addr "$example_addr" 2>/dev/null |
		sed -nE 's/.*"leader": *"(node-[0-9]+)".*/\1/p' || true
}

# Prints the first of 30 free ports. The other tests use lower ports, and outgoing connections higher ones.
free_base_port() {
	python3 - <<-'PY'
		import random, socket
		while True:
		    base = 31_000 + 30 * random.randrange(50)
		    try:
		        for port in range(base, base + 30):
		            with socket.socket() as probe:
		                probe.bind(("127.0.0.1", port))
		    except OSError:
		        continue
		    print(base)
		    break
	PY
}

# example_workers NAME WORKER COMMAND...: starts two workers of an example, and waits until they have registered. They stop
# when the shell exits. This function and the next ones run in a separate shell with a time limit.
example_workers() {
	local name=$1 work=$2
	shift 2
	"$@" "$work" "$name-1" & one=$!
	"$@" "$work" "$name-2" & two=$!
	trap 'kill "$one" "$two" 2>/dev/null; wait' EXIT
	for _ in $(seq 1200); do
		workers=$(LIMPET_TOKEN=$HATCHET_CLIENT_TOKEN "$binary" worker list -o json --addr "$example_addr")
		[[ $workers == *"\"$name-1\""* && $workers == *"\"$name-2\""* ]] && return 0
		kill -0 "$one" && kill -0 "$two" || break
		sleep 0.1
	done
	echo "BROKEN  the workers $name-1 and $name-2 have not both registered"
	exit 1
}

# example NAME WORKER RUNNER COMMAND...: starts two workers and the runner of an example. The runner fails if the tasks of a
# run used different workers.
example() {
	example_workers "$1" "$2" "${@:4}"
	"${@:4}" "$3"
}

# example_with_kill is like example, but starts the runner again after a node was killed.
example_with_kill() {
	example "$@" || exit
	touch "$meet/$1"
	until [ -e "$meet/killed" ]; do sleep 0.1; done
	grep -qx yes "$meet/killed" || { echo "BROKEN  no node was killed"; exit 1; }
	"${@:4}" "$3"
}

# go_program NAME ARGUMENT...: executes a program of the Go example. SSL_CERT_FILE is necessary, because the Go SDK has no
# setting for the certificate authority of its HTTP client.
go_program() {
	[ -z "${HATCHET_CLIENT_TLS_ROOT_CA_FILE:-}" ] || export SSL_CERT_FILE=$HATCHET_CLIENT_TLS_ROOT_CA_FILE
	exec "$programs_go/$1" "${@:2}"
}

export -f example example_workers example_with_kill go_program
export binary python example_addr meet programs_go

# launch_example STEP WAY LANGUAGE: starts the example of a language. WAY is example or example_with_kill.
launch_example() {
	case $3 in
	typescript) cd "$example_ts" && launch "$1/$3" bash -c "$2 \"\$@\"" example typescript src/worker.ts src/run.ts node --import tsx ;;
	python) cd "$example_py" && launch "$1/$3" bash -c "$2 \"\$@\"" example python worker.py run.py "$python" ;;
	python-1) launch "$1/$3" bash -c "$2 \"\$@\"" example python-1 worker run "$(python_of "$3")" "$root/tests/conformance/python/run_snippet.py" ;;
	go) launch "$1/$3" bash -c "$2 \"\$@\"" example go worker run bash -c 'go_program "$@"' go ;;
	esac
}

run_examples() {
	local language sdk
	wanted examples/typescript || wanted examples/python || wanted examples/go || wanted batches/python || wanted batches/python-1 || return 0
	start_example_cluster examples || return 0
	for language in typescript python go; do
		launch_example examples example "$language"
		collect
	done
	for sdk in "${pythons[@]}"; do step "batches/$sdk" "$(python_of "$sdk")" "$storm_py/batches.py"; done
	stop_example_cluster
}

# Tests the examples with TLS, and then also with client certificates. With these, it also kills the node that the SDKs are
# connected to. The Go example gets its own cluster, because one of its workflows has the same name as a workflow of the
# TypeScript example.
run_tls() {
	run_together tls --tls=tls none typescript python
	run_together tls --tls=tls none go
	run_together mtls --tls=mtls node-1 typescript python
	run_together mtls --tls=mtls node-1 go
}

# run_together STEP FLAGS VICTIM LANGUAGE...: tests examples at the same time in a new cluster. VICTIM is the node to kill
# after their first run: its name, leader or none.
run_together() {
	local language any= way=example_with_kill
	for language in "${@:4}"; do
		if wanted "$1/$language"; then any=yes; fi
	done
	[ -n "$any" ] || return 0
	# shellcheck disable=SC2086 # a list of flags
	start_example_cluster "$1" $2 || return 0
	mkdir "$meet"
	[ "$3" != none ] || way=example
	for language in "${@:4}"; do launch_example "$1" "$way" "$language"; done
	[ "$3" = none ] || kill_under_examples "$3"
	collect
	stop_example_cluster
}

# kill_under_examples VICTIM: waits until each running example has finished its first run or has failed, and then kills a
# node. If the node can't be killed, the examples fail.
kill_under_examples() {
	local test victim=$1
	for test in "${launched[@]}"; do
		while [ ! -e "$meet/${test##*/}" ] && kill -0 "${test%% *}" 2>/dev/null; do sleep 0.1; done
	done
	[ "$victim" != leader ] || victim=$(example_leader)
	if kill -s KILL "$(cat "$data/$victim.pid")"; then echo yes; else echo no; fi >"$meet/result"
	mv "$meet/result" "$meet/killed"
}

# set_up SUITE...: installs the SDKs, and builds the programs that the suites need.
set_up() {
	local pids=() pid failed=0
	mkdir -p "$logs"
	if [ -z "${LIMPET_BIN:-}" ]; then
		say "building bin/limpet"
		CGO_ENABLED=0 go build -trimpath -tags grpcnotrace -ldflags '-s -w' -o bin/limpet ./cmd/limpet & pids+=("$!")
	fi
	if [[ $* == *liveness* ]]; then
		CGO_ENABLED=0 go build -o "$cache/liveness-harness" ./tests/liveness & pids+=("$!")
	fi
	if [[ $* == *examples* ]] && { wanted examples/go || wanted mtls/go; }; then
		mkdir -p "$programs_go"
		CGO_ENABLED=0 go build -C "$example_go" -o "$programs_go/" ./worker ./run & pids+=("$!")
	fi
	scripts/install-sdks.sh "$example_ts" "$storm_ts" & pids+=("$!")
	started+=("${pids[@]}")
	for pid in "${pids[@]}"; do
		wait "$pid" || failed=1
	done
	return "$failed"
}

storm_typescript() {
	cd "$storm_ts"
	"$1" "typescript/$2" node --import tsx src/main.ts "$2" --binary "$binary" --dir "$logs/typescript"
}

storm_python() {
	local sdk
	cd "$storm_py"
	for sdk in "${pythons[@]}"; do
		"$1" "$sdk/$2" "$(python_of "$sdk")" storm.py "$2" --binary "$binary" --dir "$logs/$sdk"
	done
}

# liveness SCENARIO TIMES: kills, restarts and drains workers and nodes. `make liveness` does this more often, and also
# checks how long the cluster needs to recover.
liveness() {
	cd "$root" # the previous suite has changed the directory
	step "liveness/$1" "$cache/liveness-harness" --bin "$binary" --dir "$logs/liveness" --only "$1" --times "$2" --workers 50 --no-aims
}

# The sticky workflows of the SDKs' documentation, with their children, run before and after the leader is killed. Then
# the leader is killed while many HARD and SOFT runs are in progress. The Python SDKs get separate clusters, because their
# workflows have the same names.
suite_failover() {
	run_together failover "" leader typescript python-1
	run_together failover "" leader python
	storm_typescript step leader-kill
	storm_python step leader-kill
}

suite_examples() {
	launch check/examples npm --prefix "$example_ts" run --silent check
	launch check/typescript npm --prefix "$storm_ts" run --silent check
	launch check/python "$python" "$storm_py/test_check.py"
	launch check/programs "$python" "$generated/test_oracle.py"
	collect
	run_examples
	run_tls
}

suite_typescript() {
	local mode
	for mode in "${storms_ts[@]}"; do storm_typescript step "$mode"; done
	for mode in "${quiet[@]}"; do storm_typescript launch "$mode"; done
	collect
}

suite_python() {
	local mode
	for mode in "${storms_py[@]}"; do storm_python step "$mode"; done
	for mode in "${quiet[@]}"; do storm_python launch "$mode"; done
	collect
}

# The generated programs mostly wait, so all SDKs run at the same time.
suite_programs() {
	local sdk
	for sdk in "${pythons[@]}" typescript; do
		launch "programs/$sdk" env LIMPET_BIN="$binary" "$python" "$generated/driver.py" --sdk "$sdk" --count 16
	done
	collect
}

# The promises of sticky keys, without faults. `make conformance` also tests them while nodes are killed.
suite_keys() {
	local sdk environment=(env -C "$storm_ts" LIMPET_BIN="$binary" PYTHONPATH="$storm_py") driver=$root/tests/conformance/keys/driver.py
	for sdk in "${pythons[@]}"; do
		launch "keys/$sdk" "${environment[@]}" "$(python_of "$sdk")" "$driver" "$sdk" calm "$(python_of "$sdk")" "$root/tests/conformance/python/key_worker.py"
	done
	launch keys/typescript "${environment[@]}" "$python" "$driver" typescript calm node --import tsx src/keyworker.ts
	collect
}

# All methods of the Python SDK's feature clients, and the comparison of their answers and our contracts with the SDKs.
suite_features() {
	cd "$root" # the previous suite has changed the directory
	step features/contracts env LIMPET_BIN="$binary" scripts/sdk-check.sh
	rm -rf "$logs/topics"
	step features/topics "$cache/venv/bin/python" "$storm_py/topics.py" "$binary" "$logs/topics"
}

# The library for stateful classes: its rules without a cluster, and with real clusters. These tests mostly wait.
suite_library() {
	local pytest=(env -C "$root/sdk/python" LIMPET_BIN="$binary" PYTHONPATH="$root/sdk/python:$cache/pytest" "$python" -m pytest -q -p no:cacheprovider)
	launch library/python "${pytest[@]}" tests -k "not hand_over"
	launch library/python-hand-over "${pytest[@]}" tests/test_cluster.py -k hand_over
	collect
}

suite_liveness() {
	local mode
	for mode in kill identity rolling mixed; do liveness "$mode" 2; done
	for mode in worker-and-leader elections outage strangers; do liveness "$mode" 1; done
}

# run_lane SUITE...: runs suites one after the other, and saves the counts and the table of each. It is called in a subshell, which has its own variables.
run_lane() {
	local suite
	started=()
	trap end_all EXIT
	trap 'exit 130' INT TERM HUP
	for suite in "$@"; do
		passed=0 failed=0 skipped=0 table=()
		"suite_$suite"
		printf '%s\n' "$passed $failed $skipped" "${table[@]}" >"$logs/$suite.result"
	done
}

# run_lanes LANE...: runs lanes at the same time. A lane is a list of suites that run one after the other.
run_lanes() {
	local lane pid
	started=()
	for lane in "$@"; do
		# shellcheck disable=SC2086 # a list of suites
		(run_lane $lane) & started+=("$!")
	done
	for pid in "${started[@]}"; do wait "$pid" || true; done
}

# summarize NAME SUITE...: prints the results of all steps, and writes their counts. It fails unless all steps have passed.
summarize() {
	local suite counts
	say
	for suite in "${@:2}"; do
		if [ ! -s "$logs/$suite.result" ]; then
			say "FAIL  the $suite suite ended before its last step"
			failed=$((failed + 1))
			continue
		fi
		read -r -a counts <"$logs/$suite.result"
		passed=$((passed + counts[0])) failed=$((failed + counts[1])) skipped=$((skipped + counts[2]))
		sed -e 1d -e '/^$/d' "$logs/$suite.result"
	done
	if [ $((passed + failed)) -eq 0 ]; then
		say "no step has ${parts[*]} in its name; tests/README.md lists the steps"
		return 2
	fi
	say "SDK suites: $passed passed, $failed failed, $skipped skipped"
	mkdir -p "$cache/counts"
	echo "$passed $failed $skipped" >"$cache/counts/$1"
	[ "$failed" -eq 0 ]
}

main() {
	# The long suites have two lanes, because most of their steps wait for timeouts and restarting nodes. More lanes would
	# need more than two cores.
	local name=sdk short=(failover) long=("examples python programs keys library" "typescript liveness features") suites
	case ${1:-} in
	--short) name=sdk-short long=() ;;
	--long) name=sdk-long short=() ;;
	--set-up) ;;
	--programs) short=() long=() ;;
	-*)
		say "unknown option $1: use --short, --long, --set-up, --programs, or parts of the names of steps"
		exit 2
		;;
	*) parts=("$@") ;;
	esac
	read -r -a suites <<<"${short[*]} ${long[*]}"
	set_up "${suites[@]}" || { say "the set-up failed"; exit 1; }
	[ "${1:-}" != --set-up ] || exit 0
	[ "${1:-}" != --programs ] || LIMPET_BIN=$binary exec "$python" "$generated/driver.py" "${@:2}"

	rm -f "$cache/counts/$name" "$logs"/*.result
	run_lanes "${short[@]}"
	run_lanes "${long[@]}"
	summarize "$name" "${suites[@]}"
}

main "$@"
